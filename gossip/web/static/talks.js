// The lesson's model: who asks whom, and what they believe then. Pure, and the same as real nodes do.
//
// One person, the owner, has a number. A belief is what somebody takes it for, and since when it is said to be
// so: {number, since}. People are numbers, and times are in rounds.

const TICK = 0.01; // `since` is in whole ticks, as a node's entry is in whole seconds
const tick = (at) => TICK * Math.floor(at / TICK + 1e-6);

/** Return a function that draws from 0 to 1, the same for the same seed (mulberry32). */
export function chance(seed) {
  return () => {
    seed = (seed + 0x6d2b79f5) | 0;
    let mixed = Math.imul(seed ^ (seed >>> 15), 1 | seed);
    mixed = (mixed + Math.imul(mixed ^ (mixed >>> 7), 61 | mixed)) ^ mixed;
    return ((mixed ^ (mixed >>> 14)) >>> 0) / 2 ** 32;
  };
}

/**
 * Return who asks whom, and when. Everybody asks one other in each round, at a moment of their own. The order
 * is drawn, and nobody is asked again by the same person before all others were.
 */
export function questions(people, rounds, seed) {
  const draw = chance(seed);
  const everybody = Array.from({ length: people }, (_, person) => person);
  const moments = everybody.map((asker) => ({ asker, left: [], drawn: draw() }));
  moments.sort((a, b) => a.drawn - b.drawn);
  const next = (each) => {
    if (!each.left.length) each.left = everybody.filter((other) => other !== each.asker);
    const place = Math.floor(draw() * each.left.length);
    const other = each.left[place];
    each.left[place] = each.left.at(-1);
    each.left.pop();
    return other;
  };
  const ask = (each, at) => ({ asker: each.asker, other: next(each), at });
  const round = (_, from) => moments.map((each, turn) => ask(each, from + turn / people));
  return Array.from({ length: rounds }, round).flat();
}

/** Return what somebody believes at a time, who began with `first` and had these talks. */
export const believed = (first, talks, at) => talks.findLast(({ until }) => until <= at)?.after ?? first;

/** Tell whether one belief replaces another: the newer one does, and of two equally new ones the greater number. */
function beats(one, other) {
  const newer = Math.round((one.since - other.since) / TICK);
  return newer > 0 || (newer === 0 && one.number > other.number);
}

/**
 * Return the talks of each person, who begins with a belief from `start`. An answer takes `takes` rounds.
 *
 * `liars` and `away` are sets of people. Liars say `lie` to all but the owner, and that it is new. What the owner
 * says in person always counts, and `trust` says what others do with other news:
 * - "newest": they believe it. The owner hears of it, and says the right number anew.
 * - "owner": they ask the owner, but not again because of somebody who was wrong before.
 * - "seal": the owner signs the number. So they believe what is signed, and need not ask.
 *
 * `caught` has, of each person, those whom they know to have said something false.
 *
 * In a talk, `said` is the answer, and `isNews` if it is newer than what the asker believes. `isHeeded` if the
 * asker makes something of it, and `checks` if that is a question to the owner. `catches` if it was false.
 */
export function play(start, asked, { owner, liars, lie, away, trust, takes }, caught = start.map(() => [])) {
  const talks = start.map(() => []);
  const distrusted = caught.map((others) => new Set(others));
  const believes = (person, at) => believed(start[person], talks[person], at);
  for (const { asker, other, at } of asked) {
    if (away.has(asker) || away.has(other)) continue;
    const before = believes(asker, at);
    const isLie = liars.has(other) && asker !== owner;
    const answered = at + takes / 2;
    const truth = liars.has(other) ? before : believes(other, answered); // a liar tells the owner no news
    const said = isLie ? { number: lie, since: tick(answered) } : truth;
    const talk = { asker, other, at, until: at + takes, said, before, after: before };
    Object.assign(talk, { isHeeded: true, checks: false, catches: false });
    talk.isNews = other === owner ? beats(said, before) || beats(before, said) : beats(said, before);
    talks[asker].push(talk);
    if (!talk.isNews) continue;
    if (asker === owner) talk.after = { number: before.number, since: Math.max(tick(talk.until), said.since + TICK) };
    else if (other === owner || trust === "newest") talk.after = said;
    else if (trust === "seal" ? isLie : distrusted[asker].has(other)) talk.isHeeded = false;
    else if (trust === "seal") talk.after = said;
    else {
      talk.checks = true;
      talk.until += takes;
      if (away.has(owner)) continue;
      talk.after = start[owner];
      talk.catches = beats(said, start[owner]);
      if (talk.catches) distrusted[asker].add(other);
    }
  }
  return talks;
}

// The lesson's model of pull gossip: who queries whom, and what each person believes afterwards. The functions are
// pure, and a test checks that real nodes behave the same.
//
// One person, the owner, has a number. A belief is {number, since}: the supposed number and its timestamp. People are
// indexes, and times are in rounds.

const TICK = 0.01; // `since` is in whole ticks, as a node's timestamps are in whole seconds
const tick = (at) => TICK * Math.floor(at / TICK + 1e-6);

/** Return a seeded generator of random numbers from 0 to 1 (mulberry32). */
export function seededRandom(seed) {
  return () => {
    seed = (seed + 0x6d2b79f5) | 0;
    let mixed = Math.imul(seed ^ (seed >>> 15), 1 | seed);
    mixed = (mixed + Math.imul(mixed ^ (mixed >>> 7), 61 | mixed)) ^ mixed;
    return ((mixed ^ (mixed >>> 14)) >>> 0) / 2 ** 32;
  };
}

/**
 * Return the queries as {asker, other, at}. Each person queries one other per round, at a fixed offset within the
 * round. Targets are drawn without replacement, so nobody is queried twice before all others have been.
 */
export function scheduleQueries(people, rounds, seed) {
  const draw = seededRandom(seed);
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

/** Return a person's belief at the time `at`, given the initial belief and the person's exchanges. */
export const beliefAt = (first, exchanges, at) => exchanges.findLast(({ until }) => until <= at)?.after ?? first;

/** Return whether one belief replaces another: the newer one wins, and on a tie the greater number. */
function supersedes(one, other) {
  const newer = Math.round((one.since - other.since) / TICK);
  return newer > 0 || (newer === 0 && one.number > other.number);
}

/**
 * Simulate the queries in `asked`, and return each person's list of exchanges. `start` has the initial beliefs, and an
 * exchange lasts `takes` rounds.
 *
 * `liars` and `away` are sets of people. Liars answer `lie`, with a fresh timestamp, to everyone but the owner. An
 * answer from the owner is always accepted. `trust` decides what happens to a second-hand update:
 * - "newest": it is believed. When the owner receives it, the owner refutes it with a newer timestamp.
 * - "owner": the asker verifies it with the owner, unless its source has been exposed before.
 * - "seal": the owner signs the number, so signed updates are believed without verification.
 *
 * `caught` lists, for each person, the people whom that person has already exposed.
 *
 * In an exchange, `answer` is the belief received, and `isUpdate` is true if it would replace the asker's.
 * `isAccepted` is false if the asker ignores it, `checks` is true if the asker verifies it with the owner, and
 * `exposesLie` is true if it proved false.
 */
export function play(start, asked, { owner, liars, lie, away, trust, takes }, caught = start.map(() => [])) {
  const exchanges = start.map(() => []);
  const distrusted = caught.map((others) => new Set(others));
  const believes = (person, at) => beliefAt(start[person], exchanges[person], at);
  for (const { asker, other, at } of asked) {
    if (away.has(asker) || away.has(other)) continue;
    const before = believes(asker, at);
    const isLie = liars.has(other) && asker !== owner;
    const answered = at + takes / 2;
    const truth = liars.has(other) ? before : believes(other, answered); // a liar only repeats the owner's own belief to the owner
    const answer = isLie ? { number: lie, since: tick(answered) } : truth;
    const exchange = { asker, other, at, until: at + takes, answer, before, after: before };
    Object.assign(exchange, { isAccepted: true, checks: false, exposesLie: false });
    exchange.isUpdate = other === owner ? supersedes(answer, before) || supersedes(before, answer) : supersedes(answer, before);
    exchanges[asker].push(exchange);
    if (!exchange.isUpdate) continue;
    if (asker === owner) exchange.after = { number: before.number, since: Math.max(tick(exchange.until), answer.since + TICK) };
    else if (other === owner || trust === "newest") exchange.after = answer;
    else if (trust === "seal" ? isLie : distrusted[asker].has(other)) exchange.isAccepted = false;
    else if (trust === "seal") exchange.after = answer;
    else {
      exchange.checks = true;
      exchange.until += takes;
      if (away.has(owner)) continue;
      exchange.after = start[owner];
      exchange.exposesLie = supersedes(answer, start[owner]);
      if (exchange.exposesLie) distrusted[asker].add(other);
    }
  }
  return exchanges;
}

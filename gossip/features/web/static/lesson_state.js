// The lesson's simulation state: two circles with the same people and the same queries, and the playback clock.
import { Circle } from "./circle.js";
import { play, scheduleQueries } from "./lesson_model.js";

export const ANN = 0;
export const LEO = 11;
const PAUSE = -0.3; // a run starts a fraction of a round early, to give time to read the caption
const TRIES = 300;

export class Stage {
  /** `choose` is called with the index of a person who was selected. */
  constructor(rings, choose) {
    this.circles = rings.map((ring) => new Circle(ring, choose));
    this.begin();
  }

  /** Reset the stage, with no liars. */
  begin() {
    this.world = { owner: ANN, liars: new Set(), lie: 2, away: new Set(), takes: 0.2 };
    this.trusts = ["newest", "owner"];
    this.at = this.ends = 0; // in rounds; 2.5 is the middle of the third round
    this.stopsAt = Infinity; // the time at which "One round" pauses
    this.isPlaying = false;
  }

  get hasRun() {
    return this.circles[0].exchanges !== null;
  }

  get isOver() {
    return this.hasRun && this.at === this.ends;
  }

  /** Place `people` people, who all know the owner's number. */
  seat(people, number) {
    [this.people, this.number, this.at, this.isPlaying] = [people, number, 0, false];
    for (const circle of this.circles) {
      circle.seat(Array(people).fill({ number, since: -1 }));
      circle.caught = Array(people).fill([]); // the liars that each person has exposed
    }
  }

  /** Give the owner a new number that nobody else knows yet. */
  change() {
    do this.number = (this.number + 3) % 10; while (this.number === this.world.lie);
    for (const circle of this.circles) {
      const before = ({ number, since }) => ({ number, since: since - this.ends - 1 }); // the clock restarts at 0
      circle.start = circle.beliefs(this.at).map(before);
      circle.start[this.world.owner] = { number: this.number, since: 0 };
      const liars = (exchanges) => exchanges.filter(({ exposesLie }) => exposesLie).map(({ other }) => other);
      circle.caught = circle.caught.map((known, i) => [...known, ...liars(circle.exchanges?.[i] ?? [])]);
    }
  }

  /**
   * Simulate `rounds` rounds and start playback. The queries are drawn from the first seed, counting from `seed`, for
   * which `suits(stage)` is true. `over(stage)` returns the time at which playback ends.
   */
  run({ rounds = 30, seed, suits = () => true, over = lastChange }) {
    for (this.seed = seed; this.seed < seed + TRIES; this.seed++) {
      const asked = scheduleQueries(this.people, rounds, this.seed);
      this.circles.forEach((circle, i) => {
        circle.exchanges = play(circle.start, asked, { ...this.world, trust: this.trusts[i] }, circle.caught);
      });
      this.ends = over(this);
      if (suits(this)) break;
    }
    this.replay();
  }

  /** Play from the beginning. */
  replay() {
    [this.at, this.isPlaying, this.stopsAt] = [PAUSE, true, Infinity];
  }

  /** Advance playback by `rounds`, but not beyond the end. */
  pass(rounds) {
    const until = Math.min(this.stopsAt, this.ends);
    this.at = Math.min(until, this.at + rounds);
    this.isPlaying = this.at < until;
  }

  /** Play one round, or finish the current one. */
  playOneRound() {
    const from = this.isOver ? 0 : Math.max(0, this.at);
    [this.at, this.isPlaying, this.stopsAt] = [from, true, Math.floor(from) + 1];
  }

  /** Count the honest people in a circle who believe that the owner has `number`. */
  count(circle, number, at = this.at) {
    const isCounted = (belief, person) => belief.number === number && !this.world.liars.has(person);
    return this.circles[circle].beliefs(at).filter(isCounted).length;
  }

  /** Return [time, count] of the people who believe `number`, for every quarter round up to `until`. */
  history(circle, number, until) {
    const times = [...Array.from({ length: Math.ceil(4 * until) }, (_, i) => i / 4), until];
    return times.map((time) => [time, this.count(circle, number, time)]);
  }

  /** Count the queries that the owner has received so far. */
  askedOwner(circle) {
    const { owner, takes } = this.world;
    const since = ({ other, at, checks }) => (other === owner ? at : checks ? at + takes : Infinity);
    return this.circles[circle].exchanges.flat().filter((exchange) => since(exchange) <= this.at).length;
  }
}

/** Return the time of the last change of any belief in a circle. */
export function lastChange({ circles }, circle = 0) {
  const changes = circles[circle].exchanges.flat().filter(({ before, after }) => before.number !== after.number);
  return Math.max(...changes.map(({ until }) => until));
}

/** Return the first time at which the lie has the most believers in the first circle. */
export function worst(stage) {
  const { lie } = stage.world;
  const history = stage.history(0, lie, 20);
  const most = Math.max(...history.map(([, many]) => many));
  return history.find(([, many]) => many === most)[0];
}

/** Return the average number of rounds until a new number has reached all of `people`. */
export function roundsFor(people, tries = 3) {
  const start = Array.from({ length: people }, (_, person) => (person === ANN ? { number: 1, since: 0 } : { number: 0, since: -1 }));
  const world = { owner: ANN, liars: new Set(), lie: 2, away: new Set(), takes: 0.2, trust: "newest" };
  const takes = Array.from({ length: tries }, (_, seed) => {
    const exchanges = play(start, scheduleQueries(people, 20, seed), world);
    return lastChange({ circles: [{ exchanges }] });
  });
  return Math.ceil(takes.reduce((sum, each) => sum + each) / tries);
}

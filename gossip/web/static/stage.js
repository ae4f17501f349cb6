// The stage of the lesson: the same people in two circles, who ask the same questions, and the time that passes.
import { Circle } from "./circle.js";
import { play, questions } from "./talks.js";

export const ANN = 0;
export const LEO = 11;
const PAUSE = -0.3; // a run begins with a part of a round in which to read the words
const TRIES = 300;

export class Stage {
  /** `choose` is called with a person that was clicked. */
  constructor(rings, choose) {
    this.circles = rings.map((ring) => new Circle(ring, choose));
    this.begin();
  }

  /** Begin anew, without liars. */
  begin() {
    this.world = { owner: ANN, liars: new Set(), lie: 2, away: new Set(), takes: 0.2 };
    this.trusts = ["newest", "owner"];
    this.at = this.ends = 0; // rounds; 2.5 is the middle of the third
    this.stopsAt = Infinity; // when "One round" ends
    this.isPlaying = false;
  }

  get hasRun() {
    return this.circles[0].talks !== null;
  }

  get isOver() {
    return this.hasRun && this.at === this.ends;
  }

  /** Seat people who all know the owner's number. */
  seat(people, number) {
    [this.people, this.number, this.at, this.isPlaying] = [people, number, 0, false];
    for (const circle of this.circles) {
      circle.seat(Array(people).fill({ number, since: -1 }));
      circle.caught = Array(people).fill([]); // what they learned about each other
    }
  }

  /** Give the owner another number, which nobody else knows. */
  change() {
    do this.number = (this.number + 3) % 10; while (this.number === this.world.lie);
    for (const circle of this.circles) {
      const before = ({ number, since }) => ({ number, since: since - this.ends - 1 }); // time begins anew
      circle.start = circle.beliefs(this.at).map(before);
      circle.start[this.world.owner] = { number: this.number, since: 0 };
      const liars = (talks) => talks.filter(({ catches }) => catches).map(({ other }) => other);
      circle.caught = circle.caught.map((known, i) => [...known, ...liars(circle.talks?.[i] ?? [])]);
    }
  }

  /**
   * Let them ask each other for some rounds. Who asks whom is drawn from `seed`, or from the first one after it
   * that `suits`. It ends when `over` says.
   */
  run({ rounds = 30, seed, suits = () => true, over = lastChange }) {
    for (this.seed = seed; this.seed < seed + TRIES; this.seed++) {
      const asked = questions(this.people, rounds, this.seed);
      this.circles.forEach((circle, i) => {
        circle.talks = play(circle.start, asked, { ...this.world, trust: this.trusts[i] }, circle.caught);
      });
      this.ends = over(this);
      if (suits(this)) break;
    }
    this.again();
  }

  /** Play from the beginning. */
  again() {
    [this.at, this.isPlaying, this.stopsAt] = [PAUSE, true, Infinity];
  }

  /** Let some rounds pass, up to the end. */
  pass(rounds) {
    const until = Math.min(this.stopsAt, this.ends);
    this.at = Math.min(until, this.at + rounds);
    this.isPlaying = this.at < until;
  }

  /** Play one round, or end the one that plays. */
  one() {
    const from = this.isOver ? 0 : Math.max(0, this.at);
    [this.at, this.isPlaying, this.stopsAt] = [from, true, Math.floor(from) + 1];
  }

  /** Count those in a circle who tell no lies, and take the owner's number for this one. */
  count(circle, number, at = this.at) {
    const isCounted = (belief, person) => belief.number === number && !this.world.liars.has(person);
    return this.circles[circle].beliefs(at).filter(isCounted).length;
  }

  /** Return how many believed a number, each quarter of a round until a time. */
  history(circle, number, until) {
    const times = [...Array.from({ length: Math.ceil(4 * until) }, (_, i) => i / 4), until];
    return times.map((time) => [time, this.count(circle, number, time)]);
  }

  /** Count the questions to the owner until now. */
  askedOwner(circle) {
    const { owner, takes } = this.world;
    const since = ({ other, at, checks }) => (other === owner ? at : checks ? at + takes : Infinity);
    return this.circles[circle].talks.flat().filter((talk) => since(talk) <= this.at).length;
  }
}

/** Return when nobody in a circle learns anything new any more. */
export function lastChange({ circles }, circle = 0) {
  const changes = circles[circle].talks.flat().filter(({ before, after }) => before.number !== after.number);
  return Math.max(...changes.map(({ until }) => until));
}

/** Return when the lie has the most believers, in the first circle. */
export function worst(stage) {
  const { lie } = stage.world;
  const history = stage.history(0, lie, 20);
  const most = Math.max(...history.map(([, many]) => many));
  return history.find(([, many]) => many === most)[0];
}

/** Return after how many rounds so many people all know a new number, on average. */
export function roundsFor(people, tries = 3) {
  const start = Array.from({ length: people }, (_, person) => (person === ANN ? { number: 1, since: 0 } : { number: 0, since: -1 }));
  const world = { owner: ANN, liars: new Set(), lie: 2, away: new Set(), takes: 0.2, trust: "newest" };
  const takes = Array.from({ length: tries }, (_, seed) => {
    const talks = play(start, questions(people, 20, seed), world);
    return lastChange({ circles: [{ talks }] });
  });
  return Math.ceil(takes.reduce((sum, each) => sum + each) / tries);
}

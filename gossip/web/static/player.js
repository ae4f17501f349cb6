// Plays lines as they arrive: almost at once, or in slow motion, so that a change is seen spreading.
import { State } from "./state.js";
import { secondsOf } from "./time.js";

const SLOW = 1 / 500; // nodes of one process tell each other in a millisecond
const REST_S = 0.002; // of slow motion after the last news, in the time of the lines
const BEHIND_MAX_S = 30;
const LINES_MAX = 20_000;
const NEWS = new Set(["own_state_set", "state_changed", "member_added", "member_blacklisted", "member_forgiven"]);

export class Player {
  /** `take(line, state)` is called with each line that is played. */
  constructor(take) {
    this.take = take;
    this.isSlow = false;
    this.delay = 0; // between a line's time and its arrival, which differs with the clocks, too
    this.restart();
  }

  restart() {
    this.clock = 0; // in the time of the lines
    this.queue = [];
    this.newest = 0; // the time of the last line that has arrived
    this.lastNews = 0;
    this.state = new State();
    this.scout = new State(); // ahead of the other, to see what is on its way
    this.scouted = 0; // how many lines of the queue it has taken
  }

  get speed() {
    return this.isSlow ? SLOW : 1;
  }

  /** How many seconds a flight is to be seen, at least. */
  get flight() {
    return this.isSlow ? 0.6 : 0.25;
  }

  /** Take lines that have just arrived; `now` is this machine's time in seconds. */
  put(lines, now) {
    if (!lines.length) return;
    for (const line of lines) this.queue.push([secondsOf(line), line]);
    this.newest = this.queue.at(-1)[0];
    const delay = now - this.newest;
    this.delay = Math.max(delay, (this.delay + delay) / 2); // longer at once, shorter little by little
    if (this.queue.length > LINES_MAX) this.move(this.newest);
  }

  /** Go on to `now`, `passed` seconds after the last time. */
  step(now, passed) {
    const live = now - this.delay - this.flight * this.speed;
    if (!this.isSlow || live - this.clock > BEHIND_MAX_S) {
      this.clock = live;
    } else {
      const ahead = this.flight * SLOW;
      const next = this.queue.find(([, line]) => NEWS.has(line.event))?.[0] ?? Infinity;
      const isNews = next - this.clock < ahead || this.clock - this.lastNews < REST_S;
      // It never goes beyond what has arrived, or it would miss the beginning of the next news.
      this.clock = isNews ? this.clock + passed * SLOW : Math.max(this.clock, Math.min(this.newest, next - ahead));
    }
    this.move(this.clock);
  }

  move(until) {
    const { queue, state, scout } = this;
    scout.prune(until); // before the next lines, as only so many flights are kept
    while (queue[this.scouted]?.[0] <= until + this.flight * this.speed) scout.take(queue[this.scouted++][1]);
    let due = 0;
    for (; queue[due]?.[0] <= until; due++) {
      const [at, line] = queue[due];
      if (NEWS.has(line.event)) this.lastNews = at;
      state.take(line);
      this.take(line, state);
    }
    queue.splice(0, due);
    this.scouted -= due;
    state.foresee(scout);
  }
}

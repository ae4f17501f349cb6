// Plays live log lines, either in near real time or in slow motion, which makes the spread of a change visible.
import { State } from "./state.js";
import { parseTimestamp } from "./time.js";

const SLOW = 1 / 500; // an update between nodes of one process takes about a millisecond
const LINGER_S = 0.002; // how long slow motion continues after an update, in log time
const BEHIND_MAX_S = 30;
const LINES_MAX = 20_000;
const UPDATES = new Set(["own_state_set", "state_changed", "member_added", "member_blacklisted", "member_forgiven"]);

export class LivePlayer {
  /** `handleLine(line, state)` is called for each line that is played. */
  constructor(handleLine) {
    this.handleLine = handleLine;
    this.isSlow = false;
    this.delay = 0; // from a line's timestamp to its arrival, including clock skew
    this.restart();
  }

  restart() {
    this.clock = 0; // in log time
    this.queue = [];
    this.newest = 0; // the timestamp of the latest line received
    this.lastUpdateAt = 0;
    this.state = new State();
    this.lookahead = new State(); // runs ahead of `state` to find the messages in transit
    this.lookaheadCount = 0; // how many queued lines `lookahead` has handled
  }

  get speed() {
    return this.isSlow ? SLOW : 1;
  }

  /** The minimum duration of a flight's animation, in real seconds. */
  get flight() {
    return this.isSlow ? 0.6 : 0.25;
  }

  /** Queue newly received lines. `now` is the browser's time in Unix seconds. */
  put(lines, now) {
    if (!lines.length) return;
    for (const line of lines) this.queue.push([parseTimestamp(line), line]);
    this.newest = this.queue.at(-1)[0];
    const delay = now - this.newest;
    this.delay = Math.max(delay, (this.delay + delay) / 2); // rises at once, falls gradually
    if (this.queue.length > LINES_MAX) this.move(this.newest);
  }

  /** Advance playback. `now` is the browser's time, and `passed` the seconds since the previous step. */
  step(now, passed) {
    const live = now - this.delay - this.flight * this.speed;
    if (!this.isSlow || live - this.clock > BEHIND_MAX_S) {
      this.clock = live;
    } else {
      const ahead = this.flight * SLOW;
      const next = this.queue.find(([, line]) => UPDATES.has(line.event))?.[0] ?? Infinity;
      const isUpdate = next - this.clock < ahead || this.clock - this.lastUpdateAt < LINGER_S;
      // Never advance beyond the lines received, or the start of the next update would be skipped.
      this.clock = isUpdate ? this.clock + passed * SLOW : Math.max(this.clock, Math.min(this.newest, next - ahead));
    }
    this.move(this.clock);
  }

  /** Apply all queued lines up to the log time `until`. */
  move(until) {
    const { queue, state, lookahead } = this;
    lookahead.prune(until); // prune first, because the number of flights is limited
    while (queue[this.lookaheadCount]?.[0] <= until + this.flight * this.speed) lookahead.handleLine(queue[this.lookaheadCount++][1]);
    let due = 0;
    for (; queue[due]?.[0] <= until; due++) {
      const [at, line] = queue[due];
      if (UPDATES.has(line.event)) this.lastUpdateAt = at;
      state.handleLine(line);
      this.handleLine(line, state);
    }
    queue.splice(0, due);
    this.lookaheadCount -= due;
    state.adoptFlights(lookahead);
  }
}

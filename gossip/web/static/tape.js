// The lines of a log that is here as a whole, to go forward and back in.
import { isDeath, State } from "./state.js";
import { secondsOf } from "./time.js";

/** Return the text of an element that holds it compressed. */
export async function unpack(element) {
  const bytes = Uint8Array.from(atob(element.textContent), (char) => char.charCodeAt(0));
  return new Response(new Blob([bytes]).stream().pipeThrough(new DecompressionStream("gzip"))).text();
}

/** Return the lines of a log as objects. */
export const linesOf = (text) => withDeaths(text.split("\n").filter(Boolean).map((line) => JSON.parse(line)));

/** Add what a killed process can't log: it has stopped once others call it dead, if it logs nothing more in that life. */
function withDeaths(lines) {
  if (lines[0]?.event === "picture") return lines; // a simulation logs it
  const here = new Set(lines.map(({ node }) => node));
  const lives = new Set(); // the nodes that log more in the same life
  const all = [];
  for (const line of [...lines].reverse()) {
    const { ts, event, node, member } = line;
    all.push(line);
    if (event === "listener_started") lives.delete(node);
    else lives.add(node);
    if (isDeath(line) && here.has(member) && !lives.has(member)) all.push({ ts, event: "node_stopped", node: member, exit_status: 1 });
  }
  return all.reverse();
}

/** A place in the lines, which `state` is the sum of. */
class Head {
  constructor(tape, take) {
    Object.assign(this, { tape, take });
    this.rewind();
  }

  rewind() {
    this.state = new State();
    this.next = 0; // the line that comes next
  }

  get at() {
    return this.next ? this.tape.times[this.next - 1] : -Infinity;
  }

  /** Go on to a time: take all lines until then. */
  move(until) {
    const { times, lines } = this.tape;
    for (; times[this.next] <= until; this.next++) {
      this.state.take(lines[this.next]);
      if (times[this.next] >= this.tape.start) this.take?.(lines[this.next], this.state);
    }
  }
}

export class Tape {
  /**
   * `take(line, state)` is called with each line that is played, `restart()` before the first one and to go back.
   * Lines before `begin` say what was known by then.
   */
  constructor(lines, { take, restart } = {}, begin) {
    Object.assign(this, { lines, restart });
    this.times = Float64Array.from(lines, secondsOf);
    this.start = begin ?? this.times[0];
    this.head = new Head(this, take);
    this.scout = new Head(this); // ahead of the other, to see what is on its way
  }

  get state() {
    return this.head.state;
  }

  get end() {
    return this.times.at(-1);
  }

  /** Go to a time, forward or back. What arrives within `ahead` seconds from then is on its way already. */
  move(until, ahead) {
    const { head, scout } = this;
    if (head.at > until) {
      head.rewind();
      scout.rewind();
      this.restart?.();
    }
    head.move(until);
    scout.move(until);
    scout.state.prune(until); // before the next lines, as only so many flights are kept
    scout.move(until + ahead);
    head.state.foresee(scout.state);
  }
}

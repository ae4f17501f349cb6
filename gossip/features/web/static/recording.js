// A complete log that can be played forwards and backwards.
import { isDeath, State } from "./state.js";
import { parseTimestamp } from "./time.js";

/** Return the text in an element that holds it as gzip in base64. */
export async function unpack(element) {
  const bytes = Uint8Array.from(atob(element.textContent), (char) => char.charCodeAt(0));
  return new Response(new Blob([bytes]).stream().pipeThrough(new DecompressionStream("gzip"))).text();
}

/** Parse JSON lines, and add "node_stopped" events for killed nodes. */
export const parseLog = (text) => withDeaths(withStartsFirst(text.split("\n").filter(Boolean).map((line) => JSON.parse(line))));

/**
 * Move each "listener_started" before the other lines of its process. A node logs a resumed drain or a check that has
 * not passed yet before it listens, and the start must not erase those. A line's id is NODE/PROCESS/NUMBER.
 */
function withStartsFirst(lines) {
  const firsts = new Map(); // process → the index of its first line, until the process has started
  const groups = lines.map((line) => [line]);
  lines.forEach((line, index) => {
    const [, process, number] = String(line.id).match(/^(.*)\/(\d+)$/) ?? [];
    if (number === "1") firsts.set(process, index);
    if (line.event !== "listener_started" || !firsts.has(process)) return;
    const first = firsts.get(process);
    firsts.delete(process);
    groups[index] = [];
    groups[first].unshift({ ...line, ts: lines[first].ts });
  });
  return groups.flat();
}

/**
 * Add the "node_stopped" event that a killed process cannot log. A node counts as stopped when a peer declares it dead
 * and there is no sign of life before its next start. An idle node logs nothing, so a peer's report of its return counts.
 */
function withDeaths(lines) {
  if (lines[0]?.event === "picture") return lines; // a simulation logs these events itself
  const here = new Set(lines.map(({ node }) => node));
  const lives = new Set(); // the nodes with a sign of life before their next start
  const all = [];
  for (const line of [...lines].reverse()) {
    const { ts, event, node, member } = line;
    all.push(line);
    if (event === "listener_started") lives.delete(node);
    else if (event !== "start_failed") lives.add(node);
    if (event === "member_forgiven") lives.add(member);
    if (isDeath(line) && here.has(member) && !lives.has(member)) all.push({ ts, event: "node_stopped", node: member, exit_status: 1 });
  }
  return all.reverse();
}

/** A position in a Recording. `state` is the result of all lines before that position. */
class Cursor {
  constructor(recording, handleLine) {
    Object.assign(this, { recording, handleLine });
    this.rewind();
  }

  rewind() {
    this.state = new State();
    this.next = 0; // the index of the next line
  }

  get at() {
    return this.next ? this.recording.times[this.next - 1] : -Infinity;
  }

  /** Advance by applying all lines up to the time `until`. */
  move(until) {
    const { times, lines } = this.recording;
    for (; times[this.next] <= until; this.next++) {
      this.state.handleLine(lines[this.next]);
      if (times[this.next] >= this.recording.start) this.handleLine?.(lines[this.next], this.state);
    }
  }
}

export class Recording {
  /**
   * `handleLine(line, state)` is called for each line that is played, and `restart()` when playback rewinds. Lines
   * before the time `begin` only establish the initial state.
   */
  constructor(lines, { handleLine, restart } = {}, begin) {
    Object.assign(this, { lines, restart });
    this.times = Float64Array.from(lines, parseTimestamp);
    this.start = begin ?? this.times[0];
    this.head = new Cursor(this, handleLine);
    this.lookahead = new Cursor(this); // runs ahead of `head` to find the messages in transit
  }

  get state() {
    return this.head.state;
  }

  get end() {
    return this.times.at(-1);
  }

  /** Seek to a time, forwards or backwards. Messages that arrive within `ahead` seconds become flights. */
  move(until, ahead) {
    const { head, lookahead } = this;
    if (head.at > until) {
      head.rewind();
      lookahead.rewind();
      this.restart?.();
    }
    head.move(until);
    head.state.setTime(until);
    lookahead.move(until);
    lookahead.state.prune(until); // prune first, because the number of flights is limited
    lookahead.move(until + ahead);
    head.state.adoptFlights(lookahead.state);
  }
}

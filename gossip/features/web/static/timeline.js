// The timeline of the ring page. Identical reports from several nodes are merged into one entry with a count.
import { healthOf } from "./findings.js";
import { visible } from "./state.js";
import { parseTimestamp } from "./time.js";

const ENTRIES_MAX = 40;
const MERGE_S = 20;

const SENTENCES = {
  past: (name, line) => [line.about, visible(line.text)],
  own_state_set: (name, line) => [line.node, `${name(line.node)} is in state ${line.state}`],
  state_changed: (name, line) => [line.member, `${name(line.member)} is in state ${line.state}`],
  member_added: (name, line) => [line.member, `${name(line.member)} joined`],
  member_suspected: (name, line) => [line.member, `${name(line.member)} is not responding`],
  member_forgiven: (name, line) => [line.member, `${name(line.member)} rejoined`],
  member_unreachable: (name, line) => [line.member, `${name(line.member)} is unreachable, but reachable by peers`],
  member_unsteady: (name, line) => [line.member, `${name(line.member)} is flapping`],
  member_ill: (name, line) => [line.member, `${name(line.member)} is ${healthOf(line)}`],
  member_well: (name, line) => [line.member, `${name(line.member)} is ${line.undrained ? "no longer drained" : "healthy"}`],
  member_blacklisted(name, line) {
    const why = { left: "left", misbehaving: "was blacklisted for misbehaving" }[line.reason] ?? "is dead";
    return [line.member, `${name(line.member)} ${why}`];
  },
  adversary_set: (name, line) => [
    line.node,
    line.strategy ? `${name(line.node)} started an attack: ${line.strategy}` : `${name(line.node)} stopped its attack`,
  ],
  hint_disproved: (name, line) => [line.source, `${name(line.source)} was wrong about ${name(line.member)}`],
  own_entry_refuted: (name, line) => [line.peer, `${name(line.peer)} had a false entry for ${name(line.node)}, which refuted it`],
  strike_given: (name, line) => [line.peer, `${name(line.peer)} sent false data`], // an honest node may only have repeated it
  user_event_heard: (name, line) => [line.sender, `${name(line.sender)} sent the event ${line.name}`],
};

/** Events that can undo each other. */
const TOPICS = [
  ["own_state_set", "state_changed"],
  ["member_added", "member_suspected", "member_forgiven", "member_unreachable", "member_blacklisted"],
  ["member_ill", "member_well"],
  ["adversary_set"],
];

/** Events that state a node's belief, which may be false. */
const BELIEFS = new Set(["state_changed", "member_added", "member_blacklisted"]);

/** Return whether a log line reports a fault that the timeline shows. A drain or the end of an attack is a warning, but no fault. */
export function isProblem(line) {
  if (line.event === "member_ill") return healthOf(line) === "unhealthy";
  if (line.event === "adversary_set") return Boolean(line.strategy);
  return line.level === "error" || (line.level === "warning" && line.event in SENTENCES);
}

const describeError = (name, line) => [line.node, `${name(line.node)} logged the error ${line.event}`];

/** Return the address that an entry is about, and a sentence that uses the names known now. */
const interpret = ({ line }, state) => (SENTENCES[line.event] ?? describeError)((address) => state.label(state.nodes.get(address) ?? { address }), line);

/** Return an entry's text. For a false belief, the text names who holds it. */
export function describeEntry(item, state) {
  const [, fact] = interpret(item, state);
  if (!item.isWrong) return fact;
  const { nodes, line } = item;
  return nodes.size > 1 ? `${nodes.size} nodes wrongly believe that ${fact}` : `${state.label(state.node(line.node))} wrongly believes that ${fact}`;
}

export class Timeline {
  constructor() {
    this.items = []; // {line, about, isWrong, at, last, nodes}, newest first
    this.version = 0;
  }

  /** Replace the entries with the history in a "past" line. */
  loadHistory({ event, node, lines }) {
    this.items = lines.map(({ at, about, text }) => ({ line: { event, about, text }, about, isWrong: false, at, last: at, nodes: new Set([node]) })).reverse();
    this.version++;
  }

  /** Add or merge an entry for a log line. `state` must already have handled the line. */
  handleLine(line, state) {
    if (!(line.event in SENTENCES) && line.level !== "error") return;
    if (line.event === "past") return this.loadHistory(line);
    const [about, fact] = interpret({ line }, state);
    const isWrong = BELIEFS.has(line.event) && state.verdict(state.node(line.node), state.node(about)) === "wrong";
    const at = parseTimestamp(line);
    // An equal timestamp means the same record. A receiver may log it before its origin does.
    const isSame = (item) => interpret(item, state)[1] === fact && (item.isWrong === isWrong || item.line.timestamp === line.timestamp);
    // A node that has reported a rejoin since the first death now reports a second death, and does not confirm the first.
    const topic = TOPICS.find((events) => events.includes(line.event)) ?? [];
    const isBetween = (item) => topic.includes(item.line.event) && item.nodes.has(line.node);
    const same = this.items.find((item) => item.about === about && at - item.last < MERGE_S && (isSame(item) || isBetween(item)));
    if (same && isSame(same)) {
      same.nodes.add(line.node);
      same.last = at;
      same.isWrong &&= isWrong;
    } else if (line.event !== "member_added" || state.node(about).since === state.now) { // only the first report of a join counts
      this.items.unshift({ line, about, isWrong, at, last: at, nodes: new Set([line.node]) });
      this.items.length = Math.min(this.items.length, ENTRIES_MAX);
    }
    this.version++;
  }
}

// What happened, in words. The same news from several nodes is one line, with their number.
import { visible } from "./state.js";
import { secondsOf } from "./time.js";

const KEPT = 40;
const SAME_S = 20;

const SENTENCES = {
  past: (name, line) => [line.about, visible(line.text)],
  own_state_set: (name, line) => [line.node, `${name(line.node)} is in state ${line.state}`],
  state_changed: (name, line) => [line.member, `${name(line.member)} is in state ${line.state}`],
  member_added: (name, line) => [line.member, `${name(line.member)} joined`],
  member_suspected: (name, line) => [line.member, `${name(line.member)} doesn’t answer`],
  member_forgiven: (name, line) => [line.member, `${name(line.member)} is back`],
  member_unreachable: (name, line) => [line.member, `${name(line.member)} is out of reach, but others reach it`],
  member_blacklisted(name, line) {
    const why = { left: "left", misbehaving: "lied, and is out" }[line.reason] ?? "is dead";
    return [line.member, `${name(line.member)} ${why}`];
  },
  adversary_set: (name, line) => [
    line.node,
    line.strategy ? `${name(line.node)} begins to lie: ${line.strategy}` : `${name(line.node)} is honest again`,
  ],
  hint_disproved: (name, line) => [line.source, `${name(line.source)} was wrong about ${name(line.member)}`],
  own_entry_refuted: (name, line) => [line.peer, `${name(line.peer)} was wrong about ${name(line.node)}, which said so`],
  strike_given: (name, line) => [line.peer, `${name(line.peer)} said something false`], // an honest one may have believed it
  user_event_heard: (name, line) => [line.sender, `${name(line.sender)} sent the event ${line.name}`],
};

/** What a node believes when it says so; the truth may be another one. */
const BELIEFS = new Set(["state_changed", "member_added", "member_blacklisted"]);

/** What a line tells: the address that it is about, and a sentence with the names that are known by now. */
const tell = ({ line }, state) => SENTENCES[line.event]((address) => state.label(state.nodes.get(address) ?? { address }), line);

/** Say what an item tells; if it isn't true, say who believes it. */
export function textOf(item, state) {
  const [, fact] = tell(item, state);
  if (!item.isWrong) return fact;
  const { nodes, line } = item;
  return nodes.size > 1 ? `${nodes.size} nodes wrongly believe that ${fact}` : `${state.label(state.node(line.node))} wrongly believes that ${fact}`;
}

export class News {
  constructor() {
    this.items = []; // {line, about, isWrong, at, last, nodes}, the latest first
    this.version = 0;
  }

  /** Begin with what happened before somebody looked. */
  begin({ event, node, lines }) {
    this.items = lines.map(({ at, about, text }) => ({ line: { event, about, text }, about, isWrong: false, at, last: at, nodes: new Set([node]) })).reverse();
    this.version++;
  }

  /** Take a line that `state` has just taken. */
  take(line, state) {
    if (!(line.event in SENTENCES)) return;
    if (line.event === "past") return this.begin(line);
    const [about, fact] = tell({ line }, state);
    const isWrong = BELIEFS.has(line.event) && state.verdict(state.node(line.node), state.node(about)) === "wrong";
    const at = secondsOf(line);
    // With the same timestamp it is the same word, which may be heard before its sender's line.
    const isSame = (item) => tell(item, state)[1] === fact && (item.isWrong === isWrong || item.line.timestamp === line.timestamp);
    const same = this.items.find((item) => item.about === about && at - item.last < SAME_S && isSame(item));
    if (same) {
      same.nodes.add(line.node);
      same.last = at;
      same.isWrong &&= isWrong;
    } else if (line.event !== "member_added" || state.node(about).since === state.now) { // else the others knew it
      this.items.unshift({ line, about, isWrong, at, last: at, nodes: new Set([line.node]) });
      this.items.length = Math.min(this.items.length, KEPT);
    }
    this.version++;
  }
}

// What the lines of one or many nodes' logs add up to. It knows neither the canvas nor the network.
//
// `take(line)` takes the objects of docs/EVENTS.md, in the order of their time, and some more that only a live page gets:
//   {event: "picture", node, ts, runs, strategy, trust, rows: [[address, state, timestamp, status, name, tags], …]}
//     all that a node knows at that time; the first row is the node itself
//   {event: "past", node, ts, lines: [{at, about, text}, …]}
//     what happened before somebody looked, the oldest first
//   {event: "spread", node, ts, address, state, timestamp, known, members, since_s, took_s}
//     how far a node knows the last change to have come
//   {event: "stage", …}
//     what a demo's page needs for its controls

import { secondsOf } from "./time.js";

const GONE = new Set(["dead", "left", "unreachable", "misbehaving", "blocked"]);
const SIGNED = "signed, through ";
const FLIGHTS_MAX = 2000;
const CHANGES_MAX = 20;
const SAID_MAX = 50;

/** Whether a line says that a member is dead. */
export const isDeath = ({ event, reason }) => event === "member_blacklisted" && !["left", "misbehaving"].includes(reason);

/** A node that somebody named. `isTold`: its own lines are here, so the truth about it is known. */
class Node {
  constructor(address) {
    this.address = address;
    this.name = "";
    this.tags = {};
    this.isTold = false;
    this.runs = true;
    this.end = "dead"; // or "left": how it stopped, if it doesn't run
    this.state = null; // what it says of itself
    this.strategy = null; // its attack, if it lies
    this.hasLied = false;
    this.said = []; // [timestamp, state], as far as it is known
    this.beliefs = new Map(); // address → {state, timestamp, status, via, at}
    this.since = null; // when the first one believed in it
    this.believers = 0; // how many nodes have a belief about it
    this.doubters = new Set(); // the nodes that suspect it, or took it off their tables
    this.verdicts = new Map(); // Node → what `verdict` says of this node's belief about it
    this.tally = { right: 0, late: 0, wrong: 0, none: 0 };
  }

  say(state, timestamp) {
    this.state = state;
    this.said.push([timestamp, state]);
    if (this.said.length > SAID_MAX) this.said.shift();
  }

  /** Whether this node can have said so of itself, as far as it is known. */
  hasSaid(state, timestamp) {
    const then = this.said.reduce((last, [at]) => (at <= timestamp ? Math.max(last, at) : last), 0);
    return !then || state === this.state || this.said.some(([at, one]) => at === then && one === state);
  }
}

export class State {
  constructor() {
    this.now = 0; // the time of the last line, in Unix seconds
    this.nodes = new Map(); // address → Node
    this.eye = null; // the first node whose lines are here: with only one, all is seen through it
    this.told = 0; // how many nodes' lines are here
    this.trust = "verify";
    this.changes = []; // the last changes of a state, the latest at the end; `knows` has each node's time
    this.flights = []; // what travels: {from, to, kind, began, at, about}; kind: pull, word, suspicion, hint, lie, lost
    this.version = 0; // grows when a belief or a node changes
    this.members = 0; // grows when a node comes or goes
    this.named = 0; // grows when a node has another name
    this.hosts = this.ports = new Set(); // those of all nodes, as long as `members` is `placed`
    this.placed = 0;
    this.far = new Set(); // the addresses on the other side of a cut
    this.stage = null; // the last line with this name
  }

  get change() {
    return this.changes.at(-1) ?? null;
  }

  node(address) {
    let node = this.nodes.get(address);
    if (!node) {
      node = new Node(address);
      this.nodes.set(address, node);
      this.members++;
    }
    return node;
  }

  /** The shortest text that tells a node from the others, to people who see only what is visible. */
  label(node) {
    if (node.name) return visible(node.name);
    if (this.placed !== this.members) {
      const places = [...this.nodes.keys()].map((address) => [address, address.lastIndexOf(":")]);
      this.hosts = new Set(places.map(([address, colon]) => address.slice(0, colon)));
      this.ports = new Set(places.map(([address, colon]) => address.slice(colon)));
      this.placed = this.members;
    }
    const colon = node.address.lastIndexOf(":");
    if (this.hosts.size === 1) return node.address.slice(colon);
    return this.ports.size === 1 ? node.address.slice(0, colon) : node.address;
  }

  describe(node, name, tags) {
    if (node.name !== (name ?? "")) this.named++;
    Object.assign(node, { name: name ?? "", tags: tags ?? {} });
    this.version++;
  }

  take(line) {
    this.now = Math.max(this.now, secondsOf(line));
    const node = this.node(line.node);
    if (!node.isTold) {
      node.isTold = true;
      this.told++;
      this.eye ??= node;
      this.rejudge(node);
    }
    const handle = HANDLERS[line.event];
    if (handle) handle(this, node, line);
  }

  /** Forget what was to be seen only for a moment. */
  prune(before) {
    const old = this.flights.findIndex((flight) => flight.at >= before);
    this.flights.splice(0, old < 0 ? this.flights.length : old);
  }

  /** What is to be shown of a node: the truth, or what the eye believes. */
  look(node) {
    if (node.isTold) {
      const isLiar = node.strategy !== null;
      const status = !node.runs ? node.end : isLiar ? "liar" : node.doubters.size ? "suspect" : "ok";
      return { state: node.state, status };
    }
    if (this.stage) return { state: null, status: "invented" };
    const belief = this.eye?.beliefs.get(node.address);
    return belief ? { state: belief.state, status: belief.status } : { state: null, status: "unknown" };
  }

  /** Whether a node is right about another: right, late, wrong, or none if it has never heard of it. */
  verdict(believer, subject) {
    if (believer === subject) return "right";
    const belief = believer.beliefs.get(subject.address);
    if (!belief) return "none";
    const isGone = GONE.has(belief.status);
    if (!subject.isTold) return this.stage && !isGone ? "wrong" : "right"; // a demo's page knows all that exist
    if (belief.status === "left") return subject.runs ? "late" : "right"; // it says so before it stops
    if (isGone) return subject.runs && !subject.hasLied ? "wrong" : "right";
    if (!subject.runs) return "late";
    if (subject.state === null) return "right"; // a log that begins later doesn't say
    if (belief.state === subject.state) return "right";
    return subject.hasSaid(belief.state, belief.timestamp) ? "late" : "wrong";
  }

  /** How many beliefs of honest, running nodes about others are right, late or wrong. */
  tally() {
    const sum = { right: 0, late: 0, wrong: 0, none: 0 };
    for (const { isTold, runs, strategy, tally } of this.nodes.values()) {
      if (isTold && runs && !strategy) for (const verdict in sum) sum[verdict] += tally[verdict];
    }
    return sum;
  }

  /** Count a belief anew. */
  judge(believer, subject) {
    if (believer === subject || !believer.isTold) return;
    const before = believer.verdicts.get(subject);
    const verdict = this.verdict(believer, subject);
    if (before) believer.tally[before]--;
    believer.tally[verdict]++;
    believer.verdicts.set(subject, verdict);
    this.learn(believer, subject);
  }

  /** Count all beliefs about a node anew: the truth is another one. */
  rejudge(subject) {
    for (const believer of this.nodes.values()) this.judge(believer, subject);
    this.count();
    this.version++;
  }

  believe(node, address, news) {
    const subject = this.node(address);
    if (!node.beliefs.has(address)) subject.believers++;
    subject.since ??= this.now;
    const belief = node.beliefs.get(address) ?? { state: null, timestamp: 0, status: "ok", via: "", at: 0 };
    node.beliefs.set(address, Object.assign(belief, news, { at: this.now }));
    if (belief.status === "ok") subject.doubters.delete(node);
    else subject.doubters.add(node);
    this.judge(node, subject);
    this.version++;
  }

  forget(node, address) {
    const subject = this.nodes.get(address);
    if (!node.beliefs.delete(address)) return;
    subject.believers--;
    subject.doubters.delete(node);
    this.judge(node, subject);
    this.version++;
    if (!subject.believers && !subject.isTold) this.remove(subject);
  }

  /** Forget a node that nobody believes in any more. */
  remove(node) {
    this.nodes.delete(node.address);
    this.members++;
    for (const { verdicts, tally } of this.nodes.values()) {
      if (verdicts.has(node)) tally[verdicts.get(node)]--;
      verdicts.delete(node);
    }
  }

  /** Show what travels between two nodes, if both are known: liars name many that don't exist. */
  fly(from, to, kind, { began = this.now, at = this.now, about = null } = {}) {
    const [one, other] = [this.nodes.get(from), this.nodes.get(to)];
    if (one && other && one !== other && this.flights.length < FLIGHTS_MAX) {
      this.flights.push({ from: one, to: other, kind, began, at, about });
    }
  }

  /** Take over what is on its way from a state that is ahead of this one. */
  foresee({ flights }) {
    const own = flights.map((flight) => ({ ...flight, from: this.nodes.get(flight.from.address), to: this.nodes.get(flight.to.address) }));
    this.flights = own.filter(({ from, to }) => from && to);
  }

  /** The change that a line tells of, if it is one of the last. */
  changeOf(address, timestamp, digit) {
    const isIt = (one) => one.subject.address === address && one.timestamp === timestamp && one.state === digit;
    return this.changes.find(isIt);
  }

  /** Note a change that a node tells of, if it is news. */
  addChange(address, state, timestamp, node) {
    const subject = this.node(address);
    if (subject.isTold && subject !== node) return; // it says so itself, if it is true
    const last = this.changes.findLast((one) => one.subject === subject);
    if (last?.timestamp > timestamp) return;
    // Two changes can fall into one second. Only the member itself tells in which order.
    if (last?.timestamp === timestamp && (subject !== node || last.state === state)) return;
    this.changes.push({ subject, state, timestamp, at: this.now, knows: new Map([[subject, this.now]]), known: 0, of: 0, took: null });
    if (this.changes.length > CHANGES_MAX) this.changes.shift();
    this.rejudge(subject);
  }

  /** Note whether a node knows the last change of a member: lies and deaths make it forget. */
  learn(believer, subject) {
    const change = this.changes.findLast((one) => one.subject === subject);
    if (!change) return;
    const belief = believer.beliefs.get(subject.address);
    const knows = belief?.state === change.state && !GONE.has(belief.status);
    if (knows === change.knows.has(believer)) return;
    if (knows) change.knows.set(believer, this.now);
    else change.knows.delete(believer);
    if (change === this.change) this.count();
  }

  /** Count who knows the last change. With only one node's lines here, that node says it. */
  count() {
    const { change } = this;
    if (!change || this.told < 2) return;
    const running = [...this.nodes.values()].filter((one) => one.isTold && one.runs);
    change.of = running.length;
    change.known = running.filter((one) => change.knows.has(one)).length;
    if (change.known === change.of) change.took ??= this.now - change.at;
  }
}

const BLANK = /(?<!\p{Extended_Pictographic})\p{Default_Ignorable_Code_Point}|\u2800/gu;

/** Escape what nobody sees, and keep a name that is read from right to left from moving the text around it. */
export function visible(name) {
  const shown = name.replace(BLANK, (blank) => `\\u{${blank.codePointAt(0).toString(16)}}`);
  return /[\u0590-\u08ff\ufb1d-\ufefc]/.test(shown) ? `\u2068${shown}\u2069` : shown;
}

/** What flies when somebody says so of a member: a lie, if the member never did. */
function kindOf(state, kind, member, digit, timestamp) {
  const subject = state.nodes.get(member);
  return subject?.isTold && digit !== undefined && !subject.hasSaid(digit, timestamp) ? "lie" : kind;
}

/** Show how news came, and return who delivered it. */
function deliver(state, node, { member, source, timestamp, state: digit }) {
  const via = source?.startsWith(SIGNED) ? source.slice(SIGNED.length) : source === "first-hand" ? member : source;
  if (via?.includes(":")) {
    const began = state.changeOf(member, timestamp, digit)?.knows.get(state.nodes.get(via));
    state.fly(via, node.address, kindOf(state, "word", member, digit, timestamp), { began, about: member });
  }
  return via;
}

function heard(state, node, line) {
  state.node(line.member);
  const via = deliver(state, node, line);
  state.believe(node, line.member, { state: line.state, timestamp: line.timestamp, status: "ok", via });
}

const accuse = (state, node, peer) => state.fly(peer, node.address, "lie");

function ownWord(state, node, line, digit) {
  node.say(digit, line.timestamp);
  state.rejudge(node);
}

const HANDLERS = {
  picture(state, node, line) {
    const known = new Set(line.rows.map(([address]) => address));
    for (const address of [...node.beliefs.keys()]) if (!known.has(address)) state.forget(node, address);
    Object.assign(node, { runs: line.runs, strategy: line.strategy, hasLied: node.hasLied || line.strategy !== null });
    state.trust = line.trust ?? state.trust;
    for (const [address, digit, timestamp, status, name, tags] of line.rows) {
      if (!state.node(address).isTold || address === node.address) state.describe(state.node(address), name, tags);
      if (address !== node.address) state.believe(node, address, { state: digit, timestamp, status, via: "" });
      else if (node.state !== digit || !node.said.length) node.say(digit, timestamp);
    }
    state.rejudge(node);
  },
  spread(state, node, line) {
    state.addChange(line.address, line.state, line.timestamp, node);
    const change = state.changeOf(line.address, line.timestamp, line.state);
    if (change && state.told === 1) Object.assign(change, { known: line.known, of: line.members, took: line.took_s });
  },
  stage(state, node, line) {
    const isFirst = !state.stage;
    state.stage = line;
    state.far = new Set(line.far);
    state.version++;
    if (isFirst) for (const each of state.nodes.values()) state.rejudge(each);
  },
  listener_started(state, node, line) {
    node.runs = true;
    state.trust = line.trust;
    if ("state" in line) node.say(line.state, line.timestamp);
    state.rejudge(node);
  },
  node_stopped(state, node, line) {
    if (!node.runs) return;
    Object.assign(node, { runs: false, end: line.exit_status ? "dead" : "left" });
    state.rejudge(node);
  },
  adversary_set(state, node, line) {
    node.strategy = line.strategy ?? null;
    node.hasLied ||= node.strategy !== null;
    state.rejudge(node);
  },
  own_state_set(state, node, line) {
    ownWord(state, node, line, line.state);
    state.addChange(node.address, line.state, line.timestamp, node);
  },
  own_entry_refuted(state, node, line) {
    ownWord(state, node, line, node.state);
    state.fly(line.peer, node.address, "lie");
  },
  clock_jumped: (state, node, line) => ownWord(state, node, line, node.state),
  member_added: heard,
  state_changed(state, node, line) {
    heard(state, node, line);
    state.addChange(line.member, line.state, line.timestamp, node);
  },
  entry_restamped: heard,
  member_described(state, node, line) {
    const subject = state.node(line.member);
    // Only its own signed word names it. A forged entry takes the name away, where such are believed.
    const isNamed = line.name || Object.keys(line.tags ?? {}).length > 0;
    if (isNamed || !subject.isTold) state.describe(subject, line.name, line.tags);
    deliver(state, node, line);
  },
  setting_changed(state, node, { setting, value }) {
    const tag = setting.startsWith("tags.") && setting.slice("tags.".length);
    if (setting === "node.name") state.describe(node, value, node.tags);
    if (tag) state.describe(node, node.name, { ...node.tags, [tag]: value });
  },
  member_suspected: (state, node, line) => state.believe(node, line.member, { status: "suspect" }),
  member_blacklisted(state, node, line) {
    state.believe(node, line.member, { status: isDeath(line) ? "dead" : line.reason });
  },
  member_unreachable(state, node, line) {
    // It stays a member. In logs of the first release it was dead before.
    const isGone = GONE.has(node.beliefs.get(line.member)?.status);
    state.believe(node, line.member, { status: isGone ? "unreachable" : "ok" });
  },
  member_forgiven: (state, node, line) => state.believe(node, line.member, { state: line.state, status: "ok" }),
  member_forgotten: (state, node, line) => state.forget(node, line.member),
  member_excluded: (state, node, line) => state.forget(node, line.member),
  member_blocked: (state, node, line) => state.believe(node, line.member, { status: "blocked" }),
  member_unblocked: (state, node, line) => state.forget(node, line.member),
  pull_finished(state, node, line) {
    const began = state.now - line.duration_ms / 1000;
    const half = (began + state.now) / 2;
    const isQuestion = line.purpose === "check";
    if (isQuestion) state.fly(node.address, line.peer, "question", { began, at: half, about: line.peer });
    state.fly(line.peer, node.address, isQuestion ? "answer" : "pull", { began: half, about: line.peer });
    if (node.beliefs.get(line.peer)?.status === "suspect") state.believe(node, line.peer, { status: "ok" });
  },
  pull_failed: (state, node, line) => state.fly(node.address, line.peer, "lost"),
  suspicion_heard: (state, node, line) => state.fly(line.source, node.address, "suspicion"),
  hint_heard(state, node, { source, member, state: digit, timestamp }) {
    state.fly(source, node.address, kindOf(state, "hint", member, digit, timestamp), { about: member });
  },
  hint_disproved: (state, node, line) => accuse(state, node, line.source),
  strike_given: (state, node, line) => accuse(state, node, line.peer),
  peer_distrusted: (state, node, line) => accuse(state, node, line.peer),
};

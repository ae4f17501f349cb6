// The reducer: folds the log lines of one or more nodes into the state of a cluster. It does no drawing and no I/O.
//
// Each node whose log is available has beliefs about the other nodes. If the subject's own log is available too, a
// belief can be compared with the truth, and gets a verdict: right, late or wrong.
//
// The ring shows each host's condition as one node sees it, the `viewpoint`. A live page gets the conditions of the
// Hosts page from that node. Only a replay derives them from log lines, in findings.js.
//
// `handleLine(line)` accepts the events of docs/EVENTS.md in chronological order, and these synthetic events:
//   {event: "picture", node, ts, runs, strategy, trust, rows: [[address, state, timestamp, status, name, tags], …]}
//     a snapshot of the node's member table; the first row is the node itself
//   {event: "past", node, ts, lines: [{at, about, text}, …]}
//     the history from before the browser connected, oldest first
//   {event: "spread", node, ts, address, state, timestamp, known, members, took_s}
//     how many members have the latest state change, as far as the node knows
//   {event: "conditions", node, ts, members: {address: word, …}}
//     the condition of each host on the node's Hosts page, as the keys of `health` in `status --json`
//   {event: "stage", …}
//     the state of a demo's controls

import { Findings } from "./findings.js";
import { parseTimestamp } from "./time.js";

const BANS = new Set(["misbehaving", "blocked"]);
const REMOVED = new Set(["dead", "left", "unreachable", ...BANS]);
/** The statuses of a belief that a node is a member. */
export const LIVE_STATUSES = ["ok", "suspect"];
/** The statuses in `State.appearance` of a node that is a member. */
export const MEMBER_STATUSES = ["ok", "unhealthy", "starting", "drained", "flapping", "suspect", "unreachable", "liar", "distrusted", "accused"];
const STATUS_OF_KEY = { healthy: "ok", banned: "misbehaving" }; // the other conditions have the same name here
const SIGNED = "signed, through ";
const FLIGHTS_MAX = 2000;
const CHANGES_MAX = 20;
const ANNOUNCEMENTS_MAX = 50;

/** Return whether a log line declares a member dead, as opposed to departed or banned. */
export const isDeath = ({ event, reason }) => event === "member_blacklisted" && !["left", "misbehaving"].includes(reason);

/** Judge the removal of a node that has a log. A lie justifies a ban, but only silence justifies a death. */
function judgeRemoval(status, { runs, strategy, hasLied }) {
  if (!runs) return "right";
  if (!BANS.has(status)) return strategy === "silent" ? "right" : "wrong";
  if (strategy !== null) return "right";
  return hasLied ? "late" : "wrong";
}

/** A node that some log line mentions. If `hasLog`, its own log is available, so its true state is known. */
class Node {
  constructor(address) {
    this.address = address;
    this.name = "";
    this.tags = {};
    this.hasLog = false;
    this.runs = true;
    this.end = "dead"; // or "left": how the node stopped, if `runs` is false
    this.state = null; // the state that the node itself announced
    this.strategy = null; // the attack strategy, if the node is malicious
    this.hasLied = false; // stays true after an attack until the last node has readmitted this one
    this.forgery = null; // the first {state, timestamp} that a peer believed, but that the node never announced
    this.announcements = []; // the latest known [timestamp, state] pairs
    this.beliefs = new Map(); // address → {state, timestamp, status, via, at}
    this.findings = new Findings(); // what else this node has logged about each host
    this.since = null; // when any node first had a belief about this node
    this.believers = 0; // how many nodes have a belief about this node
    this.bannedBy = new Set(); // the nodes that have blacklisted this node for misbehaving
    this.verdicts = new Map(); // Node → the verdict on this node's belief about that Node
    this.tally = { right: 0, late: 0, wrong: 0, none: 0 };
  }

  /** Record the status that `believer` now has for this node. */
  noteOpinion(believer, status) {
    if (status === "misbehaving") this.bannedBy.add(believer);
    else if (this.bannedBy.delete(believer) && !this.bannedBy.size) this.hasLied = this.strategy !== null;
  }

  /** Record that this node announced `state` at `timestamp`. */
  announce(state, timestamp) {
    this.state = state;
    if (this.forgery?.state === state && this.forgery.timestamp === timestamp) this.forgery = null; // a peer logged it first
    this.announcements.push([timestamp, state]);
    if (this.announcements.length > ANNOUNCEMENTS_MAX) this.announcements.shift();
  }

  /** Return false only if the known announcements show that the node did not have `state` at `timestamp`. */
  hasAnnounced(state, timestamp) {
    const announcedAt = this.announcements.reduce((last, [at]) => (at <= timestamp ? Math.max(last, at) : last), 0);
    return !announcedAt || state === this.state || this.announcements.some(([at, one]) => at === announcedAt && one === state);
  }
}

/** The cluster as reconstructed from the log lines so far. */
export class State {
  constructor() {
    this.now = 0; // the time of the latest line, in Unix seconds
    this.nodes = new Map(); // address → Node
    this.observer = null; // the first node with a log; on a live page, the node that serves the page
    this.logCount = 0; // how many nodes have a log
    this.trust = "verify";
    this.changes = []; // recent state changes, oldest first; `knows` maps each informed node to a time
    this.flights = []; // messages in transit: {from, to, kind, began, at, about}; see FLIGHT_COLOURS in ring.js
    this.version = 0; // incremented when a belief or a node changes
    this.membershipVersion = 0; // incremented when a node is added or removed
    this.nameVersion = 0; // incremented when a node is renamed
    this.hosts = this.ports = new Set(); // of all nodes; valid while `labelVersion` equals `membershipVersion`
    this.labelVersion = 0;
    this.partitioned = new Set(); // the addresses on the far side of a partition
    this.conditions = null; // address → status, from the latest "conditions" line; null in a replay
    this.stage = null; // the latest "stage" line; null unless this is a demo
  }

  get change() {
    return this.changes.at(-1) ?? null;
  }

  /** The node whose view the ring shows. In a replay, the next node with a log takes over while the first is stopped. */
  get viewpoint() {
    if (this.observer?.runs) return this.observer;
    return this.nodes.values().find((one) => one.hasLog && one.runs) ?? this.observer;
  }

  /** Return the node with this address, creating it if necessary. */
  node(address) {
    let node = this.nodes.get(address);
    if (!node) {
      node = new Node(address);
      this.nodes.set(address, node);
      this.membershipVersion++;
    }
    return node;
  }

  /** Return the node's escaped name, or else the shortest part of its address that distinguishes it. */
  label(node) {
    if (node.name) return visible(node.name);
    if (this.labelVersion !== this.membershipVersion) {
      const places = [...this.nodes.keys()].map((address) => [address, address.lastIndexOf(":")]);
      this.hosts = new Set(places.map(([address, colon]) => address.slice(0, colon)));
      this.ports = new Set(places.map(([address, colon]) => address.slice(colon)));
      this.labelVersion = this.membershipVersion;
    }
    const colon = node.address.lastIndexOf(":");
    if (this.hosts.size === 1) return node.address.slice(colon);
    return this.ports.size === 1 ? node.address.slice(0, colon) : node.address;
  }

  setNameAndTags(node, name, tags) {
    if (node.name !== (name ?? "")) this.nameVersion++;
    Object.assign(node, { name: name ?? "", tags: tags ?? {} });
    this.version++;
  }

  /** Record that a new process runs as `node`. It inherits no attack or health problem, and no member that has stopped. */
  restart(node) {
    Object.assign(node, { runs: true, strategy: null, hasLied: node.bannedBy.size > 0 });
    node.findings.restart();
    for (const { address, runs, findings } of this.nodes.values()) {
      findings.forgetHealth(node.address);
      if (!runs && LIVE_STATUSES.includes(node.beliefs.get(address)?.status)) this.forget(node, address);
    }
  }

  /** Apply one log line. An event without a handler only advances the time and registers its node. */
  handleLine(line) {
    this.now = Math.max(this.now, parseTimestamp(line));
    const node = this.node(line.node);
    if (!node.hasLog) {
      node.hasLog = true;
      this.logCount++;
      this.observer ??= node;
      this.recountBeliefsAbout(node);
    }
    const handle = HANDLERS[line.event];
    if (handle) handle(this, node, line);
    if (!this.conditions && node.findings.handleLine(line, this.now)) this.version++;
  }

  /** Set the time of a replay between two lines, because a finding can expire without a line. */
  setTime(now) {
    if (Math.floor(now) !== Math.floor(this.now)) this.version++;
    this.now = now;
  }

  /** Drop the flights that arrived before the given time. */
  prune(before) {
    const old = this.flights.findIndex((flight) => flight.at >= before);
    this.flights.splice(0, old < 0 ? this.flights.length : old);
  }

  /** Return the condition of `node` as the viewpoint sees it, or "unknown". */
  conditionOf(node) {
    const { viewpoint } = this;
    let status = viewpoint?.beliefs.get(node.address)?.status;
    if (this.conditions) return this.conditions.get(node.address) ?? (status === "left" ? "left" : "unknown"); // Hosts omits those that left
    if (node.hasLog) status ??= node.runs ? "ok" : node.end; // the viewpoint itself, or its log starts too late
    return status ? viewpoint.findings.conditionOf(node, status, this.now) : "unknown";
  }

  /** Return the {state, status} to display. A known lie is added to the condition only if it hides no fault. */
  appearance(node) {
    const state = node.hasLog ? node.state : (this.viewpoint?.beliefs.get(node.address)?.state ?? null);
    const status = this.conditionOf(node);
    const isLying = node.runs && node.strategy !== null;
    if (this.stage && !node.hasLog && ["ok", "unknown"].includes(status)) return { state: null, status: "invented" };
    if (status === "ok" && isLying) return { state, status: "liar" };
    if (status === "distrusted" && node.hasLog && !isLying) return { state, status: "accused" }; // with hearsay, honest nodes repeat lies
    return { state, status };
  }

  /** Judge one node's belief about another: "right", "late", "wrong", or "none" if it has no belief. */
  verdict(believer, subject) {
    if (believer === subject) return "right";
    const belief = believer.beliefs.get(subject.address);
    if (!belief) return "none";
    const isRemoved = REMOVED.has(belief.status);
    if (!subject.hasLog) return this.stage && !isRemoved ? "wrong" : "right"; // in a demo, every real node has a log
    if (belief.status === "left") return subject.runs ? "late" : "right"; // a node announces its leave before it stops
    if (isRemoved) return judgeRemoval(belief.status, subject);
    if (!subject.runs) return "late";
    if (subject.state === null || belief.state === null) return "right"; // a log starts too late to tell
    if (belief.state === subject.state) return "right";
    return subject.hasAnnounced(belief.state, belief.timestamp) ? "late" : "wrong";
  }

  /** Sum the verdicts on the beliefs of all honest, running nodes. */
  tally() {
    const sum = { right: 0, late: 0, wrong: 0, none: 0 };
    for (const { hasLog, runs, strategy, tally } of this.nodes.values()) {
      if (hasLog && runs && !strategy) for (const verdict in sum) sum[verdict] += tally[verdict];
    }
    return sum;
  }

  /** Recompute the verdict on one belief, and update the believer's tally. */
  recountBelief(believer, subject) {
    if (believer === subject || !believer.hasLog) return;
    const before = believer.verdicts.get(subject);
    const verdict = this.verdict(believer, subject);
    if (before) believer.tally[before]--;
    believer.tally[verdict]++;
    believer.verdicts.set(subject, verdict);
    this.trackChange(believer, subject);
  }

  /** Recompute the verdicts on all beliefs about a node whose true state has changed. */
  recountBeliefsAbout(subject) {
    for (const believer of this.nodes.values()) this.recountBelief(believer, subject);
    this.countInformed();
    this.version++;
  }

  /** Merge `fields` into the belief of `node` about the member at `address`. */
  setBelief(node, address, fields) {
    const subject = this.node(address);
    if (!node.beliefs.has(address)) subject.believers++;
    subject.since ??= this.now;
    const belief = node.beliefs.get(address) ?? { state: null, timestamp: 0, status: "ok", via: "", at: 0 };
    node.beliefs.set(address, Object.assign(belief, fields, { at: this.now }));
    subject.noteOpinion(node, belief.status);
    this.recountBelief(node, subject);
    if (!REMOVED.has(belief.status) && node.verdicts.get(subject) === "wrong") subject.forgery ??= { ...belief };
    this.version++;
  }

  /** Delete the belief of `node` about the member at `address`. */
  forget(node, address) {
    const subject = this.nodes.get(address);
    node.findings.forget(address);
    if (!node.beliefs.delete(address)) return;
    subject.believers--;
    subject.noteOpinion(node, "ok");
    this.recountBelief(node, subject);
    this.version++;
    if (!subject.believers && !subject.hasLog) this.remove(subject);
  }

  /** Remove a node about which no node has a belief any more. */
  remove(node) {
    this.nodes.delete(node.address);
    this.membershipVersion++;
    for (const { verdicts, tally } of this.nodes.values()) {
      if (verdicts.has(node)) tally[verdicts.get(node)]--;
      verdicts.delete(node);
    }
  }

  /** Add a message in transit, unless either end is unknown: malicious members invent many addresses. */
  addFlight(from, to, kind, { began = this.now, at = this.now, about = null } = {}) {
    const [one, other] = [this.nodes.get(from), this.nodes.get(to)];
    if (one && other && one !== other && this.flights.length < FLIGHTS_MAX) {
      this.flights.push({ from: one, to: other, kind, began, at, about });
    }
  }

  /** Copy the flights of a State that is ahead of this one, so that messages are drawn before they arrive. */
  adoptFlights({ flights }) {
    const own = flights.map((flight) => ({ ...flight, from: this.nodes.get(flight.from.address), to: this.nodes.get(flight.to.address) }));
    this.flights = own.filter(({ from, to }) => from && to);
  }

  /** Return the recent change with this subject, timestamp and state, or undefined. */
  changeOf(address, timestamp, digit) {
    const matches = (one) => one.subject.address === address && one.timestamp === timestamp && one.state === digit;
    return this.changes.find(matches);
  }

  /** Record a state change that `node` reports, unless the change is known or superseded. */
  addChange(address, state, timestamp, node) {
    const subject = this.node(address);
    if (subject.hasLog && subject !== node) return; // a true change appears in the subject's own log
    const last = this.changes.findLast((one) => one.subject === subject);
    if (last?.timestamp > timestamp) return;
    // Two changes can have the same timestamp. Only the subject's own log gives their order.
    if (last?.timestamp === timestamp && (subject !== node || last.state === state)) return;
    this.changes.push({ subject, state, timestamp, at: this.now, knows: new Map([[subject, this.now]]), known: 0, of: 0, took: null });
    if (this.changes.length > CHANGES_MAX) this.changes.shift();
    this.recountBeliefsAbout(subject);
  }

  /** Record whether `believer` has the subject's latest change. A lie or a removal can undo that. */
  trackChange(believer, subject) {
    const change = this.changes.findLast((one) => one.subject === subject);
    if (!change) return;
    const belief = believer.beliefs.get(subject.address);
    const knows = belief?.state === change.state && !REMOVED.has(belief.status);
    if (knows === change.knows.has(believer)) return;
    if (knows) change.knows.set(believer, this.now);
    else change.knows.delete(believer);
    if (change === this.change) this.countInformed();
  }

  /** Count the nodes that have the latest change. With a single log, "spread" lines supply the count instead. */
  countInformed() {
    const { change } = this;
    if (!change || this.logCount < 2) return;
    const running = [...this.nodes.values()].filter((one) => one.hasLog && one.runs);
    change.of = running.length;
    change.known = running.filter((one) => change.knows.has(one)).length;
    if (change.known === change.of) change.took ??= this.now - change.at;
  }
}

const BLANK = /(?<!\p{Extended_Pictographic})\p{Default_Ignorable_Code_Point}|\u2800/gu;

/** Escape invisible characters, and isolate a right-to-left name so that it cannot reorder the text around it. */
export function visible(name) {
  const escaped = name.replace(BLANK, (blank) => `\\u{${blank.codePointAt(0).toString(16)}}`);
  return /[\u0590-\u08ff\ufb1d-\ufefc]/.test(escaped) ? `\u2068${escaped}\u2069` : escaped;
}

/** Return `kind`, or "lie" if the member's own log shows that it never announced this state. */
function flightKind(state, kind, member, digit, timestamp) {
  const subject = state.nodes.get(member);
  return subject?.hasLog && digit !== undefined && !subject.hasAnnounced(digit, timestamp) ? "lie" : kind;
}

/** Add a flight for the update in a log line, and return the address of the node that delivered it. */
function showDelivery(state, node, { member, source, timestamp, state: digit }) {
  const via = source?.startsWith(SIGNED) ? source.slice(SIGNED.length) : source === "first-hand" ? member : source;
  if (via?.includes(":")) {
    const began = state.changeOf(member, timestamp, digit)?.knows.get(state.nodes.get(via));
    state.addFlight(via, node.address, flightKind(state, "record", member, digit, timestamp), { began, about: member });
  }
  return via;
}

function applyMemberUpdate(state, node, line) {
  state.node(line.member);
  const via = showDelivery(state, node, line);
  state.setBelief(node, line.member, { state: line.state, timestamp: line.timestamp, status: "ok", via });
}

const clearSuspicion = (state, node, line) => state.setBelief(node, line.member, { status: "ok" });

const showLie = (state, node, peer) => state.addFlight(peer, node.address, "lie");

function applyOwnRecord(state, node, line, digit) {
  node.announce(digit, line.timestamp);
  state.recountBeliefsAbout(node);
}

const HANDLERS = {
  picture(state, node, line) {
    const known = new Set(line.rows.map(([address]) => address));
    for (const address of [...node.beliefs.keys()]) if (!known.has(address)) state.forget(node, address);
    if (line.runs && !node.runs) state.restart(node); // a simulation logs no other line for a start
    Object.assign(node, { runs: line.runs, strategy: line.strategy, hasLied: node.hasLied || line.strategy !== null });
    state.trust = line.trust ?? state.trust;
    for (const [address, digit, timestamp, status, name, tags] of line.rows) {
      if (status === "misbehaving" && !node.beliefs.has(address)) state.node(address).hasLied = true; // before the page was opened
      if (!state.node(address).hasLog || address === node.address) state.setNameAndTags(state.node(address), name, tags);
      if (address !== node.address) state.setBelief(node, address, { state: digit, timestamp, status, via: "" });
      else if (node.state !== digit || !node.announcements.length) node.announce(digit, timestamp);
    }
    state.recountBeliefsAbout(node);
  },
  spread(state, node, line) {
    state.addChange(line.address, line.state, line.timestamp, node);
    const change = state.changeOf(line.address, line.timestamp, line.state);
    if (change && state.logCount === 1) Object.assign(change, { known: line.known, of: line.members, took: line.took_s });
  },
  conditions(state, node, line) {
    state.conditions = new Map(Object.entries(line.members).map(([address, word]) => [address, STATUS_OF_KEY[word] ?? word]));
    state.version++;
  },
  stage(state, node, line) {
    const isFirst = !state.stage;
    state.stage = line;
    state.partitioned = new Set(line.far);
    state.version++;
    if (isFirst) for (const each of state.nodes.values()) state.recountBeliefsAbout(each);
  },
  listener_started(state, node, line) {
    state.restart(node);
    state.trust = line.trust;
    if ("state" in line) node.announce(line.state, line.timestamp);
    state.recountBeliefsAbout(node);
  },
  node_stopped(state, node, line) {
    if (!node.runs) return;
    Object.assign(node, { runs: false, end: line.exit_status ? "dead" : "left" });
    state.recountBeliefsAbout(node);
  },
  adversary_set(state, node, line) {
    node.strategy = line.strategy ?? null;
    node.hasLied ||= node.strategy !== null;
    state.recountBeliefsAbout(node);
  },
  own_state_set(state, node, line) {
    applyOwnRecord(state, node, line, line.state);
    state.addChange(node.address, line.state, line.timestamp, node);
  },
  own_entry_refuted(state, node, line) {
    applyOwnRecord(state, node, line, node.state);
    state.addFlight(line.peer, node.address, "lie");
  },
  clock_jumped: (state, node, line) => applyOwnRecord(state, node, line, node.state),
  member_added: applyMemberUpdate,
  state_changed(state, node, line) {
    applyMemberUpdate(state, node, line);
    state.addChange(line.member, line.state, line.timestamp, node);
  },
  entry_restamped: applyMemberUpdate,
  member_described(state, node, line) {
    const subject = state.node(line.member);
    // Only a member's signed record carries its name. On nodes that trust hearsay, a forged entry erases the name.
    const isNamed = line.name || Object.keys(line.tags ?? {}).length > 0;
    if (isNamed || !subject.hasLog) state.setNameAndTags(subject, line.name, line.tags);
    showDelivery(state, node, line);
  },
  setting_changed(state, node, { setting, value }) {
    const tag = setting.startsWith("tags.") && setting.slice("tags.".length);
    if (setting === "node.name") state.setNameAndTags(node, value, node.tags);
    if (tag) state.setNameAndTags(node, node.name, { ...node.tags, [tag]: value });
  },
  member_suspected: (state, node, line) => state.setBelief(node, line.member, { status: "suspect" }),
  member_answered: clearSuspicion,
  member_confirmed: clearSuspicion,
  member_displaced(state, node, line) {
    if (line.member !== node.address) node.findings.forget(line.member); // they were about the former host
    state.version++;
  },
  member_blacklisted(state, node, line) {
    if (line.reason === "address_taken") return; // the ring shows the host that has the address now
    state.setBelief(node, line.member, { status: isDeath(line) ? "dead" : line.reason });
  },
  member_unreachable(state, node, line) {
    // An unreachable node remains a member. The first release logged it as dead beforehand.
    const isRemoved = REMOVED.has(node.beliefs.get(line.member)?.status);
    state.setBelief(node, line.member, { status: isRemoved ? "unreachable" : "ok" });
  },
  member_forgiven: (state, node, line) => state.setBelief(node, line.member, { state: line.state, status: "ok" }),
  member_missing: (state, node, line) => state.setBelief(node, line.member, { status: "dead" }),
  member_forgotten: (state, node, line) => state.forget(node, line.member),
  member_excluded: (state, node, line) => state.forget(node, line.member),
  member_blocked: (state, node, line) => state.setBelief(node, line.member, { status: "blocked" }),
  member_retired: (state, node, line) => state.forget(node, line.member),
  member_unblocked: (state, node, line) => state.forget(node, line.member),
  pull_finished(state, node, line) {
    const began = state.now - line.duration_ms / 1000;
    const half = (began + state.now) / 2;
    const isProbe = line.purpose === "check";
    if (isProbe) state.addFlight(node.address, line.peer, "probe", { began, at: half, about: line.peer });
    state.addFlight(line.peer, node.address, isProbe ? "reply" : "pull", { began: half, about: line.peer });
    if (node.beliefs.get(line.peer)?.status === "suspect") state.setBelief(node, line.peer, { status: "ok" });
  },
  pull_failed: (state, node, line) => state.addFlight(node.address, line.peer, "lost"),
  suspicion_heard: (state, node, line) => state.addFlight(line.source, node.address, "suspicion"),
  hint_heard(state, node, { source, member, state: digit, timestamp }) {
    state.addFlight(source, node.address, flightKind(state, "hint", member, digit, timestamp), { about: member });
  },
  hint_disproved: (state, node, line) => showLie(state, node, line.source),
  strike_given: (state, node, line) => showLie(state, node, line.peer),
  peer_distrusted: (state, node, line) => showLie(state, node, line.peer),
};

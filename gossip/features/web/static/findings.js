// A replay's substitute for the Hosts page: the condition of each host, as far as one node's log shows it.
//
// A live page never uses these conditions, because the node sends its own. The order of precedence is that of
// `describe_condition` in gossip/common/presentation/member_text.py.

// The log does not show when a strike or a contradiction expires. This is the default of both
// `blacklist.strike_decay_s` and `attention.distrust_s`.
const PENALTY_S = 600;

/** Return the health that a "member_ill" line reports: "drained", "starting", "unhealthy" or "ok". */
export function healthOf({ drained, failing, more_failing: more, starting, affects }) {
  if (typeof drained === "string") return "drained";
  const checks = Object.keys(failing ?? {});
  if (more > 0 || checks.some((name) => affects?.[name]?.length !== 0)) return "unhealthy";
  if (Object.keys(starting ?? {}).length > 0) return "starting";
  return checks.length > 0 ? "ok" : "unhealthy"; // only advisory checks fail, or the line has no details
}

function distrust(host, { for_s: seconds }, now) {
  host.distrustedUntil = Math.max(host.distrustedUntil ?? 0, now + (seconds ?? PENALTY_S));
}

/** For each event, the change to the findings about the line's member or peer. */
const HANDLERS = {
  member_added: (host) => (host.health = "ok"),
  member_ill: (host, line) => (host.health = healthOf(line)),
  member_well: (host) => (host.health = "ok"),
  member_unsteady: (host) => (host.isFlapping = true),
  member_steady: (host) => (host.isFlapping = false),
  member_unreachable: (host) => (host.isUnreachable = true),
  member_answered: (host) => (host.isUnreachable = false),
  member_missing: (host) => (host.isMissing = true),
  member_forgiven: (host) => Object.assign(host, { isUnreachable: false, isMissing: false }),
  member_blacklisted(host, { reason }) {
    host.isMissing = false;
    if (reason === "misbehaving") host.distrustedUntil = 0; // a ban replaces all earlier offences
  },
  strike_given: distrust,
  peer_distrusted: distrust,
  own_entry_refuted: distrust,
};

/** What one node has logged about each host, itself included, apart from the host's membership. */
export class Findings {
  #hosts = new Map(); // address → {health, isFlapping, isUnreachable, isMissing, distrustedUntil}, each optional

  /** Apply a line of this node, logged at `now`. Return whether the line is a finding. */
  handleLine(line, now) {
    const handle = HANDLERS[line.event];
    if (!handle) return false;
    const address = line.member ?? line.peer;
    if (!this.#hosts.has(address)) this.#hosts.set(address, {});
    handle(this.#hosts.get(address), line, now);
    return true;
  }

  forget(address) {
    this.#hosts.delete(address);
  }

  /** Forget what ends with the process. Its snapshot keeps the hosts' health, which the next process does not log again. */
  restart() {
    for (const [address, { health }] of this.#hosts) this.#hosts.set(address, { health });
  }

  /** Forget a health problem that a host's former process reported. Flapping and distrust outlast a restart. */
  forgetHealth(address) {
    const host = this.#hosts.get(address);
    if (host && host.health !== "ok") delete host.health;
  }

  /** Return a host's condition, given the status of its membership. `subject` is the host's Node. */
  conditionOf(subject, status, now) {
    const { address } = subject;
    const host = this.#hosts.get(address) ?? {};
    // A peer logs only changes, so it logs nothing if a host is still drained after a restart. The host itself does.
    const health = host.health ?? subject.findings.#hosts.get(address)?.health ?? "ok";
    const isMember = status === "ok" || status === "suspect";
    if (health === "drained" && (isMember || status === "dead")) return "drained";
    if (!isMember) return status === "dead" && host.isMissing ? "missing" : status;
    if (health === "unhealthy") return "unhealthy";
    if (host.isFlapping) return "flapping";
    if (health === "starting") return "starting";
    if (host.distrustedUntil > now) return "distrusted";
    return host.isUnreachable ? "unreachable" : status;
  }
}

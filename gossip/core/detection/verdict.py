"""The timeline of a verdict: how long it takes from a suspicion to a death, and what can lengthen each step.

    suspicion       first probe       relays asked                         last try       verdict
        |---- wait ----|---- timeout ----|--------------- silence -------------|-------------|

1. *Wait.* An idle node probes at once, or after a short jitter if a peer's accusation is the only cause. On
   an overloaded node, a due probe waits for the congestion window, until `compute_probe_deadline`.
2. *Timeout.* The first probe takes 0.15 s on a LAN, and longer with distance or local lag (`timeouts.py`).
3. *Silence.* Probes repeat, at least 0.5 s apart unless the verdict is due, and wait for the window only if
   the host accepts connections. `VerdictTerms` gives the length of this step: 5 s, or 2 s of refusals, plus
   extensions. The terms are computed afresh at every failure, so the verdict moves with this node's lag.
4. *Last try.* If the host answers nothing, the deciding probe must be new (`compute_last_try_time`).
5. *Verdict.* No timer declares a death. The first probe that fails at or after `compute_verdict_time` does,
   provided that one has failed before.

A reply or a proof of life ends the timeline. Three things send it back to an earlier step:

- This node stalls for a second (`local_lag.Stall`): back to step 1. After a usual stall, that applies only to
  a host that accepts connections.
- The member sheds a probe (`congestion.py`): back to step 1 after a back-off, at most five times in a row.
- The member has restarted, or its host accepts connections again: the silence starts afresh, once for each.

The functions here are pure; `failure_detector.py` keeps the state. Durations are those of the default
settings. A legacy peer has its own rule (`legacy.py`).
"""

from math import inf
from typing import NamedTuple

from gossip.core.detection.local_lag import MAX_ALLOWANCE_S, LocalLag
from gossip.core.peers import Member, Suspicion
from gossip.core.settings import SuspicionSettings

_RECHECK_WAIT_FACTOR = 4  # a recheck may wait for the window this many times as long as other probes
_WEAK_LINK_PERIODS, _WEAK_LINK_MEMORY_S = 2, 100.0  # a period is `suspicion.silent_s`
_NODES_PER_GRACE_PERIOD, _MAX_GRACE_PERIODS = 20, 5


class VerdictTerms(NamedTuple):
    """The terms of the verdict's time, for a member whose probes fail. Times are monotonic seconds.

    term           default              reason
    -------------  -------------------  ----------------------------------------------------------------------
    silent_since                        The first probe may have failed on a broken link, so silence counts
                                        from when the relays were asked. If the host accepts connections
                                        again, it counts from then, once: after an outage or a restart, all
                                        nodes probe the member at the same moment.
    silent_s       5 s                  A process may pause.
    local_lag_s    0, or up to 25 s     This node's own host is overloaded, so every reply is read late.
    grace_s        0, or 5 to 25 s      The member seems busy, and may have to answer every node. It applies
                                        only while its host accepts connections, which a lost host does not.
    weak_link_s    0, or 10 s           This node recently could not connect to the live member, and a lossy
                                        link drops acks too.
    refused_since                       A refusal shows that the process has stopped. Infinite without one,
                                        or if a proof of life has shown that a firewall refuses.
    refused_s      2 s                  A quick restart is not a death.
    network_s      0, or up to 7 s      The member or the relays are far away, or replies are slow.
    """

    silent_since: float
    silent_s: float
    local_lag_s: float
    grace_s: float
    weak_link_s: float
    refused_since: float
    refused_s: float
    network_s: float


def compute_probe_deadline(suspicion: Suspicion, lag: LocalLag) -> float:
    """Return until when a due probe may wait for the congestion window.

    The deadline depends on this node's own lag alone, so no number of other suspects can postpone it.
    If the last probe did not connect, this one will probably cost no handshake, so it does not wait.
    """
    if not suspicion.has_connected:
        return suspicion.next_probe_at
    factor = _RECHECK_WAIT_FACTOR if suspicion.is_settled else 1
    return suspicion.next_probe_at + factor * lag.probe_wait_s


def list_terms(
    member: Member,
    settings: SuspicionSettings,
    lag: LocalLag,
    now: float,
    *,
    network_s: float,
    is_swamped: bool,
) -> VerdictTerms:
    """Return the present terms of the verdict on a member whose probe has failed.

    A node that `is_swamped`, or overloaded while it joins, assumes the longest delays. While a cluster forms,
    most relays do not list the member yet. A newcomer may have no relay at all, and know only its seed, which
    is the busiest node. With the allowance for a cluster of two, it would declare that seed dead.
    """
    suspicion = member.suspicion
    is_firewalled = suspicion.recheck is not None and suspicion.recheck.is_link_broken
    has_stopped = not suspicion.has_connected and not is_firewalled
    is_weak_link = now < member.weak_link_at + _WEAK_LINK_MEMORY_S
    silent_since = suspicion.relays_asked_at
    if suspicion.has_connected:
        silent_since = max(silent_since, suspicion.reconnected_at)
    local_lag_s = lag.allowance_s
    grace_s = compute_grace_s(member, settings, lag)
    if suspicion.has_connected and is_swamped:
        local_lag_s = MAX_ALLOWANCE_S
        grace_s = _MAX_GRACE_PERIODS * settings.silent_s
    return VerdictTerms(
        silent_since=silent_since,
        silent_s=settings.silent_s,
        local_lag_s=local_lag_s,
        grace_s=grace_s,
        weak_link_s=_WEAK_LINK_PERIODS * settings.silent_s if is_weak_link else 0.0,
        refused_since=suspicion.closed_since if has_stopped else inf,
        refused_s=settings.refused_s,
        network_s=network_s,
    )


def compute_grace_s(member: Member, settings: SuspicionSettings, lag: LocalLag) -> float:
    """Return a suspect's grace period: 0 unless it seems busy and its host accepts connections.

    It may have to serve a handshake to every node, so the period grows with the cluster's size. In a mass
    start, this node does not know that size yet, but its own lag shows the load.
    """
    if member.busy_until <= member.suspicion.since or not member.suspicion.has_connected:
        return 0.0
    periods = max(1.0, lag.cluster_size / _NODES_PER_GRACE_PERIOD)
    return min(_MAX_GRACE_PERIODS * settings.silent_s, periods * settings.silent_s + 2 * lag.allowance_s)


def compute_last_try_time(suspicion: Suspicion, verdict_at: float, probe_s: float) -> float:
    """Return the earliest start of a probe of `probe_s` that can decide the verdict, or -inf if any can.

    TCP repeats an unanswered SYN after a second or more. A probe that began during an outage of 4 s may
    therefore fail after 5 s without having tried the repaired network. So if the member's host does not
    answer at all, a new connection must fail just before the verdict.
    """
    if suspicion.has_connected or suspicion.closed_since < inf:
        return -inf
    return verdict_at - probe_s


def compute_verdict_time(terms: VerdictTerms) -> float:
    """Return when the member is dead, unless a reply or a proof of life arrives first."""
    timeout_s = terms.silent_s + terms.local_lag_s + terms.grace_s + terms.weak_link_s
    return min(terms.silent_since + timeout_s, terms.refused_since + terms.refused_s) + terms.network_s


def compute_allowance_used_s(terms: VerdictTerms) -> float:
    """Return by how much the allowance for local lag postpones the verdict. Refusals do not wait for it."""
    if terms.silent_since == inf:  # a legacy peer
        return 0.0
    return compute_verdict_time(terms) - compute_verdict_time(terms._replace(local_lag_s=0.0))

"""Liveness and readiness of the gossipd process itself. The host's health checks are in `features/checks/`.

Each `why_...` method returns a one-line reason, or None if there is no problem:

    why_unhealthy          liveness, for /healthz and the systemd watchdog
    why_not_ready          readiness, for /readyz: the first critical problem of `find_readiness_problems`
    why_not_discoverable   whether the member list is complete, for all of service discovery
    why_incomplete         whether the node has joined, for commands that act on all members
"""

from collections.abc import Callable, Iterator

from msgspec.structs import replace

from gossip.common.presentation.phrases import format_clock_skew
from gossip.core.bounded_dict import put_bounded
from gossip.core.dissemination.completeness import FIRST_PEER_S, Awaited
from gossip.core.events import Event, JoinFailed, JoinRecovered, PullFailed, PullFinished, StreamOpened
from gossip.core.settings import LiveSettings
from gossip.core.text import format_count
from gossip.core.views.models import filter_former_members
from gossip.core.wire.address import Address, is_loopback
from gossip.server.api import JoinState, Problem, RunningNode
from gossip.server.net.server import parse_listen_address
from gossip.server.net.tls.errors import TlsReason
from gossip.server.problems import own_problems, remedies

TICK_S = 1.0
_STALL_S_MIN = 10.0
_STALL_ROUNDS = 3
_REFUSALS_MAX = 16
_STOPPING = "the node is stopping"
_TLS_REASONS = frozenset(TlsReason)


class Readiness:
    """Tracks one node's liveness and readiness. Call `tick` about every `TICK_S`, and pass it every event.

    Time is counted in ticks rather than by a clock, so that a host does not look stalled after a suspend.
    """

    def __init__(self, node: RunningNode, settings: LiveSettings) -> None:
        self._node = node
        self._settings = settings
        self._has_joined = False  # a member has replied
        self._tls_failures: dict[Address, PullFailed] = {}  # of each peer's latest request, newest last
        self._failed_seeds: dict[str, JoinFailed] = {}  # by their entry in `node.join`
        self._has_remote_peer = False  # a member on another host has replied
        self._refusal: Problem | None = None  # of the latest stream that this node dialled
        self.refused_by: dict[Address, str] = {}  # as in `NodeApi`
        self.count_unchecked: Callable[[], int] = lambda: 0  # or `FallbackChecker.count_awaited`
        self._round = -1
        self._stalled_s = 0.0

    @property
    def _seeds(self) -> list[str]:
        """The entries of `node.join` other than this node's address; a first node may list only itself."""
        own = str(self._node.address)
        return [name for name in self._settings.current.node.join if name != own]

    @property
    def _has_other_seeds(self) -> bool:
        """Whether `node.join` leads to another node. A first node may list its own host name."""
        return bool(self._seeds) and not self._node.status().is_bootstrap

    def handle_event(self, event: Event) -> None:
        """Record the first successful pull and the latest join and TLS errors. Never blocks."""
        match event:
            case PullFailed(peer=peer, reason=reason):
                self._tls_failures.pop(peer, None)
                if reason in _TLS_REASONS:
                    put_bounded(self._tls_failures, peer, event, _REFUSALS_MAX)
            case StreamOpened(peer, dialled=True):
                self._refusal = None
                self.refused_by.pop(peer, None)
            case PullFinished(peer=peer, against=None):
                self._tls_failures.clear()
                self._has_remote_peer = self._has_remote_peer or not peer.is_loopback
                self._has_joined = True
            case PullFinished(peer=peer):
                self._tls_failures.pop(peer, None)
            case JoinFailed(name):
                self._failed_seeds[name] = event
            case JoinRecovered(name):
                self._failed_seeds.pop(name, None)

    @property
    def _tls_failure(self) -> PullFailed | None:
        return next(reversed(self._tls_failures.values()), None)

    @property
    def _tls_error(self) -> str:
        failure = self._tls_failure
        return "" if failure is None else failure.detail or failure.reason

    def _list_seed_failures(self) -> list[JoinFailed]:
        """Return each failing seed's latest failure. The events alone would miss a reason that returns."""
        latest = {**self._failed_seeds, **self._node.status().seed_failures}
        return [latest[name] for name in self._seeds if name in latest]

    def record_refusal(self, peer: Address, reason: str) -> None:
        """Record why `peer` refused a stream. The reason is unverified, so it only explains a problem."""
        if remedies.find_refusal_remedy(reason):
            put_bounded(self.refused_by, peer, reason, _REFUSALS_MAX)
            self._refusal = own_problems.describe_refusal_by_peer(self._node.address, peer, reason)

    def tick(self, elapsed_s: float = TICK_S) -> None:
        """Add `elapsed_s` to the stall time, or reset that time if a new gossip round has begun."""
        current = self._node.status().round
        self._stalled_s = 0.0 if current != self._round else self._stalled_s + elapsed_s
        self._round = current

    def why_unhealthy(self) -> str | None:
        """Return why the node is unhealthy (a greenlet crashed, or gossip rounds have stalled), or None."""
        if self._node.exit_status:
            return "an internal task crashed; look for greenlet_crashed or hub_error in the log"
        interval_s = self._settings.current.gossip.interval_s
        stall_limit_s = max(_STALL_S_MIN, _STALL_ROUNDS * interval_s)
        if self._stalled_s > stall_limit_s and not self._node.stopping.is_set():
            return f"no gossip round for {self._stalled_s:g} s; expected one every {interval_s:g} s"
        return None

    def why_not_ready(self) -> str | None:
        """Return why the node is not ready, or None if it is."""
        critical = (each for each in self.find_readiness_problems() if each.severity == "critical")
        return next((each.readyz for each in critical), None)

    def find_readiness_problems(self) -> Iterator[Problem]:
        """Yield the critical problems, the likeliest cause first, and a warning for other failing seeds.

        A node with seeds is ready once it knows a member and one has replied, or if the seeds lead only to
        itself. No node is ready while it is stopping, while peers reject its clock or certificate, or while
        no peer connects to it.
        """
        own = self._node.address
        if self._node.stopping.is_set():
            yield replace(own_problems.describe_stopping(own), readyz=_STOPPING)
            return
        status = self._node.status()
        if (ahead_s := status.clock_ahead_s) is not None:
            yield replace(own_problems.describe_skewed_clock(own, ahead_s), readyz=format_clock_skew(ahead_s))
        if refused := self._node.certificate_problem():
            yield replace(own_problems.describe_invalid_certificate(own, refused), readyz=refused)
        failed_seeds = [
            own_problems.describe_failed_seed(each.name, each.reason, each.detail)
            for each in self._list_seed_failures()
        ]
        if ahead_s is not None or refused:  # peers reject this node, which explains the symptoms below
            yield from (each for each in failed_seeds if each.reason in remedies.NETWORK_REASONS)
            return
        is_alone = status.is_bootstrap and status.members < 2
        if not is_alone and (why := self._why_not_joined()):
            causes = failed_seeds or [
                own_problems.describe_no_peers(own, self._tls_failure, had_peers=self._has_joined)
            ]
            yield from (replace(each, severity="critical", readyz=why) for each in causes)
        else:
            yield from failed_seeds
        if not status.is_reachable:
            problem = self._explain_no_inbound()
            advice = (
                f": {problem.detail}" if problem.reason or self._tls_error else "; run `doctor` to diagnose"
            )
            yield replace(problem, readyz=f"no member connects to this node{advice}")

    def _explain_no_inbound(self) -> Problem:
        """Describe why no peer connects. The firewall is suspected only if no cause is known."""
        own = self._node.address
        listen_ip, _ = parse_listen_address(self._settings.current.node.listen)
        # A node that advertises another IP may be behind a local proxy, so a peer's refusal counts for more.
        if self._has_remote_peer and is_loopback(listen_ip) and (own.is_loopback or self._refusal is None):
            return own_problems.describe_loopback_listener(own)
        return self._refusal or own_problems.describe_no_inbound(own, self._tls_error)

    def _why_not_joined(self) -> str | None:
        """Return why the node has not joined through its seeds, or is stopping; otherwise None."""
        if self._node.stopping.is_set():
            return _STOPPING
        if self._seeds and self._node.status().members < 2:
            names = format_count(len(self._seeds), "name", "names")
            why = f"the node knows no other member yet; node.join has {names}"
            error = self._tls_error
            if failures := self._list_seed_failures():
                # A seed that replies and refuses says more than one that is down.
                seed = min(failures, key=lambda each: each.reason in remedies.NETWORK_REASONS)
                error = f"{seed.name}: {seed.detail or seed.reason}"
        elif self._seeds and not self._has_joined:
            why = "no member from the snapshot has responded yet"
            error = self._tls_error
        else:
            return None
        return f"{why}: {error}" if error else why

    def why_not_discoverable(self) -> str | None:
        """Return why discovery is waiting, or None."""
        return self._why_awaiting_members() or self._why_awaiting_checks()

    def _why_awaiting_checks(self) -> str | None:
        if unchecked := self.count_unchecked():
            hosts = format_count(unchecked, "host", "hosts")
            return f"the node is still running its first fallback checks of {hosts}"
        return None

    def _why_awaiting_members(self) -> str | None:
        """Return why the member list is incomplete (`core/dissemination/completeness.py`), or None."""
        if self._node.stopping.is_set():
            return _STOPPING
        if (awaited := self._node.find_awaited()) is None:
            return None
        if restored := self._node.status().restored:
            return (
                f"the node is still probing {format_count(restored, 'member', 'members')} from its snapshot"
            )
        if awaited is Awaited.MEMBERS:
            return "the node is still probing newly discovered members"
        if awaited is Awaited.VOUCHER:
            return "the node has met only members that are waiting for their own lists"
        alone = f"the node knows no other member yet; waiting up to {FIRST_PEER_S:g} s for one to connect"
        return (self._has_other_seeds and self._why_not_joined()) or alone

    def find_join_state(self) -> JoinState:
        """Return whether the node's program may take work, and if not, whether that is still being decided.

        The node must be in its cluster, and have probed the members that its peers list: one of them may be
        the leader. It need not wait for a silent seed that no peer lists. Behind a firewall it would see
        only itself at work and take everything, so it also waits until another host has admitted it.
        """
        status = self._node.status()
        if not status.is_in_cluster:
            # A seed that has just started is about to end its own first attempt.
            awaits_peers = self._node.find_awaited() in (Awaited.MEMBERS, Awaited.VOUCHER)
            if awaits_peers or not status.has_tried_contacts:
                return JoinState.TRYING
            return JoinState.FAILED
        if status.awaits_only_seeds or self.why_incomplete() is None:
            return JoinState.UNREACHED if status.is_unreached else JoinState.JOINED
        return JoinState.TRYING

    def why_incomplete(self) -> str | None:
        """Return why the node has not finished joining, or None.

        This differs from `why_not_discoverable` only while a cluster may still have to find the node. A
        node that has met its waiting peers has joined, and one without seeds has nothing to join. A lone node
        with seeds must not pass for the cluster, unless it remembers being a member.
        """
        if self._node.find_awaited() is Awaited.VOUCHER and not self._node.stopping.is_set():
            return self._why_awaiting_checks()
        status = self._node.status()
        waiting = self.why_not_discoverable()
        if self._has_joined or status.members > 1 or self._node.stopping.is_set():
            return waiting
        if not self._has_other_seeds:
            return self._why_awaiting_checks()
        return waiting if filter_former_members(self._node.blacklist()) else self._why_not_joined()

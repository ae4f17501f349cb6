"""Which of a node's problems deserve an alert, and how long each must last to rule out ordinary work."""

from collections.abc import Iterator, Mapping, Sequence
from math import inf
from typing import TYPE_CHECKING, Final, NamedTuple, Protocol

from gossip.common.presentation.outage_text import abbreviate_names
from gossip.core.host import HostId
from gossip.core.snapshot import CheckState
from gossip.core.views.fallback import read_declared_checks
from gossip.core.views.models import MemberView
from gossip.core.views.selection import Service
from gossip.core.wire.address import Address
from gossip.core.wire.health_tags import FailingCheck
from gossip.core.wire.problem_names import AnnouncedKind, name_problem
from gossip.server.api import Problem, RunningNode

if TYPE_CHECKING:
    from gossip.common.presentation.service_report import ServiceReport
    from gossip.server.directory import Directory
    from gossip.server.feature_set import AlertingFeature
    from gossip.server.net.tls.policy import TlsPolicy

_AFTER_S: Final[Mapping[AnnouncedKind, float]] = {
    "service_unhealthy": 20.0,  # longer than a restart of gossipd on the only host
    "service_fallback": 60.0,  # a host that reboots has stopped its application by then
    "fallback_broken": 20.0,
    "receiver": 0.0,  # a repeated attempt has failed, so the other senders have had their turn
    "unsaved": 60.0,
    "internal_error": 60.0,
    "certificate_expiring": 0.0,
    "log_sink": 600.0,  # events wait in the spool while a collector is upgraded
    "log_loss": 600.0,
    "reload_refused": 600.0,  # whoever ran the reload has seen the error
}
_BOOT_S: Final = 180.0  # for a service whose hosts may still be starting
_REHEARSAL_S: Final = 10.0
_UNREPAIRED: Final = "unrepaired"


class TroubledNode(RunningNode, Protocol):
    """What the finder and the announcer need of the daemon."""

    @property
    def tls(self) -> TlsPolicy | None: ...
    @property
    def notifier(self) -> AlertingFeature | None: ...
    @property
    def has_never_saved(self) -> bool: ...
    @property
    def check_state(self) -> CheckState: ...
    def set_check_state(self, state: CheckState) -> None: ...
    def announce_problems(self, problems: tuple[FailingCheck, ...]) -> None: ...


class Trouble(NamedTuple):
    """Something that is wrong now. Its problem is announced once it has lasted for `after_s`.

    If that is inf, the trouble only keeps an announced problem from being withdrawn.

    Attributes:
        name: The problem's name, from `name_problem`.
        why: The reason, which all members and receivers get.
        part: What has a delay of its own, such as each of several hosts that reboot in turn.
        linger_s: How long the trouble still counts after it was last found.
        host: A host that has left. Once the trouble is announced, only that host's return ends the problem.
    """

    name: str
    why: str
    after_s: float
    part: str = ""
    linger_s: float = 0.0
    host: Address | None = None


class TroubleFinder:
    """Finds the troubles of one node. Its work follows the changes, not the size of the cluster."""

    def __init__(self, node: TroubledNode) -> None:
        self._node = node
        self._has_served: set[str] = set()  # the services that have had a healthy instance
        self._directory: Directory | None = None  # only a node with services builds one
        self._services_revision: object = None
        self._of_services: list[Trouble] = []
        saved = node.check_state
        announced = {each.name for each in saved.problems}
        self._awaited = {(name, host) for name, host in saved.awaited or () if name in announced}

    @property
    def awaited(self) -> frozenset[tuple[str, Address]]:
        """The hosts that keep a problem open, for `CheckState.awaited`."""
        return frozenset(self._awaited)

    def record_announced(self, trouble: Trouble) -> None:
        """Note that a trouble has lasted for its delay."""
        if trouble.host is not None:
            self._awaited.add((trouble.name, trouble.host))

    def _list_service_hosts(self, service: str) -> set[HostId]:
        """Return the current and former members that a service selects."""
        current, former = self._read_service_hosts(service)
        return {view.host_id for view in (*current, *former)}

    def _read_service_hosts(self, service: str) -> tuple[Sequence[MemberView], Sequence[MemberView]]:
        """Return the hosts that have an instance of a service, and the former members that had one."""
        from gossip.server.directory import Index  # most nodes have no service

        directory = self._node.directory
        return directory.list_hosts((Index.SERVICE, service)), directory.list_hosts((Index.FORMER, service))

    def may_find_troubles(self, problems: Sequence[Problem]) -> bool:
        """Return whether the node's own `problems`, or a change of a host, call for a search."""
        if any(each.kind in _AFTER_S for each in problems):
            return True
        if self._directory is None:
            return bool(self._node.config.current.services)
        return self._services_revision != (self._directory.revision, self._directory.policy)

    def find_troubles(self) -> list[Trouble]:
        """Return the current troubles. May yield to other greenlets."""
        return [
            *self._find_in_services(),
            *self._find_awaited_hosts(),
            *self._find_further_hosts(),
            *self._find_in_own_problems(),
            *self._find_in_receivers(),
            *self._find_expiry(),
        ]

    def list_disproved(self) -> list[str]:
        """Return the problems from before a restart that have certainly ended, if they were announced."""
        return [name_problem("service_unhealthy", service) for service in self._has_served]

    def _find_in_own_problems(self) -> Iterator[Trouble]:
        for problem in self._node.own_problems():
            name = name_problem(problem.kind, problem.subject)
            match problem.kind:
                case "unsaved" if self._node.has_never_saved:
                    # The snapshot could not say that this was announced before the restart, and a minute
                    # without the announcement would cause a recovery alert.
                    yield Trouble(name, problem.detail, 0.0)
                case "fallback_broken" | "unsaved" | "internal_error" | "log_sink" as kind:
                    yield Trouble(name, problem.detail, _AFTER_S[kind])
                case "log_loss":  # `status` forgets a loss after a minute, but the events stay lost
                    yield Trouble(name, problem.detail, _AFTER_S["log_loss"], linger_s=_AFTER_S["log_loss"])
                case "reload_refused":  # the error may quote the settings file
                    yield Trouble(name, "", _AFTER_S["reload_refused"])

    def _find_in_receivers(self) -> list[Trouble]:
        """Ask the notifier, because `status` still shows a failed delivery after a peer has stepped in."""
        unserved = self._node.notifier.unserved_receivers() if self._node.notifier else {}
        return [Trouble(name, why, _AFTER_S["receiver"]) for name, why in unserved.items()]

    def _find_expiry(self) -> Iterator[Trouble]:
        if (tls := self._node.tls) is None:
            return
        for cert, is_ca in tls.list_late_certificates():
            name = name_problem("certificate_expiring")
            why = f"valid until {cert.not_after:%Y-%m-%d %H:%M} UTC"
            if is_ca:
                name = name_problem("certificate_expiring", cert.subject)
                why = f"the CA is {why}"
            yield Trouble(name, why, _AFTER_S["certificate_expiring"])

    def _find_awaited_hosts(self) -> Iterator[Trouble]:
        """Keep `service_fallback` announced while a host that it was announced for has not returned.

        Once that host's application fails too, the check lists nothing, but that is no recovery.
        """
        checked = self._name_fallback_problems()
        names = {name for name, _ in self._awaited} & checked.keys()
        selected = {name: self._list_service_hosts(checked[name]) for name in names}
        self._awaited = {
            (name, host)
            for name, host in self._awaited
            if host in selected.get(name, ()) and (row := self._node.explain(host).row) and row.expected_back
        }
        for name, host in self._awaited:
            yield Trouble(name, "", inf, _UNREPAIRED)
            if row := self._node.explain(host).row:
                yield Trouble(_name_further_host(checked[name], row), "", inf, _UNREPAIRED)

    def _find_further_hosts(self) -> Iterator[Trouble]:
        """Give a host a problem of its own if only failed hosts keep `service_fallback` open.

        Suppose that web-1 ran without gossipd and then failed. When gossipd stops on web-2, the problem is
        still announced, and senders compare only names.
        """
        checked = self._name_fallback_problems()
        listed = [(each, each.host) for each in self._of_services if each.host is not None]
        covered = {each.name for each, host in listed if (each.name, host) in self._awaited}
        uncovered = {name for name, _ in self._awaited} - covered
        announced = {each.name for each in self._node.check_state.problems}
        for trouble, host in listed:
            if trouble.name in checked and (row := self._node.explain(host).row):
                name = _name_further_host(checked[trouble.name], row)
                if name in announced or trouble.name in uncovered:
                    yield Trouble(name, trouble.why, trouble.after_s)

    def _name_fallback_problems(self) -> dict[str, str]:
        """Return the services that have a fallback check, by the name of their problem `service_fallback`."""
        declared = read_declared_checks(self._node.config.current)
        return {name_problem("service_fallback", service): service for service in declared}

    def _find_in_services(self) -> list[Trouble]:
        if self._directory is None and not self._node.config.current.services:
            return []
        directory = self._directory = self._node.directory
        revision = directory.revision, directory.policy
        if revision != self._services_revision:
            self._services_revision = revision
            self._of_services = [
                trouble
                for service in directory.policy.services
                for trouble in self._judge_service(service, directory.report_service(service))
            ]
        return self._of_services

    def _judge_service(self, service: Service, report: ServiceReport) -> Iterator[Trouble]:
        if report.healthy:
            self._has_served.add(service.name)
        else:
            # Neither a drain nor the loss of the last instance is a repair. The rehearsal of the fallback
            # check needs a moment once an instance is back.
            for kind in ("service_unhealthy", "service_fallback"):
                yield Trouble(name_problem(kind, service.name), "", inf, _UNREPAIRED)
            yield Trouble(name_problem("fallback_broken", service.name), "", inf, _UNREPAIRED, _REHEARSAL_S)
            if not self._is_drained(service):
                yield from self._judge_empty_service(report)
        # The death of a node has had its alert.
        left = {
            each.member: each.name for each in report.instances if each.is_fallback and each.health == "left"
        }
        why = f"gossipd has stopped on {abbreviate_names([*left.values()])}"
        for member in left:
            yield Trouble(
                name_problem("service_fallback", service.name),
                why,
                _AFTER_S["service_fallback"],
                member,
                host=Address.parse(member),
            )

    def _judge_empty_service(self, report: ServiceReport) -> Iterator[Trouble]:
        """Yield the troubles of a service without a healthy instance, whatever discovery still lists.

        The short delay does not run while an instance is starting, as after a deploy, nor before the service
        has had a healthy instance, as when a whole site boots. The long delay always runs, because a host in
        a crash loop is starting again and again. No start explains why two hosts compete.
        """
        name = name_problem("service_unhealthy", report.name)
        is_starting = any(each.health == "starting" for each in report.instances)
        if report.rivals or (report.name in self._has_served and not is_starting):
            yield Trouble(name, report.summary, _AFTER_S["service_unhealthy"])
        yield Trouble(name, report.summary, _BOOT_S, part="boot")

    def _is_drained(self, service: Service) -> bool:
        """Return whether all hosts of a service are drained, running or not, except those gone for good."""
        current, former = self._read_service_hosts(service.name)
        if not any(view.drained is not None for view in (*current, *former)):
            return False
        if any(view.drained is None and not view.is_banned for view in current):
            return False
        return {view.host_id for view in former}.isdisjoint(view.host_id for view in self._node.absent())


def _name_further_host(service: str, host: MemberView) -> str:
    return name_problem("service_fallback", f"{service} on {host.name or host.address}")

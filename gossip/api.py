"""A running node, as commands and what serves it to others see it; `Daemon` in `gossip/agent/` is one."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Protocol

from msgspec import Struct

from gossip.core.events import Event, PullFailed, PullFinished
from gossip.core.settings import SettingDifference, Settings
from gossip.core.views.inspection import TableInspection
from gossip.core.views.models import ConvergenceView, MemberReport, MemberView, NodeStatus
from gossip.core.wire.address import Address
from gossip.core.wire.entry import Entry

if TYPE_CHECKING:
    from gevent.event import Event as Flag

    from gossip.core.views.history import History
    from gossip.core.views.models import NodeStats


class ConfigApi(Protocol):
    @property
    def current(self) -> Settings: ...
    def change(self, text: str) -> ConfigChange: ...  # `section.key=value`; the rules of the file apply
    def reload(self) -> ConfigChange: ...  # reads them as at the start, and so undoes each `change`


class NodeApi(Protocol):
    """A running node, as commands see it."""

    @property
    def config(self) -> ConfigApi: ...
    @property
    def failing_sinks(self) -> Mapping[str, str]: ...  # collectors that take no events now, and why
    @property
    def save_error(self) -> str: ...  # why `node.data_dir` takes nothing now, or ""
    @property
    def secrets(self) -> Sequence[str]: ...  # the names of those that it accepts, its own first
    @property
    def history(self) -> History: ...  # what happened to the members within a day

    # What it knows.
    def status(self) -> NodeStatus: ...
    def members(self) -> Sequence[MemberView]: ...  # the node itself first, then by address
    def blacklist(self) -> Sequence[MemberView]: ...  # those that are gone, and those blocked, by address
    def convergence(self) -> ConvergenceView | None: ...  # None before the first change of a state
    def explain(self, address: Address) -> MemberReport: ...
    def plaintext_members(self) -> Sequence[Address] | None: ...  # who lives without TLS; None if it has none
    def certificate_problem(self) -> str | None: ...  # why others refuse its certificate now
    def strategies(self) -> Mapping[str, str]: ...  # what each attack does, the configured one first

    # What it says about itself.
    def set_state(self, state: int) -> Entry: ...
    def set_tags(self, changes: Mapping[str, str]) -> Mapping[str, str]: ...  # all tags; "" removes one
    def set_adversary(self, strategy: str | None) -> str | None: ...  # what must change before it may lie
    def drain(self, why: str | None) -> None: ...  # None ends that
    def save(self) -> str: ...  # what has changed; returns why it can't, or ""
    def run_health_checks(
        self,
    ) -> Mapping[str, str | None]: ...  # makes them now; None for those that succeed

    # What it does with others.
    def resolve(self, name: str) -> Address | None: ...  # of a `host:port`, if a name server knows it
    def join(self, address: Address) -> JoinReport: ...  # waits until the pull's time-out at most
    def read_table(
        self, address: Address
    ) -> TableReadResult: ...  # reads any table, and believes nothing in it
    def block(self, address: Address) -> bool: ...  # False if it was blocked already
    def unblock(self, address: Address) -> bool: ...  # False if it wasn't on the blacklist
    def watch(self, watcher: Callable[[Event], None]) -> Callable[[], None]: ...  # call the result to end it
    def stop(self) -> None: ...  # only begins to stop

    def send_event(self, name: str, text: str, tags: Mapping[str, str]) -> None:
        """Send an event to all members with these tags; raise ValueError, with a line for the user."""

    def ask(
        self,
        name: str,
        text: str,
        tags: Mapping[str, str],
        timeout_s: float,
        tell: Callable[[QueryResponse], None],
        only: Address | None = None,
    ) -> None:
        """Ask all members with these tags, or `only` one of them.

        `tell` of each as soon as it has answered, or can't or won't. Raise ValueError, with a line for the
        user, if the question can't be asked.
        """


class RunningNode(NodeApi, Protocol):
    """What else those see that run in the node's own process: HTTP, DNS, the page, the service manager."""

    stopping: Flag
    exit_status: int

    @property
    def address(self) -> Address: ...
    @property
    def is_up(self) -> bool: ...  # whether it answers callers
    def stats(self) -> NodeStats: ...  # those for monitoring that `status` doesn't have
    def dead(self) -> Sequence[MemberView]: ...  # whom it found dead last, a bounded number
    def tell(self, event: Event) -> None: ...  # logs it, and shows it to all watchers
    def send_to_notifiers(self, name: str, text: str) -> None: ...  # at all nodes with `notify.urls`


# What a node returns to the commands of the shell that change or fetch something.


class JoinReport(Struct, frozen=True):
    """The result of pulling from an address that the user named, as `join --json` shows it."""

    address: str
    failure: str | None = None  # None if the node answered
    state: int | None = None  # None if it isn't a member
    entries: int = 0  # in its table
    is_blacklisted: bool = False
    against: str | None = None  # why it isn't a member although it answered, as in PullFinished
    detail: str | None = None


class ConfigChange(Struct, frozen=True):
    """The result of changing settings."""

    changed: tuple[SettingDifference, ...] = ()
    needs_restart: tuple[SettingDifference, ...] = ()  # for a restart
    problem: str = ""  # why nothing changed
    is_misuse: bool = False  # the request itself was wrong, and would be on any node


class TableReadResult(Struct, frozen=True):
    """The result of the command `pull`: a table that was read only to show it."""

    address: Address
    duration_ms: float
    bytes: int
    failure: str | None = None  # if it is None, there is an `inspection`
    end: str = ""  # why reading stopped
    inspection: TableInspection | None = None


class QueryResponse(Struct, frozen=True):
    member: Address
    name: str  # or "" if it has none
    text: str
    problem: str = ""  # why there is no answer
    took_s: float = 0.0


def build_join_report(
    finished: PullFinished | PullFailed, state: int | None, is_blacklisted: bool
) -> JoinReport:
    """Return the result of a finished pull; `state` is what this node believes about the peer now."""
    if isinstance(finished, PullFailed):
        failure = f"{finished.reason}: {finished.detail}" if finished.detail else finished.reason
        return JoinReport(str(finished.peer), failure, state, is_blacklisted=is_blacklisted)
    found = (finished.entries, is_blacklisted, finished.against, finished.detail)
    return JoinReport(str(finished.peer), None, state, *found)

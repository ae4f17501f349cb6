"""The one picture of the cluster behind DNS, /sd, the catalog, the metrics and the web UI.

The core says which hosts have changed, and the directory replaces only their entries, as a Kubernetes
informer does. Entries are indexed by *topic*, such as a service or a tag. An answer is about one topic, and
is kept until a host in that topic changes. An entry that time alone will change is read again at that time.
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Hashable, Iterable
from enum import Enum, auto
from heapq import heappop, heappush
from itertools import count
from typing import TYPE_CHECKING, Any, Final, cast
from weakref import WeakValueDictionary

from gevent.event import Event as Flag
from msgspec import Struct
from msgspec.structs import replace

from gossip.common.presentation.service_report import ServiceReport, report_empty_service, report_service
from gossip.common.util.slices import enable_time_slicing, in_slices, yield_if_due
from gossip.core.detection.flapping import STABLE_S
from gossip.core.effects import Instant
from gossip.core.host import HostId, address_of
from gossip.core.settings import LiveSettings
from gossip.core.views.fallback import read_declared_checks
from gossip.core.views.models import MemberView
from gossip.core.views.selection import DEPARTED_S, Query, Service, is_discoverable, is_in_catalog
from gossip.core.views.services import list_instances

if TYPE_CHECKING:
    from gossip.core.views.node_views import NodeViews

ANSWER_BYTES_MAX: Final = 16 << 20  # of all kept answers; the latest is kept whatever its size
_OVERHEAD_BYTES: Final = 2048  # of an answer, for its key and its objects
_ROW_BYTES: Final = 256  # of an instance in a report


class Index(Enum):
    """The indexes other than tags. Under "", HOSTS has all hosts, and SERVICE all with an instance."""

    HOSTS = auto()
    SERVICE = auto()
    FORMER = auto()  # by service: the former members whose instances are no longer reported
    PORTLESS = auto()  # by service: the members that have its tags, but none of its port tags
    EXPECTED = auto()  # only "": the members that left and are expected back, which /sd keeps
    NAME = auto()
    ADDRESS = auto()  # by `Address.label`


type Topic = tuple[Index | str, str]  # an index or a tag's name, and a value; both in lower case
ALL_HOSTS: Final = (Index.HOSTS, "")
ALL_SERVICES: Final = (Index.SERVICE, "")
EXPECTED_HOSTS: Final = (Index.EXPECTED, "")


class _Group(Struct):
    """The hosts of one topic. `revision` ignores `_read_extras`, which few answers show."""

    hosts: dict[str, MemberView] = {}  # by `_sort_key`
    revision: int = 0
    state_revision: int = 0


_NO_HOSTS: Final = _Group()


class Directory:
    """A view of each host of one node. Call `refresh` before reading; `Daemon.directory` does.

    The selection rule says which hosts belong to topics. A view's ages and counters date from its last
    change. `revision` grows with each change of any host.
    """

    def __init__(self, views: NodeViews, settings: LiveSettings, clock: Callable[[], Instant]) -> None:
        self._views = views
        self._live = settings
        self._clock = clock
        self._pending = views.follow_changes()
        self._flags: WeakValueDictionary[Topic, Flag] = WeakValueDictionary()
        self._timer_ids = count()
        self._entries: dict[HostId, MemberView] = {}
        self.revision = 0
        self._answers: dict[Hashable, tuple[object, int, Any]] = {}  # revision, size, answer; idlest first
        self._answer_bytes = 0
        self.settings = settings.current
        self._declared_checks = read_declared_checks(self.settings)
        self._reindex()

    def _reindex(self) -> None:
        """Drop all entries, so that `refresh` reads every host again."""
        self.policy = self._views.policy
        self._services = [(Query(each.tags), each) for each in self.policy.services]
        self._pending.update(self._entries)
        self._entries = {}
        self._groups: dict[Index | str, dict[str, _Group]] = defaultdict(dict)
        self._name_counts = Counter[str]()
        self._timers: list[tuple[float, int, HostId]] = []  # a heap
        self._due_at: dict[HostId, float] = {}  # the next timer of each host

    # Reading.

    def list_hosts(self, topic: Topic) -> list[MemberView]:
        """Return the hosts of a topic, by address."""
        hosts = self._find(topic).hosts
        return [hosts[key] for key in sorted(hosts)]

    def list_values(self, index: Index | str) -> Iterable[str]:
        """Return the values that an index or a tag has."""
        return self._groups.get(index, ())

    def list_everyone(self) -> list[MemberView]:
        """Return all current and former members, this node first, with current ages for their conditions."""
        now = self._clock()
        entries = in_slices([*self._entries.items()])
        views = {"" if view.is_own else _sort_key(host): view for host, view in entries}
        return [
            view if view.usable and not view.tombstone_status else self._views.find(view.host_id, now) or view
            for view in in_slices(views[key] for key in sorted(views))
        ]

    def has_unique_name(self, view: MemberView) -> bool:
        """Return whether a host has a name that is neither the name nor the address of another."""
        return self._name_counts[view.name or ""] == 1

    def report_service(self, service: Service) -> ServiceReport:
        """Report a service's instances. May yield to other greenlets."""
        topic = (Index.SERVICE, service.name)
        if not self.revision_of(topic):
            former = self.list_hosts((Index.FORMER, service.name))
            return report_empty_service(service, former, self.list_hosts((Index.PORTLESS, service.name)))
        is_declared = service.name in self._declared_checks
        return self.remember(
            (service, is_declared),
            self.revision_of(topic),
            lambda: report_service(service, self.list_hosts(topic), self.policy, declares_check=is_declared),
            lambda report: _ROW_BYTES * len(report.instances),
        )

    def revision_of(self, topic: Topic, *, with_state: bool = False) -> int:
        """Return a number that changes whenever the hosts of a topic do."""
        return self._find(topic).state_revision if with_state else self._find(topic).revision

    def remember[Answer](
        self, key: Hashable, revision: object, build: Callable[[], Answer], measure: Callable[[Answer], int]
    ) -> Answer:
        """Return the answer `key`, calling `build` unless it is kept for `revision`.

        `build` must read the directory before it first yields. `measure` estimates an answer's bytes.
        """
        kept = self._answers.get(key)
        if kept is None or kept[0] != revision:
            settings = self.settings
            answer = build()
            if settings is not self.settings:
                return answer
            kept = revision, measure(answer) + _OVERHEAD_BYTES, answer
        self.forget(key)
        while self._answers and self._answer_bytes + kept[1] > ANSWER_BYTES_MAX:
            self.forget(next(iter(self._answers)))
        self._answers[key] = kept
        self._answer_bytes += kept[1]
        return cast(Answer, kept[2])

    def forget(self, key: Hashable) -> None:
        """Drop an answer, if it is kept."""
        if key in self._answers:
            self._answer_bytes -= self._answers.pop(key)[1]

    def watch(self, topic: Topic) -> Flag:
        """Return a flag that is set at the next change of a topic's revision, or of the settings."""
        return self._flags.setdefault(topic, Flag())

    def _find(self, topic: Topic) -> _Group:
        return self._groups.get(topic[0], {}).get(topic[1], _NO_HOSTS)

    # Updating.

    def follow(self, has_changes: Flag) -> None:
        """Refresh whenever the flag is set or a timer is due, so that watchers wake. Never returns."""
        enable_time_slicing()
        while True:
            has_changes.clear()
            self.refresh()
            has_changes.wait(max(0.0, self._timers[0][0] - self._clock().mono) if self._timers else None)

    def refresh(self) -> Directory:
        """Apply all changes, and return the directory. May yield, and other greenlets then share the work."""
        while True:
            now = self._clock()
            if self.settings is not self._live.current:
                self._apply_settings()
            if self._timers and self._timers[0][0] <= now.mono:
                due_at, _, host = heappop(self._timers)
                if self._due_at.get(host) == due_at:
                    del self._due_at[host]
                    self.revision += 1
                    self._pending.add(host)
            elif self._pending:
                self._update(self._pending.pop(), now)
                yield_if_due()
            else:
                return self

    def _apply_settings(self) -> None:
        """Drop every answer, and wake every watcher. The entries depend only on a few settings."""
        if (self.policy, self.settings.notify) != (self._views.policy, self._live.current.notify):
            self._reindex()
        self.settings = self._live.current
        self._declared_checks = read_declared_checks(self.settings)
        self._answers.clear()
        self._answer_bytes = 0
        while self._flags:
            self._flags.popitem()[1].set()

    def _update(self, host: HostId, now: Instant) -> None:
        """Read a host again, and move it between topics if it has changed."""
        before = self._entries.get(host)
        view = self._views.find(host, now)
        if view is not None:
            self._set_timer(host, view, now.mono)
        is_same = before is not None and view is not None and _read_facts(before) == _read_facts(view)
        if before is view or (is_same and before and view and _read_extras(before) == _read_extras(view)):
            return
        self.revision += 1
        key = _sort_key(host)
        old_topics = self._list_topics(before)
        topics = self._list_topics(view)
        if view is None:
            del self._entries[host]
        else:
            self._entries[host] = view
            for index, value in topics:
                self._groups[index].setdefault(value, _Group()).hosts[key] = view
        self._touch(old_topics | topics, only_state=is_same)
        for index, value in old_topics - topics:
            groups = self._groups[index]
            del groups[value].hosts[key]
            if not groups[value].hosts:
                del groups[value]
            if not groups:
                del self._groups[index]
        self._count_names(_list_names(before, old_topics), _list_names(view, topics))

    def _list_topics(self, view: MemberView | None) -> set[Topic]:
        if view is None or view.state is None:
            return set()
        is_known = is_in_catalog(view)
        topics: set[Topic] = {EXPECTED_HOSTS} if view.expected_back else set()
        if is_known:
            topics.update((tag.lower(), value.lower()) for tag, value in view.tags.items())
        if is_known or is_discoverable(view):
            name = (view.name or "").lower()
            topics.update([ALL_HOSTS, (Index.NAME, name), (Index.ADDRESS, view.entry.address.label)])
        is_counted = is_known or (view.is_banned and not view.successor and not view.displaced)
        for query, service in self._services:
            if not query.matches(view.tags):
                continue
            if any(is_counted or each.is_fallback for each in list_instances(service, [view])):
                topics.update([ALL_SERVICES, (Index.SERVICE, service.name)])
            elif _has_had_instance(view, service):
                topics.add((Index.FORMER, service.name))
            elif _is_portless(view, service):
                topics.add((Index.PORTLESS, service.name))
        return topics

    def _touch(self, topics: Iterable[Topic], *, only_state: bool = False) -> None:
        """Outdate the answers about topics that have hosts, and wake their watchers."""
        for topic in topics:
            group = self._find(topic)
            group.state_revision = self.revision
            if not only_state:
                group.revision = self.revision
                if flag := self._flags.pop(topic, None):
                    flag.set()

    def _count_names(self, old: set[str], new: set[str]) -> None:
        """Replace a host's names. Another host changes too, if its name becomes or ceases to be unique."""
        for name in old ^ new:
            self._name_counts[name] += 1 if name in new else -1
            if not self._name_counts[name]:
                del self._name_counts[name]
            elif self._name_counts[name] == (2 if name in new else 1):
                for other in self.list_hosts((Index.NAME, name.lower())):
                    self._touch(self._list_topics(other))

    def _set_timer(self, host: HostId, view: MemberView, now: float) -> None:
        """Read a former member again when its departure or its flapping ends, or it becomes overdue."""
        age_s = view.tombstone_age_s
        limits_s = (DEPARTED_S, STABLE_S, self.settings.notify.left_after_s)
        if age_s is not None and (times := [now + each - age_s for each in limits_s if each > age_s]):
            due_at = min(times)
            if host not in self._due_at or due_at < self._due_at[host] - 0.001:  # ages are rounded
                self._due_at[host] = due_at
                heappush(self._timers, (due_at, next(self._timer_ids), host))


def _has_had_instance(view: MemberView, service: Service) -> bool:
    """Return whether a former member without a successor matches a service. Its binding may have expired."""
    if view.tombstone_status is None or view.successor:
        return False
    return bool(list_instances(service._replace(certified=False), [view]))


def _is_portless(view: MemberView, service: Service) -> bool:
    """Return whether a host that matches a service's tags, but has no instance, would have one with a port.

    A service without tags matches every member, and a list of them all would explain nothing.
    """
    return bool(service.tags) and not view.tombstone_status and service.accepts_certified(view.certified_tags)


def _sort_key(host: HostId) -> str:
    """Return a unique key in the order of addresses. A sort cannot yield, and strings compare fastest."""
    version, ip, port = address_of(host).sort_key
    return f"{version}{ip:032x}{port:04x}{host}"


def _list_names(view: MemberView | None, topics: set[Topic]) -> set[str]:
    if view is None or view.displaced or ALL_HOSTS not in topics:
        return set()
    return {view.address, view.name or view.address}


def _read_extras(view: MemberView) -> tuple[object, ...]:
    """Return the digit `state` and the announced problems."""
    return view.state, view.problems


def _read_facts(view: MemberView) -> tuple[object, ...]:
    """Return what answers depend on, apart from `_read_extras`: a view without its ages and counters."""
    ages = dict.fromkeys(("flapping_s", "unreachable_s", "distrusted_s", "tombstone_age_s"))
    conditions = [getattr(view, name) is None for name in ages]
    unused = "state problems timestamp age_s contact_s round_trip_s update_source failures retry_in_s retries"
    return replace(view, **ages, **dict.fromkeys(unused.split())), conditions, view.availability

"""Run the role checks: those with `sets_tags`, which give the node tags while they pass.

A role, such as a database's primary, is not a health. A replica fails the check and is fine, so a role check
never counts as failing or starting, and its result is never saved.

A check's first result decides. After that, the role changes after `failures` or `successes` results in a row,
so that one timeout of a busy primary does not empty its service. But when another member gains or loses one
of the tags, the role has probably moved. The check then runs at once, and one failure is enough.
"""

from collections.abc import Callable, Collection, Mapping
from time import monotonic

import gevent
from gevent.event import Event as Flag

from gossip.common.config.checks import parse_check
from gossip.common.util.child_process import SpawnResourceError
from gossip.core.events import RoleChanged
from gossip.core.settings import CheckSettings
from gossip.features.checks.runner import STALE_RESULT_S, describe_exhaustion, run_check
from gossip.server.api import Role

_CONFIRM_S = 1.0
_MIN_INTERVAL_S = 0.25  # a member that keeps changing its tags must not keep the check running
_RELOADED = "a reload removed the check or changed its tags"

type TagsCallback = Callable[[Mapping[str, str]], None]


class RoleCheck:
    """One role check, which runs in `greenlet`. `on_change` is called when it gains or loses its `role`.

    `on_exhaustion(resource)` is called if the check cannot run for lack of a local resource.
    """

    def __init__(
        self,
        definition: CheckSettings,
        former: Role | None,
        on_change: Callable[[], None],
        on_exhaustion: Callable[[str], None],
    ) -> None:
        """Start the check. A `former` role with the same tags lasts until the first result."""
        self.definition = definition
        self.role = Role(definition.sets_tags)
        if former is not None and former.tags == definition.sets_tags:
            self.role = former
        self.first_run = self._next_run = Flag()  # each is set when its run has ended
        self._on_change = on_change
        self._on_exhaustion = on_exhaustion
        self._is_due = Flag()
        self._is_contested = False
        self._contrary_results = 0  # in a row
        self._ran_at = monotonic()
        self.greenlet = gevent.spawn(self._run_periodically)

    def contest(self) -> None:
        """Run the check now, and end the role if that run fails."""
        self._is_contested = True
        self._is_due.set()

    def run_now(self) -> None:
        """Block until a new run has ended. The greenlet makes it, so that results arrive in order."""
        self._is_due.set()
        gevent.wait([self._next_run, self.greenlet], count=1)

    def _run_periodically(self) -> None:
        while True:
            began = monotonic()
            is_contested = self._is_contested
            this_run = self._next_run
            self._is_contested = False
            self._next_run = Flag()
            self._is_due.clear()
            try:
                reason = run_check(parse_check(self.definition.run), self.definition.timeout_s)
            except SpawnResourceError as missing:  # a local problem, which says nothing about the role
                self._on_exhaustion(missing.resource)
                if is_contested or began >= self._ran_at + STALE_RESULT_S:
                    self._count_result(describe_exhaustion(missing), is_contested=is_contested)
            else:
                self._ran_at = began
                self._count_result(reason, is_contested=is_contested)
            this_run.set()
            due = began + self.definition.every_s
            if self._contrary_results:
                due = monotonic() + min(_CONFIRM_S, self.definition.every_s)
            gevent.sleep(max(0.0, began + _MIN_INTERVAL_S - monotonic()))
            self._is_due.wait(max(0.0, due - monotonic()))

    def _count_result(self, reason: str | None, *, is_contested: bool) -> None:
        """Handle a run's failure reason, or None for a success."""
        has_passed = reason is None
        was_held = self.role.is_held
        needed = self.definition.successes if has_passed else self.definition.failures
        if not self.first_run.is_set() or (is_contested and not has_passed):
            needed = 1
        if has_passed != was_held and self._contrary_results + 1 < needed:
            self._contrary_results += 1
            self.role = Role(self.definition.sets_tags, was_held, reason)
            return
        self._contrary_results = 0
        self.role = Role(self.definition.sets_tags, has_passed, reason)
        if has_passed != was_held:
            self._on_change()


class RoleChecks:
    """The `running` role checks, by name.

    `on_tags` receives the tags of all roles that are held, and `emit` then an event for each that has
    changed. Neither is called while `is_muted`.
    """

    def __init__(
        self, on_tags: TagsCallback, emit: Callable[[RoleChanged], None], on_exhaustion: Callable[[str], None]
    ) -> None:
        self.running: dict[str, RoleCheck] = {}
        self.is_muted = False
        self._held: dict[str, Mapping[str, str]] = {}  # the tags of each role, as last reported
        self._on_tags = on_tags
        self._emit = emit
        self._on_exhaustion = on_exhaustion

    def configure(self, checks: Mapping[str, CheckSettings]) -> None:
        """Start, restart or stop role checks to match those among `checks`."""
        former = {}
        for name, running in list(self.running.items()):
            if checks.get(name) != running.definition:
                running.greenlet.kill()
                former[name] = self.running.pop(name).role
        for name, check in checks.items():
            if check.sets_tags and name not in self.running:
                self.running[name] = RoleCheck(check, former.get(name), self.report_tags, self._on_exhaustion)
        self.report_tags()

    def contest(self, tags: Collection[str]) -> None:
        """Run the checks now that set one of these tags, which another member has gained or lost."""
        for running in self.running.values():
            if not running.definition.sets_tags.keys().isdisjoint(tags):
                running.contest()

    def report_tags(self) -> None:
        """Call `on_tags` and `emit`. Of two values for a tag, that of the first check by name counts."""
        if self.is_muted:
            return
        roles = {name: self.running[name].role for name in sorted(self.running, reverse=True)}
        before = self._held
        self._held = held = {name: role.tags for name, role in roles.items() if role.is_held}
        self._on_tags({tag: value for tags in held.values() for tag, value in tags.items()})
        for name, tags in before.items():
            if held.get(name) != tags:
                failure = roles[name].reason if name in roles else None
                self._emit(RoleChanged(name, "lost", dict(tags), failure or _RELOADED))
        for name, tags in held.items():
            if before.get(name) != tags:
                self._emit(RoleChanged(name, "gained", dict(tags), "the check passed"))

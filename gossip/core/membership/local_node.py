"""This node's own record, its incarnation, and the key that signs it.

Peers accept the highest incarnation of a key from any relay. So an old record must never supersede a
later one, and under one key the incarnation only grows: it is the wall clock in milliseconds, or the previous
incarnation plus one. As in SWIM, a node refutes false data about itself by announcing a higher incarnation.

Peers reject incarnations too far in the future. If the clock was ahead and is then corrected, the node
generates a new key, under which the incarnation can start lower.
"""

import re
from collections.abc import Mapping
from math import ceil

from msgspec import Struct, field
from msgspec.structs import replace

from gossip.core.bounded_dict import put_bounded
from gossip.core.cause_limit import CauseLimit
from gossip.core.effects import Instant
from gossip.core.events import ClientRejection
from gossip.core.performance_data import DATA_WITHOUT_THRESHOLDS
from gossip.core.settings import WARNING_SUFFIX, LiveSettings, list_role_tags, resolve_health_checks
from gossip.core.wire.address import Address
from gossip.core.wire.binding import UNBOUND, Binding
from gossip.core.wire.entry import Entry
from gossip.core.wire.health_tags import FailingCheck, HealthFailure, build_health_failure, mark_final_leave
from gossip.core.wire.messages import StreamHello
from gossip.core.wire.record import Record, check_tags_size, fingerprint_receivers, merge_tags, sign_record
from gossip.core.wire.scope import resolve_scope
from gossip.core.wire.signing import SignatureScheme, is_line_disputed, sign_line, verify_line

_STATE, _TAG, _DRAINED = "node.state", "tags.", "drained"
_FIGURE = r"\d+"
_MEASUREMENT = rf"\bafter [\d.]+ ?(?:ms|milliseconds)\b|\s*{DATA_WITHOUT_THRESHOLDS}"


class ManualOverride(Struct, frozen=True):
    """A value that the operator set at run time. It lasts until the configured value changes."""

    value: str
    instead_of: str  # the configured value at that time


class Identity(Struct, frozen=True):
    """The state of the local node that survives a restart."""

    secret: bytes
    latest_ms: int  # the highest incarnation used with this key
    overrides: Mapping[str, ManualOverride] = field(default_factory=dict, name="by_hand")  # by setting
    failing: tuple[FailingCheck, ...] = ()  # these checks count as failing until they run again

    def without_drain(self) -> Identity:
        overrides = {key: each for key, each in self.overrides.items() if key != _DRAINED}
        return replace(self, overrides=overrides)


class LocalNode:
    """Hold this node's latest `record`, and sign new ones. Storing and broadcasting them is up to callers."""

    def __init__(
        self,
        settings: LiveSettings,
        address: Address,
        signatures: SignatureScheme,
        now: Instant,
        saved: Identity | None = None,
        binding: Binding = UNBOUND,
        drain: FailingCheck | None = None,
        is_program: bool = False,
    ) -> None:
        self._is_program = is_program
        self.binding = binding  # of this node's certificate; it overrides the settings and the operator
        self._settings = settings
        self._signatures = signatures
        self._address = address
        self._incarnation_ms = saved.latest_ms if saved else 0
        self.secret = saved.secret if saved else signatures.new_secret()
        self._overrides = dict(saved.overrides) if saved else {}
        self.role_tags: Mapping[str, str] = {}  # never saved, or a former primary would return as one
        if drain is not None:
            self._set_override(_DRAINED, f"{drain.since} {drain.why}")
        self._drop_stale_overrides()
        failing = saved.failing if saved else ()
        known = self._list_scopes()
        self._failing = {each.name: each for each in failing if each.name in known}
        self._starting: dict[str, str] = {}
        self._is_restart = False
        self.problems: tuple[FailingCheck, ...] = ()  # for the next record
        self._announced_health: HealthFailure | None = None
        self._reason_limit = CauseLimit()
        self._figure_limit = CauseLimit()
        self._is_leaving = False
        self.is_leave_final = False  # not an override, so that the next start knows nothing of it
        self.disputed_keys: dict[bytes, None] = {}  # these have made a signature that libraries disagree on
        self._started_at = int(now.wall)
        # Legacy entries have whole seconds. Of two states within one second, legacy peers keep the greater.
        self._highest_entry = Entry(address, 0, 0)
        self.record = self._next_record(now)

    def apply_settings(self) -> bool:
        """Drop overrides that new settings replace. Return whether a new record must be announced."""
        self._drop_stale_overrides()
        record = self.record
        receivers = fingerprint_receivers(self._settings.current.notify.urls)
        wanted = (self._name, self._state, self._tags, receivers)
        has_new_scopes = self.health_failure != self._announced_health
        return has_new_scopes or (record.name, record.state, record.tags, record.receivers) != wanted

    @property
    def identity(self) -> Identity:
        """The state to persist across a restart, including the secret key."""
        return Identity(self.secret, self._incarnation_ms, dict(self._overrides), (*self._failing.values(),))

    @property
    def needs_refresh(self) -> bool:
        """Whether legacy peers may hold an earlier entry that supersedes the current one."""
        return self._highest_entry.supersedes(self.record.entry)

    def announce(
        self,
        now: Instant,
        *,
        state: int | None = None,
        tags: Mapping[str, str] | None = None,
        is_leaving: bool | None = None,
    ) -> Record:
        """Apply the given changes, and return a new signed record with the next incarnation.

        `tags` holds only the changed tags; an empty value removes a tag. The values are not validated.
        """
        if state is not None:
            self._set_override(_STATE, str(state))
        for name, value in (tags or {}).items():
            self._set_override(_TAG + name, value)
        if is_leaving is not None:
            self._is_leaving = is_leaving
        self.record = self._next_record(now)
        return self.record

    def set_health_check_result(self, name: str, why: str | None, now: Instant) -> None:
        """Store why a health check fails, or None if it passes."""
        if why is None:
            self._failing.pop(name, None)
            return
        before = self._failing.get(name)
        since = before.since if before is not None else int(now.wall)
        self._failing[name] = FailingCheck(name, since, why)

    def set_starting_checks(self, starting: Mapping[str, str], *, is_restart: bool) -> None:
        """Store the checks that have not passed yet, with any failure reason."""
        self._starting = dict(starting)
        self._is_restart = is_restart

    def should_announce_checks(self, now: Instant) -> bool:
        """Return whether the results of the checks call for a new record, which the caller must announce.

        Every member logs such a record, so changes of only a reason are limited. The first result after the
        limit has passed announces the latest reasons. A figure that keeps changing has a limit of its own, or
        it would hold back a new cause. A measurement that comes with every run is no change: curl's
        "after 3 ms", or a plugin's "| time=0.31s".
        """
        health = self.health_failure
        if health == self._announced_health:  # usually so, and hundreds of checks may report at once
            return False
        if _list_verdicts(health) != _list_verdicts(self._announced_health):
            self._reason_limit = CauseLimit()
            self._figure_limit = CauseLimit()
            return True
        announced = self._announced_health
        if _list_reasons(health, _MEASUREMENT) == _list_reasons(announced, _MEASUREMENT):
            return False
        ignored = f"{_MEASUREMENT}|{_FIGURE}"
        is_same_cause = _list_reasons(health, ignored) == _list_reasons(announced, ignored)
        limit = self._figure_limit if is_same_cause else self._reason_limit
        return limit.try_report(now.mono)

    def drain(self, why: str | None, now: Instant) -> bool:
        """Store the reason for draining this host, or undrain it for None. Return whether to announce."""
        before = self.read_drain()
        since = int(now.wall) if before is None else before.since  # another reason is no new drain
        self._set_override(_DRAINED, "" if why is None else f"{since} {why}")
        return before is not None or why is not None

    def refute(self, seen_ms: int, now: Instant) -> Record:
        """Return a new record with an incarnation above `seen_ms`, which a peer holds for this node."""
        self._incarnation_ms = max(self._incarnation_ms, seen_ms)
        return self.announce(now)

    def sign(self, unsigned: bytes) -> bytes:
        """Return the line with this node's signature appended."""
        return sign_line(unsigned, self._settings.current.node.cluster, self.secret, self._signatures)

    def verify(self, line: bytes, key: bytes) -> bool:
        """Return whether a parsed line is validly signed by `key` for this node's cluster."""
        return verify_line(line, key, self._settings.current.node.cluster, self._signatures)

    def is_forged(self, line: bytes, key: bytes) -> bool:
        """Return whether every implementation rejects a line that `verify` did, so its sender is to blame.

        Ed25519 libraries disagree on some signatures. A member could make such a *disputed* signature to get
        an honest relay banned whose library accepts it. The check is slow, and the member can make any number
        of them. So after the first, no sender is blamed for a line with that key.
        """
        if key in self.disputed_keys:
            return False
        settings = self._settings.current
        is_disputed = is_line_disputed(line, key, settings.node.cluster, self._signatures)
        if is_disputed:
            put_bounded(self.disputed_keys, key, None, settings.gossip.max_members)
        return not is_disputed

    def hello_problem(self, hello: StreamHello, now: Instant) -> ClientRejection | None:
        """Return why a stream hello is invalid (signature, time or recipient), or None.

        This does not check that the key belongs to the client.
        """
        settings = self._settings.current
        if not hello.verify(settings.node.cluster, self._signatures):
            return "bad_signature"
        # The hello may have been in transit for as long as a request may take.
        tolerance_s = settings.gossip.max_clock_skew_s + settings.pull.pull_timeout_s
        is_fresh = abs(hello.time_ms / 1000 - now.wall) <= tolerance_s
        return None if is_fresh and hello.server == self._address else "not_for_this_node"

    def sign_leave_record(self, former: Address) -> Record:
        """Return a leave record for this node's former address. The unchanged key authenticates it."""
        return self._sign_record(former, self.record.incarnation_ms, is_leaving=True)

    @property
    def _state(self) -> int:
        override = self._overrides.get(_STATE)
        return int(override.value) if override is not None else self._settings.current.node.state

    @property
    def _name(self) -> str:
        return self.binding.name or self._settings.current.node.name

    @property
    def declared_role_tags(self) -> dict[str, str]:
        """The tags that role checks can set, whether they pass or not. The record keeps room for them."""
        return dict(list_role_tags(self._settings.current.checks))

    @property
    def _tags(self) -> dict[str, str]:
        # A reload reaches the checks after this node, so `role_tags` may be those of a removed check.
        declared = list_role_tags(self._settings.current.checks)
        held = {tag: value for tag, value in self.role_tags.items() if (tag, value) in declared}
        overrides = {
            key.removeprefix(_TAG): each.value
            for key, each in self._overrides.items()
            if key.startswith(_TAG)
        }
        return self.binding.apply(merge_tags(self._settings.current.tags, overrides | held))

    @property
    def health_failure(self) -> HealthFailure | None:
        """The host's health problems, or None. Unlike the record's, this value is never truncated."""
        starting = [FailingCheck(name, self._started_at, why) for name, why in self._starting.items()]
        failure = build_health_failure(
            [*self._failing.values()], self.read_drain(), starting, is_restart=self._is_restart
        )
        if failure is None:
            return None
        # A check that a reload has removed keeps its scope until it is reported as healthy.
        former = self._announced_health.scopes if self._announced_health else {}
        return failure.with_scopes({**former, **self._list_scopes()})

    def _list_scopes(self) -> dict[str, tuple[str, ...] | None]:
        """Return the scope of everything that can fail, by name: each health check, and its warning."""
        settings = self._settings.current
        checks = resolve_health_checks(settings.checks, settings.health)
        # A configured tag is no typo, even while it is overridden. An operator who removes the tag `redis`
        # and stops Redis does not expect the host's other services to go too.
        tags = [*self._tags.items(), *self.binding.apply(settings.tags).items()]
        tags += list_role_tags(settings.checks)
        scopes = {name: resolve_scope(check.affects, tags) for name, check in checks.items()}
        return {name + WARNING_SUFFIX: () for name, check in checks.items() if check.warn_exit} | scopes

    def read_drain(self) -> FailingCheck | None:
        """Return when and why this host was drained, or None."""
        if _DRAINED not in self._overrides:
            return None
        since, _, why = self._overrides[_DRAINED].value.partition(" ")
        return FailingCheck("", int(since), why)

    def _set_override(self, key: str, value: str) -> None:
        """Override a setting, or drop the override if `value` equals the configured value."""
        self._overrides.pop(key, None)
        configured = self._configured(key)
        if value != configured:
            self._overrides[key] = ManualOverride(value, configured)

    def _configured(self, key: str) -> str:
        """Return the configured value for an override key, or "" if there is none."""
        if key == _STATE:
            return str(self._settings.current.node.state)
        return self._settings.current.tags.get(key.removeprefix(_TAG), "") if key.startswith(_TAG) else ""

    def _drop_stale_overrides(self) -> None:
        """Drop overrides whose configured value changed or has a new source, and tags that no longer fit."""
        bound = {_TAG + tag for tag in (*self.binding.tags, *self.declared_role_tags)}
        valid = {
            key: each
            for key, each in self._overrides.items()
            if each.instead_of == self._configured(key) and key not in bound
        }
        self._overrides = valid
        if check_tags_size(self._tags | self.declared_role_tags, self._name):
            self._overrides = {key: each for key, each in valid.items() if not key.startswith(_TAG)}

    def _next_record(self, now: Instant) -> Record:
        """Advance the incarnation and sign a record, with a new key if the incarnation must go back."""
        incarnation_ms = max(int(1000 * now.wall), self._incarnation_ms + 1)
        if incarnation_ms > self.max_incarnation_ms(now):
            # The clock was ahead and has been corrected. No old record exists under a new key.
            self.secret = self._signatures.new_secret()
            incarnation_ms = int(1000 * now.wall)
        self._incarnation_ms = incarnation_ms
        self._announced_health = self.health_failure
        health = self._announced_health
        record = self._sign_record(
            self._address,
            incarnation_ms,
            is_leaving=self._is_leaving,
            started_at=self._started_at,
            health_failure=mark_final_leave(health, int(now.wall)) if self.is_leave_final else health,
            problems=self.problems,
        )
        if (
            record.entry.supersedes(self._highest_entry)
            or incarnation_ms < 1000 * self._highest_entry.timestamp
        ):
            self._highest_entry = record.entry
        return record

    def _sign_record(
        self,
        address: Address,
        incarnation_ms: int,
        *,
        is_leaving: bool,
        started_at: int | None = None,
        health_failure: HealthFailure | None = None,
        problems: tuple[FailingCheck, ...] = (),
    ) -> Record:
        settings = self._settings.current
        return sign_record(
            address=address,
            incarnation_ms=incarnation_ms,
            state=self._state,
            name=self._name,
            tags=self._tags,
            cluster=settings.node.cluster,
            secret=self.secret,
            signatures=self._signatures,
            is_leaving=is_leaving,
            is_program=self._is_program,
            started_at=started_at,
            health_failure=health_failure,
            receivers=fingerprint_receivers(settings.notify.urls),
            problems=problems,
        )

    def max_incarnation_ms(self, now: Instant) -> int:
        """Return the highest incarnation to use: the clock plus half the skew that peers tolerate."""
        return ceil(1000 * (now.wall + self._settings.current.gossip.max_clock_skew_s / 2))


def _list_verdicts(health: HealthFailure | None) -> tuple[set[str], dict[str, bool]]:
    """Return the names of the failing checks, and for each starting check whether it has failed yet."""
    if health is None:
        return set(), {}
    failing = {check.name for check in health.failing}
    return failing, {check.name: bool(check.why) for check in health.starting}


def _list_reasons(health: HealthFailure | None, ignored: str) -> list[str]:
    checks = () if health is None else (*health.failing, *health.starting)
    return [re.sub(ignored, "", check.why) for check in checks]

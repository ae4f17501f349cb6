"""This node's word about itself, and the key that signs it.

Others believe the newest word of a key, no matter who brings it. So a recorded word must never beat a
later one: time only grows under one key, and a node that has to go back in time makes a new key first.
"""

from __future__ import annotations

from collections.abc import Mapping
from math import ceil

from msgspec import Struct, field

from gossip.core.effects import Instant
from gossip.core.events import ClientRejection
from gossip.core.settings import LiveSettings
from gossip.core.wire.address import Address
from gossip.core.wire.entry import Entry
from gossip.core.wire.health_tags import FailingCheck, HealthFailure, build_health_failure
from gossip.core.wire.messages import StreamHello
from gossip.core.wire.record import Record, check_tags_size, fingerprint_receivers, merge_tags, sign_record
from gossip.core.wire.signing import SignatureScheme, sign_line, verify_line

_STATE, _TAG, _DRAINED = "node.state", "tags.", "drained"


class ManualOverride(Struct, frozen=True):
    """A value that the user gave the running node. It holds until the settings say something else."""

    value: str
    instead_of: str  # what they said then


class Identity(Struct, frozen=True):
    """What a node keeps of itself across a restart."""

    secret: bytes
    latest_ms: int  # none of its words is later
    overrides: Mapping[str, ManualOverride] = field(default_factory=dict, name="by_hand")  # by setting
    failing: tuple[FailingCheck, ...] = ()  # until they are checked again, nobody should think that they work


class LocalNode:
    """Holds the node's latest word, `word`, and says new ones."""

    def __init__(
        self,
        settings: LiveSettings,
        address: Address,
        signatures: SignatureScheme,
        now: Instant,
        saved: Identity | None = None,
    ) -> None:
        self._settings = settings
        self._signatures = signatures
        self._address = address
        self._incarnation_ms = saved.latest_ms if saved else 0
        self.secret = saved.secret if saved else signatures.new_secret()
        self._overrides = dict(saved.overrides) if saved else {}
        self._drop_stale_overrides()
        failing = saved.failing if saved else ()
        self._failing = {each.name: each for each in failing if each.name in settings.current.checks}
        self._is_leaving = False
        self._started_at = int(now.wall)
        # The classic table shows seconds: of two states shown in one second, its readers keep the greater
        # digit.
        self._highest_entry = Entry(address, 0, 0)
        self.record = self._next_record(now)

    def apply_settings(self) -> bool:
        """Take a change of the settings; return whether the node has something new to say about itself."""
        self._drop_stale_overrides()
        said, notifies = self.record, fingerprint_receivers(self._settings.current.notify.urls)
        own = (self._settings.current.node.name, self._state, self._tags, notifies)
        return (said.name, said.state, said.tags, said.receivers) != own

    @property
    def identity(self) -> Identity:
        return Identity(self.secret, self._incarnation_ms, dict(self._overrides), (*self._failing.values(),))

    @property
    def needs_refresh(self) -> bool:
        """Whether a reader of the classic table may hold an older state, and would keep it."""
        return self._highest_entry.supersedes(self.record.entry)

    def announce(
        self,
        now: Instant,
        *,
        state: int | None = None,
        tags: Mapping[str, str] | None = None,
        is_leaving: bool | None = None,
    ) -> Record:
        """Say a word that beats all earlier ones, with another state, other tags, or that the node leaves."""
        if state is not None:
            self._set_override(_STATE, str(state))
        for name, value in (tags or {}).items():
            self._set_override(_TAG + name, value)
        if is_leaving is not None:
            self._is_leaving = is_leaving
        self.record = self._next_record(now)
        return self.record

    def set_health_check_result(self, name: str, why: str | None, now: Instant) -> bool:
        """Note why a check of this machine fails, or None if it doesn't; return whether that is news."""
        before = self._failing.get(name)
        if why is None:
            return self._failing.pop(name, None) is not None
        since = before.since if before is not None else int(now.wall)
        self._failing[name] = FailingCheck(name, since, why)
        return self._failing[name] != before

    def drain(self, why: str | None, now: Instant) -> bool:
        """Note why the user keeps this machine out of use; None: no longer. Return whether that is news."""
        was_drained = _DRAINED in self._overrides
        self._set_override(_DRAINED, "" if why is None else f"{int(now.wall)} {why}")
        return was_drained or why is not None

    def refute(self, seen_ms: int, now: Instant) -> Record:
        """Say a newer word than one that others hold: a restored backup may have made this node forget it."""
        self._incarnation_ms = max(self._incarnation_ms, seen_ms)
        return self.announce(now)

    def sign(self, unsigned: bytes) -> bytes:
        return sign_line(unsigned, self._settings.current.node.cluster, self.secret, self._signatures)

    def verify(self, line: bytes, key: bytes) -> bool:
        return verify_line(line, key, self._settings.current.node.cluster, self._signatures)

    def hello_problem(self, hello: StreamHello, now: Instant) -> ClientRejection | None:
        """Return why a node can't dial a stream with this first line now, or None."""
        settings = self._settings.current
        if not hello.verify(settings.node.cluster, self._signatures):
            return "bad_signature"
        # The line may have been on its way for as long as a call may take.
        latest_s = settings.gossip.max_clock_skew_s + settings.pull.pull_timeout_s
        is_now = abs(hello.time_ms / 1000 - now.wall) <= latest_s
        return None if is_now and hello.server == self._address else "not_for_this_node"

    def sign_leave_record(self, former: Address) -> Record:
        """Say that this node has left the address that it had before. Its key proves that to others."""
        return self._sign_record(former, self.record.incarnation_ms, is_leaving=True)

    @property
    def _state(self) -> int:
        by_hand = self._overrides.get(_STATE)
        return int(by_hand.value) if by_hand is not None else self._settings.current.node.state

    @property
    def _tags(self) -> dict[str, str]:
        by_hand = {
            key.removeprefix(_TAG): each.value
            for key, each in self._overrides.items()
            if key.startswith(_TAG)
        }
        return merge_tags(self._settings.current.tags, by_hand)

    @property
    def _health_failure(self) -> HealthFailure | None:
        drained = None
        if _DRAINED in self._overrides:
            since, _, why = self._overrides[_DRAINED].value.partition(" ")
            drained = FailingCheck("", int(since), why)
        return build_health_failure([*self._failing.values()], drained)

    def _set_override(self, key: str, value: str) -> None:
        self._overrides.pop(key, None)
        configured = self._configured(key)
        if value != configured:
            self._overrides[key] = ManualOverride(value, configured)

    def _configured(self, key: str) -> str:
        """Return what the settings say: a tag that isn't there is an empty text."""
        if key == _STATE:
            return str(self._settings.current.node.state)
        return self._settings.current.tags.get(key.removeprefix(_TAG), "") if key.startswith(_TAG) else ""

    def _drop_stale_overrides(self) -> None:
        """Forget what was set by hand if the settings have changed since, or tags don't fit any more."""
        kept = {
            key: each for key, each in self._overrides.items() if each.instead_of == self._configured(key)
        }
        self._overrides = kept
        if check_tags_size(self._tags, self._settings.current.node.name):
            self._overrides = {key: each for key, each in kept.items() if not key.startswith(_TAG)}

    def _next_record(self, now: Instant) -> Record:
        time_ms = max(int(1000 * now.wall), self._incarnation_ms + 1)
        if time_ms > self.max_incarnation_ms(now):
            # The clock was ahead and is right again. Nobody holds the new key, so nothing old can beat this
            # word.
            self.secret = self._signatures.new_secret()
            time_ms = int(1000 * now.wall)
        self._incarnation_ms = time_ms
        word = self._sign_record(
            self._address,
            time_ms,
            is_leaving=self._is_leaving,
            since=self._started_at,
            ill=self._health_failure,
        )
        if word.entry.supersedes(self._highest_entry) or time_ms < 1000 * self._highest_entry.timestamp:
            self._highest_entry = word.entry
        return word

    def _sign_record(
        self,
        address: Address,
        time_ms: int,
        *,
        is_leaving: bool,
        since: int | None = None,
        ill: HealthFailure | None = None,
    ) -> Record:
        """Sign a word with the state, name and tags that this node has now."""
        settings = self._settings.current
        return sign_record(
            address=address,
            incarnation_ms=time_ms,
            state=self._state,
            name=settings.node.name,
            tags=self._tags,
            cluster=settings.node.cluster,
            secret=self.secret,
            signatures=self._signatures,
            is_leaving=is_leaving,
            started_at=since,
            health_failure=ill,
            receivers=fingerprint_receivers(settings.notify.urls),
            accepts_sealed=settings.tls.mode != "off" and bool(settings.tls.secret) and not settings.tls.cert,
        )

    def max_incarnation_ms(self, now: Instant) -> int:
        """Return the latest time that this node may use. Others refuse words that are further ahead."""
        return ceil(1000 * (now.wall + self._settings.current.gossip.max_clock_skew_s / 2))

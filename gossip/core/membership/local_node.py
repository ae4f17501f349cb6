"""This node's word about itself, and the key that signs it.

Others believe the newest word of a key, no matter who brings it. So a recorded word must never beat a
later one: time only grows under one key, and a node that has to go back in time makes a new key first.
"""

from __future__ import annotations

from collections.abc import Mapping
from math import ceil

from msgspec import Struct, field

from gossip.core.effects import Instant
from gossip.core.events import CallerProblem
from gossip.core.settings import LiveSettings
from gossip.core.wire.address import Address
from gossip.core.wire.entry import Entry
from gossip.core.wire.health_tags import Ill, Service, ill_of
from gossip.core.wire.messages import Hello
from gossip.core.wire.record import Word, marks_of, say, tags_problem, with_tags
from gossip.core.wire.signing import Signatures, is_signed, signed

_STATE, _TAG, _DRAINED = "node.state", "tags.", "drained"


class ByHand(Struct, frozen=True):
    """A value that the user gave the running node. It holds until the settings say something else."""

    value: str
    instead_of: str  # what they said then


class Identity(Struct, frozen=True):
    """What a node keeps of itself across a restart."""

    secret: bytes
    latest_ms: int  # none of its words is later
    by_hand: Mapping[str, ByHand] = field(default_factory=dict, name="by_hand")  # by setting
    failing: tuple[Service, ...] = ()  # until they are checked again, nobody should think that they work


class OwnWord:
    """Holds the node's latest word, `word`, and says new ones."""

    def __init__(
        self,
        settings: LiveSettings,
        address: Address,
        signatures: Signatures,
        now: Instant,
        kept: Identity | None = None,
    ) -> None:
        self._settings = settings
        self._signatures = signatures
        self._address = address
        self._latest_ms = kept.latest_ms if kept else 0
        self.secret = kept.secret if kept else signatures.new_secret()
        self._by_hand = dict(kept.by_hand) if kept else {}
        self._drop_outdated()
        failing = kept.failing if kept else ()
        self._failing = {each.name: each for each in failing if each.name in settings.now.checks}
        self._is_leaving = False
        self._since = int(now.wall)
        # The classic table shows seconds: of two states shown in one second, its readers keep the greater
        # digit.
        self._greatest_shown = Entry(address, 0, 0)
        self.word = self._say(now)

    def follow_settings(self) -> bool:
        """Take a change of the settings; return whether the node has something new to say about itself."""
        self._drop_outdated()
        said, notifies = self.word, marks_of(self._settings.now.notify.urls)
        own = (self._settings.now.node.name, self._state, self._tags, notifies)
        return (said.name, said.state, said.tags, said.notifies) != own

    @property
    def identity(self) -> Identity:
        return Identity(self.secret, self._latest_ms, dict(self._by_hand), (*self._failing.values(),))

    @property
    def needs_restamp(self) -> bool:
        """Whether a reader of the classic table may hold an older state, and would keep it."""
        return self._greatest_shown.beats(self.word.entry)

    def say(
        self,
        now: Instant,
        *,
        state: int | None = None,
        tags: Mapping[str, str] | None = None,
        is_leaving: bool | None = None,
    ) -> Word:
        """Say a word that beats all earlier ones, with another state, other tags, or that the node leaves."""
        if state is not None:
            self._set(_STATE, str(state))
        for name, value in (tags or {}).items():
            self._set(_TAG + name, value)
        if is_leaving is not None:
            self._is_leaving = is_leaving
        self.word = self._say(now)
        return self.word

    def note_check(self, name: str, why: str | None, now: Instant) -> bool:
        """Note why a check of this machine fails, or None if it doesn't; return whether that is news."""
        before = self._failing.get(name)
        if why is None:
            return self._failing.pop(name, None) is not None
        since = before.since if before is not None else int(now.wall)
        self._failing[name] = Service(name, since, why)
        return self._failing[name] != before

    def drain(self, why: str | None, now: Instant) -> bool:
        """Note why the user keeps this machine out of use; None: no longer. Return whether that is news."""
        was_drained = _DRAINED in self._by_hand
        self._set(_DRAINED, "" if why is None else f"{int(now.wall)} {why}")
        return was_drained or why is not None

    def outdo(self, seen_ms: int, now: Instant) -> Word:
        """Say a newer word than one that others hold: a restored backup may have made this node forget it."""
        self._latest_ms = max(self._latest_ms, seen_ms)
        return self.say(now)

    def sign(self, unsigned: bytes) -> bytes:
        return signed(unsigned, self._settings.now.node.cluster, self.secret, self._signatures)

    def is_signed(self, line: bytes, key: bytes) -> bool:
        return is_signed(line, key, self._settings.now.node.cluster, self._signatures)

    def problem_of(self, hello: Hello, now: Instant) -> CallerProblem | None:
        """Return why a node can't dial a stream with this first line now, or None."""
        settings = self._settings.now
        if not hello.is_signed(settings.node.cluster, self._signatures):
            return "bad_signature"
        # The line may have been on its way for as long as a call may take.
        latest_s = settings.gossip.max_clock_skew_s + settings.pull.pull_timeout_s
        is_now = abs(hello.time_ms / 1000 - now.wall) <= latest_s
        return None if is_now and hello.callee == self._address else "not_for_this_node"

    def farewell(self, former: Address) -> Word:
        """Say that this node has left the address that it had before. Its key proves that to others."""
        return self._signed(former, self.word.time_ms, is_leaving=True)

    @property
    def _state(self) -> int:
        by_hand = self._by_hand.get(_STATE)
        return int(by_hand.value) if by_hand is not None else self._settings.now.node.state

    @property
    def _tags(self) -> dict[str, str]:
        by_hand = {
            key.removeprefix(_TAG): each.value for key, each in self._by_hand.items() if key.startswith(_TAG)
        }
        return with_tags(self._settings.now.tags, by_hand)

    @property
    def _ill(self) -> Ill | None:
        drained = None
        if _DRAINED in self._by_hand:
            since, _, why = self._by_hand[_DRAINED].value.partition(" ")
            drained = Service("", int(since), why)
        return ill_of([*self._failing.values()], drained)

    def _set(self, key: str, value: str) -> None:
        self._by_hand.pop(key, None)
        configured = self._configured(key)
        if value != configured:
            self._by_hand[key] = ByHand(value, configured)

    def _configured(self, key: str) -> str:
        """Return what the settings say: a tag that isn't there is an empty text."""
        if key == _STATE:
            return str(self._settings.now.node.state)
        return self._settings.now.tags.get(key.removeprefix(_TAG), "") if key.startswith(_TAG) else ""

    def _drop_outdated(self) -> None:
        """Forget what was set by hand if the settings have changed since, or tags don't fit any more."""
        kept = {key: each for key, each in self._by_hand.items() if each.instead_of == self._configured(key)}
        self._by_hand = kept
        if tags_problem(self._tags, self._settings.now.node.name):
            self._by_hand = {key: each for key, each in kept.items() if not key.startswith(_TAG)}

    def _say(self, now: Instant) -> Word:
        time_ms = max(int(1000 * now.wall), self._latest_ms + 1)
        if time_ms > self.latest_allowed_ms(now):
            # The clock was ahead and is right again. Nobody holds the new key, so nothing old can beat this
            # word.
            self.secret = self._signatures.new_secret()
            time_ms = int(1000 * now.wall)
        self._latest_ms = time_ms
        word = self._signed(
            self._address, time_ms, is_leaving=self._is_leaving, since=self._since, ill=self._ill
        )
        if word.entry.beats(self._greatest_shown) or time_ms < 1000 * self._greatest_shown.timestamp:
            self._greatest_shown = word.entry
        return word

    def _signed(
        self,
        address: Address,
        time_ms: int,
        *,
        is_leaving: bool,
        since: int | None = None,
        ill: Ill | None = None,
    ) -> Word:
        """Sign a word with the state, name and tags that this node has now."""
        settings = self._settings.now
        return say(
            address=address,
            time_ms=time_ms,
            state=self._state,
            name=settings.node.name,
            tags=self._tags,
            cluster=settings.node.cluster,
            secret=self.secret,
            signatures=self._signatures,
            is_leaving=is_leaving,
            since=since,
            ill=ill,
            notifies=marks_of(settings.notify.urls),
            takes_sealed=settings.tls.mode != "off" and bool(settings.tls.secret) and not settings.tls.cert,
        )

    def latest_allowed_ms(self, now: Instant) -> int:
        """Return the latest time that this node may use. Others refuse words that are further ahead."""
        return ceil(1000 * (now.wall + self._settings.now.gossip.max_clock_skew_s / 2))

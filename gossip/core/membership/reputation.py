"""TODO: split from gossip/core/membership/hearsay.py."""

from __future__ import annotations

from msgspec import Struct

from gossip.core import events as ev
from gossip.core.settings import LiveSettings
from gossip.core.wire.address import Address

_SUBJECTS_TO_STRIKE = 3  # PROTOCOL.md, section 3: an honest peer can pass on a single false hint


class _Conduct(Struct):
    strikes: list[float] = []
    false_hints: dict[Address, float] = {}
    unconfirmed_hints: dict[Address, float] = {}  # that told nothing new
    distrusted_until: float = 0.0
    contradicted_until: float = 0.0


class Reputation:
    """The conduct of peers: their strikes and false hints, until they are forgiven. Times are monotonic."""

    def __init__(self, settings: LiveSettings) -> None:
        self._settings = settings
        self._conduct: dict[Address, _Conduct] = {}

    def strike(self, peer: Address, mono: float) -> int:
        """Give a strike and return how many count now; each decays after `strike_decay_s`."""
        record = self._conduct_of(peer)
        record.strikes = [*self._active_strikes(record.strikes, mono), mono]
        return len(record.strikes)

    def note_false_hint(self, source: Address, subject: Address, mono: float) -> bool:
        """Note a false hint. Return True if it earns `source` a strike, which takes several.

        After a strike, all hints of `source` are ignored for `distrust_s`, and earlier ones earn it no more
        strikes. Before that, only its hints about this subject are ignored.
        """
        record = self._conduct_of(source)
        if record.distrusted_until > mono:
            return False
        record.false_hints[subject] = mono
        if len(record.false_hints) < _SUBJECTS_TO_STRIKE:
            return False
        record.distrusted_until = mono + self._distrust_s
        record.false_hints.clear()
        return True

    def note_unconfirmed_hint(self, source: Address, subject: Address, mono: float) -> None:
        """Note that `source` led to a call for nothing. It may be honest, so only that subject is ignored."""
        self._conduct_of(source).unconfirmed_hints[subject] = mono

    def note_contradiction(self, peer: Address, mono: float) -> None:
        """Note that a peer said something false about this node, which can't prove that to others."""
        self._conduct_of(peer).contradicted_until = mono + self._distrust_s

    def has_contradicted(self, peer: Address, mono: float) -> bool:
        record = self._conduct.get(peer)
        return record is not None and record.contradicted_until > mono

    def reason_to_ignore(self, source: Address, subject: Address, mono: float) -> ev.DistrustReason | None:
        record = self._conduct.get(source)
        if record is None:
            return None
        if record.distrusted_until > mono:
            return "not_trusted"
        is_known = subject in record.false_hints or subject in record.unconfirmed_hints
        return "disproved_before" if is_known else None

    def penalties(self, peer: Address, mono: float) -> tuple[int, float | None]:
        """Return a peer's current strikes, and for how many more seconds it is distrusted, or None."""
        record = self._conduct.get(peer)
        if record is None:
            return 0, None
        strikes = len(self._active_strikes(record.strikes, mono))
        return strikes, record.distrusted_until - mono if record.distrusted_until > mono else None

    def clear(self, peer: Address) -> None:
        self._conduct.pop(peer, None)

    def expire(self, mono: float) -> None:
        since = mono - self._distrust_s
        for peer, record in list(self._conduct.items()):
            record.strikes = self._active_strikes(record.strikes, mono)
            record.false_hints = {each: at for each, at in record.false_hints.items() if at > since}
            record.unconfirmed_hints = {
                each: at for each, at in record.unconfirmed_hints.items() if at > since
            }
            held = record.strikes or record.false_hints or record.unconfirmed_hints
            if not held and max(record.distrusted_until, record.contradicted_until) <= mono:
                del self._conduct[peer]

    def _conduct_of(self, peer: Address) -> _Conduct:
        return self._conduct.setdefault(peer, _Conduct())

    def _active_strikes(self, strikes: list[float], mono: float) -> list[float]:
        return [at for at in strikes if mono - at < self._settings.current.blacklist.strike_decay_s]

    @property
    def _distrust_s(self) -> float:
        return self._settings.current.attention.distrust_s

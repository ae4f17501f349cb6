"""TODO: split from gossip/core/membership/hearsay.py."""

from __future__ import annotations

from msgspec import Struct

from gossip.core import events as ev
from gossip.core.settings import LiveSettings
from gossip.core.wire.address import Address

_SUBJECTS_TO_STRIKE = 3  # PROTOCOL.md, section 3: an honest peer can pass on a single false hint


class _Record(Struct):
    strikes: list[float] = []
    false_hints: dict[Address, float] = {}
    vain_hints: dict[Address, float] = {}  # that told nothing new
    distrusted_until: float = 0.0
    contradicted_until: float = 0.0


class Reputation:
    """The conduct of peers: their strikes and false hints, until they are forgiven. Times are monotonic."""

    def __init__(self, settings: LiveSettings) -> None:
        self._settings = settings
        self._records: dict[Address, _Record] = {}

    def strike(self, peer: Address, mono: float) -> int:
        """Give a strike and return how many count now; each decays after `strike_decay_s`."""
        record = self._record(peer)
        record.strikes = [*self._lately(record.strikes, mono), mono]
        return len(record.strikes)

    def disprove(self, source: Address, subject: Address, mono: float) -> bool:
        """Note a false hint. Return True if it earns `source` a strike, which takes several.

        After a strike, all hints of `source` are ignored for `distrust_s`, and earlier ones earn it no more
        strikes. Before that, only its hints about this subject are ignored.
        """
        record = self._record(source)
        if record.distrusted_until > mono:
            return False
        record.false_hints[subject] = mono
        if len(record.false_hints) < _SUBJECTS_TO_STRIKE:
            return False
        record.distrusted_until = mono + self._distrust_s
        record.false_hints.clear()
        return True

    def note_vain(self, source: Address, subject: Address, mono: float) -> None:
        """Note that `source` led to a call for nothing. It may be honest, so only that subject is ignored."""
        self._record(source).vain_hints[subject] = mono

    def contradicted(self, peer: Address, mono: float) -> None:
        """Note that a peer said something false about this node, which can't prove that to others."""
        self._record(peer).contradicted_until = mono + self._distrust_s

    def contradicts(self, peer: Address, mono: float) -> bool:
        record = self._records.get(peer)
        return record is not None and record.contradicted_until > mono

    def ignores(self, source: Address, subject: Address, mono: float) -> ev.Distrust | None:
        record = self._records.get(source)
        if record is None:
            return None
        if record.distrusted_until > mono:
            return "not_trusted"
        is_known = subject in record.false_hints or subject in record.vain_hints
        return "disproved_before" if is_known else None

    def standing(self, peer: Address, mono: float) -> tuple[int, float | None]:
        """Return a peer's current strikes, and for how many more seconds it is distrusted, or None."""
        record = self._records.get(peer)
        if record is None:
            return 0, None
        strikes = len(self._lately(record.strikes, mono))
        return strikes, record.distrusted_until - mono if record.distrusted_until > mono else None

    def clear(self, peer: Address) -> None:
        self._records.pop(peer, None)

    def expire(self, mono: float) -> None:
        since = mono - self._distrust_s
        for peer, record in list(self._records.items()):
            record.strikes = self._lately(record.strikes, mono)
            record.false_hints = {each: at for each, at in record.false_hints.items() if at > since}
            record.vain_hints = {each: at for each, at in record.vain_hints.items() if at > since}
            held = record.strikes or record.false_hints or record.vain_hints
            if not held and max(record.distrusted_until, record.contradicted_until) <= mono:
                del self._records[peer]

    def _record(self, peer: Address) -> _Record:
        return self._records.setdefault(peer, _Record())

    def _lately(self, strikes: list[float], mono: float) -> list[float]:
        return [at for at in strikes if mono - at < self._settings.now.blacklist.strike_decay_s]

    @property
    def _distrust_s(self) -> float:
        return self._settings.now.attention.distrust_s

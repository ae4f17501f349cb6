"""Peer reputation: strikes for misbehaviour, and distrust after false hints. Both decay with time.

A hint is an unverified report about a member. One disproved hint only mutes its source on that subject,
because an honest peer can pass on a false hint. Disproved hints about three subjects earn a strike, and mute
all of the peer's hints for `attention.distrust_s`. `hearsay.py` bans a peer with too many strikes.

Bans are remembered too. Otherwise a member that behaves during its retries, and lies in between, would return
every ten seconds.
"""

from collections import defaultdict
from math import inf

from msgspec import Struct

from gossip.core import events as ev
from gossip.core.settings import LiveSettings
from gossip.core.wire.address import Address

_SUBJECTS_TO_STRIKE = 3  # PROTOCOL.md, section 3: an honest peer can pass on a single false hint


class _Conduct(Struct):
    """One peer's recent offences, with the monotonic time of each."""

    strikes: list[float] = []
    false_hints: dict[Address, float] = {}
    unconfirmed_hints: dict[Address, float] = {}  # records whose key the subject did not confirm
    distrusted_until: float = 0.0
    contradicted_until: float = 0.0
    bans: int = 0
    banned_at: float = -inf


class Reputation:
    """Track strikes and false hints by peer. Times are monotonic seconds."""

    def __init__(self, settings: LiveSettings) -> None:
        self._settings = settings
        self._conduct: defaultdict[Address, _Conduct] = defaultdict(_Conduct)
        self._penalised: set[Address] = set()  # as of the last `expire`

    def strike(self, peer: Address, mono: float) -> int:
        """Add a strike, and return the number of active strikes. Each expires after `strike_decay_s`."""
        conduct = self._conduct[peer]
        conduct.strikes = [*self._active_strikes(conduct.strikes, mono), mono]
        return len(conduct.strikes)

    def note_false_hint(self, source: Address, subject: Address, mono: float) -> bool:
        """Record a disproved hint. Return True if `source` has now earned a strike and is distrusted.

        The caller gives the strike. Hints that are disproved while the source is distrusted do not count.
        """
        conduct = self._conduct[source]
        if conduct.distrusted_until > mono:
            return False
        conduct.false_hints[subject] = mono
        if len(conduct.false_hints) < _SUBJECTS_TO_STRIKE:
            return False
        conduct.distrusted_until = mono + self._distrust_s
        conduct.false_hints.clear()
        return True

    def note_unconfirmed_hint(self, source: Address, subject: Address, mono: float) -> None:
        """Ignore `source` on `subject` for a while, after a needless probe. The source may be honest."""
        self._conduct[source].unconfirmed_hints[subject] = mono

    def note_contradiction(self, peer: Address, mono: float) -> None:
        """Record that `peer` served a false entry about this node, which cannot be proved to other nodes."""
        self._conduct[peer].contradicted_until = mono + self._distrust_s

    def has_contradicted(self, peer: Address, mono: float) -> bool:
        """Return whether `peer` served a false entry about this node within `attention.distrust_s`."""
        conduct = self._conduct.get(peer)
        return conduct is not None and conduct.contradicted_until > mono

    def reason_to_ignore(self, source: Address, subject: Address, mono: float) -> ev.DistrustReason | None:
        """Return why hints from `source` about `subject` are ignored, or None if they are not."""
        conduct = self._conduct.get(source)
        if conduct is None:
            return None
        if conduct.distrusted_until > mono:
            return "not_trusted"
        is_known = subject in conduct.false_hints or subject in conduct.unconfirmed_hints
        return "disproved_before" if is_known else None

    def penalties(self, peer: Address, mono: float) -> tuple[int, float | None]:
        """Return a peer's active strikes, and the remaining seconds of distrust or None."""
        conduct = self._conduct.get(peer)
        if conduct is None:
            return 0, None
        strikes = len(self._active_strikes(conduct.strikes, mono))
        return strikes, conduct.distrusted_until - mono if conduct.distrusted_until > mono else None

    def note_ban(self, peer: Address, mono: float) -> int:
        """Replace all offences of `peer` by a ban. Return the number of its earlier bans that still count."""
        earlier = self._conduct[peer].bans
        self._conduct[peer] = _Conduct(bans=earlier + 1, banned_at=mono)
        return earlier

    def expire(self, mono: float) -> set[Address]:
        """Drop expired offences. Return the peers whose penalties have begun or ended since the last call."""
        since = mono - self._distrust_s
        blacklist = self._settings.current.blacklist
        for peer, conduct in list(self._conduct.items()):
            if mono > conduct.banned_at + blacklist.blacklist_max_s + blacklist.strike_decay_s:
                conduct.bans = 0
            conduct.strikes = self._active_strikes(conduct.strikes, mono)
            conduct.false_hints = {subject: at for subject, at in conduct.false_hints.items() if at > since}
            conduct.unconfirmed_hints = {
                subject: at for subject, at in conduct.unconfirmed_hints.items() if at > since
            }
            has_history = conduct.bans or conduct.strikes or conduct.false_hints or conduct.unconfirmed_hints
            if not has_history and max(conduct.distrusted_until, conduct.contradicted_until) <= mono:
                del self._conduct[peer]
        before = self._penalised
        self._penalised = {
            peer
            for peer in self._conduct
            if any(self.penalties(peer, mono)) or self.has_contradicted(peer, mono)
        }
        return before ^ self._penalised

    def _active_strikes(self, strikes: list[float], mono: float) -> list[float]:
        return [at for at in strikes if mono - at < self._settings.current.blacklist.strike_decay_s]

    @property
    def _distrust_s(self) -> float:
        return self._settings.current.attention.distrust_s

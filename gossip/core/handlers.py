"""What this node answers to others, and what their answers and news do here.

Every answer has the same form, lines (PROTOCOL.md): the peer's own entry or word is what it says in person,
the rest is what others said. An answer to `#pull` may be one line, `#same`.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import zip_longest
from random import Random

from msgspec import Struct

from gossip.core import events as ev
from gossip.core.detection.indirect_probe import SignsOfLife
from gossip.core.dissemination.requests import OpenCall
from gossip.core.dissemination.streams import Stream, Streams
from gossip.core.effects import BufferedReply, Instant, Purpose, Step
from gossip.core.membership.hearsay import Hearsay
from gossip.core.membership.lifecycle import Membership
from gossip.core.membership.local_node import OwnWord
from gossip.core.membership.merge import Beliefs, Heard
from gossip.core.membership.table import Table
from gossip.core.membership.tombstones import LEFT
from gossip.core.settings import LiveSettings
from gossip.core.user_messages import EVENT, UserMessage, UserMessages
from gossip.core.views.convergence import Convergence
from gossip.core.views.inspection import Each, Inspection, inspect
from gossip.core.wire.address import Address
from gossip.core.wire.entry import Entry
from gossip.core.wire.legacy_table import Decoded, Rules, decode, parse_line
from gossip.core.wire.messages import (
    ASK,
    SAME,
    Held,
    apart,
    cluster_of,
    pull_line,
    read_pull,
    read_suspect,
    suspect_line,
)
from gossip.core.wire.record import WORD, Word, read_word
from gossip.core.wire.reply import CUT, End, Failure, Pulled

_SUSPECTS_TOLD = 64
_SHORT_BYTES = 65_536
_MISMATCH_TOLD_EVERY_S = 60.0
_REFUTATIONS_PER_PEER = 3  # in `attention.distrust_s`
_DIRECTIVES_PER_ENTRY = 2  # that are read of one answer: a newcomer learns of all members by their words
_TAKEN = (ev.MemberAdded, ev.MemberForgiven, ev.StateChanged, ev.EntryRestamped, ev.MemberDescribed)


class Judged(Struct):
    """What came of an answer or of news, and what follows."""

    events: list[ev.Event] = []
    news: list[Word] = []  # to be passed on, as are `messages`
    messages: list[UserMessage] = []
    first: Word | None = None  # a word of the peer under a key that is new here
    is_liar: bool = False  # the peer delivered something that nobody signed
    # Of a call:
    finished: ev.PullFinished | ev.PullFailed | None = None
    answered: bool | None = None  # None if the peer is not to blame
    against: str | None = None  # why the peer is no member,
    detail: str | None = None  # and what explains that
    is_met: bool = False  # the peer is one of ours, as the first call to it has shown, which said nothing
    lacks_stream: bool = False  # that would tell it who there is, or why it is refused

    def add(self, heard: Heard, word: Word | None) -> None:
        self.events += heard.events
        self.is_liar = self.is_liar or heard.is_forged
        if heard.is_first:
            self.first = word
        elif heard.is_news and word is not None:
            self.news.append(word)


class Merge(Struct, eq=False):
    """Answers from what the node believes, and holds what is heard against that."""

    _settings: LiveSettings
    _rng: Random
    _membership: Membership
    _table: Table
    _beliefs: Beliefs
    _hearsay: Hearsay
    _own: OwnWord
    _messages: UserMessages
    _streams: Streams
    _signs: SignsOfLife
    convergence: Convergence
    # A peer that knows more than was read of its answer, and how many members there were then.
    teacher: tuple[Address, int] | None = None
    _refuted: bool = False
    _refuted_of: dict[Address, list[float]] = {}  # when, by who held what was refuted
    _mismatch_told: dict[Address, float] = {}

    # What callers get.

    def pull_line(self, now: Instant) -> bytes:
        return pull_line(self._table.digests, self._messages.digests(now))

    def answer_to(self, caller: str, request: bytes, now: Instant) -> bytes | Iterator[Step]:
        """Return what a caller (its IP) gets for its first line, b"" if it said nothing."""
        if request.split(b" ")[0] == ASK:  # somebody doubts that this node lives
            return self._table.say_own() + self._signs.say(request, now)
        theirs = read_pull(request)
        return self._table.serve(caller, now.mono) if theirs is None else self._difference(theirs, now)

    def is_same(self, request: bytes, now: Instant) -> bool:
        theirs = read_pull(request)
        return theirs is not None and not any(self._lacked(theirs, now))

    def _lacked(self, theirs: Held, now: Instant) -> tuple[set[int], Sequence[bytes]]:
        events = self._messages.events_of(_unlike(self._messages.digests(now), theirs.events), now)
        return _unlike(self._table.digests, theirs.members), events

    def _difference(self, theirs: Held, now: Instant) -> bytes | Iterator[Step]:
        table, membership = self._table, self._membership
        differing, events = self._lacked(theirs, now)
        if not differing and not events:
            return table.header + SAME + b"\n"
        suspects = [*membership.detector.suspects(), *membership.gone.dead()][-_SUSPECTS_TOLD:]
        said = [table.say_own(), *table.lines_of(differing)]
        said += [suspect_line(suspect) + b"\n" for suspect in suspects]
        said += events
        # Callers that read slowly hold a long answer for a while. They share its pieces.
        return b"".join(said) if sum(map(len, said)) <= _SHORT_BYTES else BufferedReply(said)

    # What is heard.

    def begin_round(self, now: Instant) -> None:
        self._refuted = False
        since = now.mono - self._settings.now.attention.distrust_s
        self._refuted_of = {peer: times for peer, times in self._refuted_of.items() if times[-1] > since}
        self._mismatch_told = {peer: until for peer, until in self._mismatch_told.items() if until > now.mono}

    def answer(self, peer: Address, call: OpenCall, pulled: Pulled, now: Instant) -> Judged:
        decoded, judged = self._decode(peer, pulled, now), Judged()
        theirs = cluster_of(pulled.data)
        if self._is_late(peer, call):
            pass
        elif pulled.data and theirs != self._settings.now.node.cluster:
            self._refuse_cluster(peer, call, pulled, theirs, judged, now)
        else:
            self._take(peer, call, pulled, decoded, judged, now)
        if (pulled.end is End.MAX_BYTES or decoded.left_out) and peer in self._table.speakers:
            self.teacher = (peer, len(self._table))
        directives = pulled.data.count(b"\n#") + pulled.data.startswith(b"#")
        judged.answered = judged.against is None
        judged.finished = ev.PullFinished(
            peer=peer,
            purpose=call.purpose,
            duration_ms=round(1000 * (now.mono - call.began), 3),
            bytes=len(pulled.data),
            lines=decoded.lines,
            taken=sum(isinstance(event, _TAKEN) for event in judged.events),
            rejected=decoded.rejected,
            end=pulled.end,
            sample=decoded.sample,
            entries=max(0, decoded.lines - sum(decoded.rejected.values()) - directives),
            against=judged.against,
            detail=judged.detail,
        )
        return judged

    def failure(self, peer: Address, call: OpenCall, failure: Failure, now: Instant) -> Judged:
        membership, reason, judged = self._membership, failure.reason, Judged()
        took_s = now.mono - call.began
        # A time-out that comes late says that this process stood still, not its peer.
        is_ours = failure.ours or (
            reason == "timeout" and membership.detector.timer_fired(took_s - call.timeout_s, now.mono)
        )
        if not is_ours and not self._is_late(peer, call):
            judged.answered = False
            is_new = peer not in membership.gone and membership.allows(peer)
            if call.purpose is Purpose.USER and is_new:
                judged.events = membership.take_off(peer, reason, now)
            elif call.purpose is not Purpose.JOIN or peer in self._table:
                judged.events = membership.failed(peer, reason, now, call.claims, call.began)
        ended = call.purpose, round(1000 * took_s, 3), failure.received, reason
        tries = membership.detector.tries(peer)
        judged.finished = ev.PullFailed(peer, *ended, tries, failure.detail)
        return judged

    def _is_late(self, peer: Address, call: OpenCall) -> bool:
        """Tell whether a peer was taken off the table while this call was open: only a retry counts now."""
        gone, may_be_gone = self._membership.gone, call.purpose.is_wanted or call.purpose is Purpose.RETRY
        return gone.is_blocked(peer) or (peer in gone and not may_be_gone)

    def news(self, stream: Stream, lines: Sequence[bytes], now: Instant) -> Judged:
        """Judge lines that came on a stream: of each member the newest word, up to a forged one.

        Only a peer that this node dialled leads to calls, by suspicions and by words under unknown keys.
        Else a liar that dials everybody could make all call one address. Others bring words that keys prove.
        """
        judged, source = Judged(), stream.peer
        newest: dict[tuple[Address, bytes], Word] = {}  # the others are not worth the check of a signature
        for line in lines:
            if line in self._table.lines:
                self.convergence.holds(source, line, now)
            elif line.startswith(WORD):
                word = read_word(line)
                if word is not None and (
                    stream.is_dialled or self._beliefs.holds_key(word.address, word.key)
                ):
                    before = newest.get((word.address, word.key))
                    if before is None or word.beats(before):
                        newest[word.address, word.key] = word
            elif line.startswith(EVENT) or stream.is_dialled:
                self._hear_line(line, source, judged, now)
        for word in newest.values():
            self._hear(word, source, judged, now)
        self.convergence.note(judged.events, now)
        for word in judged.news:
            self.convergence.holds(source, word.line, now)
        return judged

    def inspect(self, peer: Address, pulled: Pulled, now: Instant, each: Each = iter) -> Inspection:
        """Tell line by line what this node makes of a peer's table. `each` yields the lines, with pauses."""
        own, known, rules = self._table.own.address, self._table.lines, self._rules(peer, now)
        max_lines, cluster = self._settings.now.pull.max_lines, self._settings.now.node.cluster
        return inspect(pulled, peer, own, known, rules, max_lines, self._is_signed, cluster, each)

    # What a peer answers.

    def _decode(self, peer: Address, pulled: Pulled, now: Instant) -> Decoded:
        limits, rules = self._settings.now.pull, self._rules(peer, now)
        decoded = decode(pulled, self._table.lines, rules, limits.max_lines, limits.max_new_lines, peer)
        first, rest = decoded.directives[:2], decoded.directives[2:]  # its cluster and own word come first
        most = _DIRECTIVES_PER_ENTRY * limits.max_new_lines
        if len(rest) > most:
            # Any of them, as a peer may know many that never answer this node. The others come again.
            decoded.directives = first + self._rng.sample(rest, most)
            decoded.left_out = len(rest) - most
        return decoded

    def _rules(self, peer: Address, now: Instant) -> Rules:
        latest = now.wall + self._settings.now.gossip.max_clock_skew_s
        return Rules(self._settings.now.pull.max_line_bytes, latest, peer.is_loopback)

    def _refuse_cluster(
        self, peer: Address, call: OpenCall, pulled: Pulled, theirs: str, judged: Judged, now: Instant
    ) -> None:
        ours = self._settings.now.node.cluster
        judged.against, judged.detail = "cluster_mismatch", f"it {apart(theirs, ours)}"
        # Beyond the bound nothing is told: somebody makes up addresses.
        is_full = len(self._mismatch_told) >= self._settings.now.gossip.max_members
        if peer not in self._mismatch_told and not is_full:
            self._mismatch_told[peer] = now.mono + _MISMATCH_TOLD_EVERY_S
            judged.events.append(ev.ClusterMismatch(peer, theirs, ours))
            # It refuses the stream, but then asks this node, and can tell its own user what is wrong.
            is_ours = WORD + str(peer).encode("ascii") + b" " in pulled.data
            judged.lacks_stream = call.purpose.is_wanted and is_ours
        judged.events += self._membership.failed(peer, judged.against, now, call.claims, call.began)

    def _take(
        self, peer: Address, call: OpenCall, pulled: Pulled, decoded: Decoded, judged: Judged, now: Instant
    ) -> None:
        membership, reunites = self._membership, self._membership.reunites(now.mono)
        self._first_hand(peer, call, decoded, judged, now)
        if peer in self._table or (call.purpose.is_wanted and membership.allows(peer)):
            self._hear_all(peer, decoded, judged, now)
        if decoded.mostly_rejected:
            judged.events += self._hearsay.strike(peer, "rejected_lines", now)
        if judged.against is not None and peer in self._table:  # something else answered in its place
            judged.events += membership.failed(peer, judged.against, now, call.claims, call.began)
        self.convergence.note(judged.events, now)
        is_whole, is_same = not call.request and pulled.end not in CUT, SAME in decoded.directives
        self.convergence.seen(peer, decoded.seen, now, whole=is_whole, is_same=is_same)
        member = self._table.get(peer)
        if member is None:
            return
        member.took_s = now.mono - call.began
        if member.word is not None:  # others make a caller wait for the end of their table
            membership.detector.patience.answered(peer, call.began, now.mono)
            self._streams.key_shown(peer, member.word.key)
            judged.is_met = call.purpose.is_wanted and judged.against is None and not call.request
            # It has restarted, and may know nobody. This node found that out, as few others do.
            is_back = any(isinstance(each, ev.MemberForgiven | ev.KeyChanged) for each in judged.events)
            is_found = is_back and all(claim.source is None for claim in call.claims)
            judged.lacks_stream = is_found and not reunites

    def _first_hand(
        self, peer: Address, call: OpenCall, decoded: Decoded, judged: Judged, now: Instant
    ) -> None:
        """Take what a peer says of itself, or note why it is no member."""
        membership, member = self._membership, self._table.get(peer)
        word = self._word_of(peer, decoded, now)
        entry = word.entry if word else decoded.entry_of(peer, member.entry if member else None)
        is_rubbish = decoded.mostly_rejected  # which earns it a strike: it lives
        if member is not None and entry is None and not (is_rubbish or _names_itself(peer, decoded)):
            judged.against = "no_own_entry"
            return
        judged.events += membership.answered(peer, now)
        if entry is None or (member is None and is_rubbish):
            if member is None:
                judged.against = "no_own_entry" if entry is None else "rejected_lines"
                begin = f"{peer},".encode("ascii")
                refused = [line for line in decoded.seen if line.startswith(begin)]
                if refused and entry is None:
                    why = parse_line(refused[0], self._rules(peer, now))
                    judged.detail = f"its own entry is refused: {why}"
                words = map(read_word, decoded.directives)
                if any(said and said.address == peer and self._beliefs.is_ahead(said, now) for said in words):
                    judged.detail = "its clock is ahead of this one"
                judged.events += membership.failed(peer, judged.against, now, call.claims)
            return
        if word is None and member is not None and member.word is not None and member.line in decoded.seen:
            word = member.word  # a line that was cut off or dropped: the peer is still one of ours
        source = next((claim.learned_from for claim in call.claims if claim.learned_from), str(call.purpose))
        judged.add(self._beliefs.said_in_person(entry, word, source, now), word)
        judged.events += self._hearsay.judge(call.claims, entry, word, now)
        if word is not None and word.is_leaving:
            judged.against = LEFT
        elif peer not in self._table:
            judged.against = membership.full_for(peer)

    def _word_of(self, peer: Address, decoded: Decoded, now: Instant) -> Word | None:
        """Return the word of a peer in its own answer, if it signed it and its clock is not too far ahead."""
        member = self._table.get(peer)
        if member is not None and member.word is not None and member.word.line in decoded.seen:
            return member.word
        words = (read_word(line) for line in decoded.directives)
        said = next((word for word in words if word is not None and word.address == peer), None)
        return said if said and not self._beliefs.is_ahead(said, now) and self._is_signed(said) else None

    def _is_signed(self, word: Word) -> bool:
        return self._own.is_signed(word.line, word.key)

    # What it says of others.

    def _hear_all(self, peer: Address, decoded: Decoded, judged: Judged, now: Instant) -> None:
        heard = {peer}  # an honest peer has one word of each member
        for line in decoded.directives:
            word = read_word(line)
            if word is None:
                self._hear_line(line, peer, judged, now)
            elif word.address not in heard:
                heard.add(word.address)
                self._hear(word, peer, judged, now)
        for entry in decoded.entries:
            if entry.address == self._table.own.address:
                self._refute(entry, peer, judged, now)
            elif entry.address != peer:
                judged.events += self._beliefs.hear_entry(entry, peer, now)
        if judged.is_liar:
            judged.events += self._hearsay.strike(peer, "forged_word", now)

    def _hear(self, word: Word, source: Address, judged: Judged, now: Instant) -> None:
        own = self._own.word
        means_another_machine = word.address.is_loopback and not source.is_loopback
        if judged.is_liar or means_another_machine:
            return
        if word.address != own.address:
            judged.add(self._beliefs.hear_word(word, source, now), word)
        elif word.key == own.key and word.beats(own) and self._is_signed(word):
            # This node has forgotten what it said: its data folder is a restored backup.
            judged.news.append(self._say_newer(word.time_ms, now))

    def _hear_line(self, line: bytes, source: Address, judged: Judged, now: Instant) -> None:
        """Take a user event or a suspicion, unless the peer has shown that it lies."""
        if judged.is_liar:
            return
        if not line.startswith(EVENT):
            suspect = read_suspect(line)
            if suspect is not None and suspect != source:
                judged.events += self._membership.suspected(suspect, source, now)
            return
        message = self._messages.hear(line, now)
        if message == "forged":
            judged.is_liar = True
        elif isinstance(message, UserMessage):
            judged.messages.append(message)
            if self._messages.is_to_obey(message, now):
                kind = ev.NotifierHeard if message.is_programs else ev.UserEventHeard
                judged.events.append(kind(message.sender, message.name, message.text))

    def _refute(self, seen: Entry, peer: Address, judged: Judged, now: Instant) -> None:
        """Say a word that beats what a peer holds for this node, at most once a round.

        A liar must not drive this node's time on, where others reject it as of the future: it stays within
        half the skew that they allow, and no one peer leads to it more than a few times in a while.
        """
        own, member = self._own, self._table.get(peer)
        if not seen.beats(own.word.entry):
            return
        if member is not None and member.word is not None:
            # Pygossip's nodes only pass such lines on.
            self._hearsay.reputation.contradicted(peer, now.mono)
        times = self._refuted_of.get(peer, [])
        too_far = 1000 * (seen.timestamp + 1) > own.latest_allowed_ms(now)
        if self._refuted or too_far or len(times) >= _REFUTATIONS_PER_PEER:
            return
        self._refuted_of[peer] = [*times, now.mono]
        self._refuted = True
        word = self._say_newer(1000 * (seen.timestamp + 1), now)
        judged.news.append(word)
        judged.events.append(ev.OwnEntryRefuted(peer, seen.timestamp, seen.state, word.entry.timestamp))

    def _say_newer(self, seen_ms: int, now: Instant) -> Word:
        word = self._own.outdo(seen_ms, now)
        self._table.set_own(word)
        return word


def _names_itself(peer: Address, decoded: Decoded) -> bool:
    """Tell whether an answer is the peer's own, though its clock may be wrong, and not that of a proxy."""
    own = (f"{peer},".encode("ascii"), b"%s%s " % (WORD, str(peer).encode("ascii")))
    return SAME in decoded.directives or any(line.startswith(own) for line in decoded.seen)


def _unlike(ours: Sequence[int], theirs: Sequence[int]) -> set[int]:
    """Return the parts whose digests differ; no digests stand for nothing in any part."""
    pairs = zip_longest(ours, theirs, fillvalue=0)
    return {at for at, (one, other) in enumerate(pairs) if one != other}

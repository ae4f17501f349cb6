"""The story of a node: a round, a piece of news, a death.

Every handler takes the time and returns orders and facts; it never calls out. The daemon and the simulator
carry out the orders. They differ only in who delivers bytes and time.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from math import inf
from random import Random

from gossip.core import events as ev
from gossip.core import snapshot
from gossip.core.adversary.controller import Adversary
from gossip.core.detection.indirect_probe import SignsOfLife
from gossip.core.detection.self_check import Standing
from gossip.core.dissemination.anti_entropy import Comparisons, compared
from gossip.core.dissemination.broadcast import Sender
from gossip.core.dissemination.join import JoinSchedule
from gossip.core.dissemination.requests import Calls
from gossip.core.dissemination.streams import Stream, Streams
from gossip.core.effects import (
    AnswerAt,
    Call,
    CloseStream,
    Instant,
    Join,
    Output,
    Purpose,
    SaveSnapshot,
    Schedule,
    Send,
    Step,
    Timer,
)
from gossip.core.handlers import Judged, Merge
from gossip.core.membership.hearsay import Hearsay
from gossip.core.membership.lifecycle import Membership, health_told
from gossip.core.membership.local_node import OwnWord
from gossip.core.membership.merge import Beliefs
from gossip.core.membership.probe_queue import Kind, Mention
from gossip.core.redaction import without_secrets
from gossip.core.settings import LiveSettings, Settings, differences
from gossip.core.snapshot import Snapshot
from gossip.core.user_messages import PROGRAMS, QUESTION, UserMessage, UserMessages, read_message
from gossip.core.views.convergence import Convergence
from gossip.core.views.node_views import Shown
from gossip.core.views.provenance import Provenance
from gossip.core.wire.address import Address
from gossip.core.wire.messages import ALIVE, ASK, COMPARED, END, PULL, SUSPECT, read_alive, read_hello
from gossip.core.wire.record import NOTIFIES, WORD, Word, tags_problem, with_tags
from gossip.core.wire.reply import Failure, Pulled
from gossip.core.wire.signing import Signatures

_LOOK_AGAIN_S = 0.02
_NEARLY_ALL_ASKED = 32  # nodes that wait to be asked
_WORTH_MORE = 100  # members that an answer has to bring before this node asks for more at once
_ASK_AGAIN_S = 0.25  # a newcomer; each wait is about twice the last, up to a round


class Node:
    """One gossip node, with what it `kept` from before, if anything. Between two calls nothing changes.

    `shown` is what people see of it, `membership` who is known, and `table` who is a member. `messages` signs
    questions, and `adversary` sets what this node lies.
    """

    def __init__(
        self,
        settings: Settings,
        address: Address,
        rng: Random,
        signatures: Signatures,
        now: Instant,
        kept: Snapshot | None = None,
    ) -> None:
        self._settings = live = LiveSettings(settings)
        self._rng = rng
        self._tick_at = now.mono  # the next round
        self._wake_at = inf  # and what is due before it
        self._kept_version: int | None = -1  # None: this node has asked to keep what is new

        # The other nodes, and what is believed of them.
        self._own = own = OwnWord(live, address, signatures, now, kept.identity if kept else None)
        self.membership = membership = Membership(live, own.word, rng)
        self.table = table = membership.table
        self._hearsay = hearsay = Hearsay(live, membership, own, rng)
        self._beliefs = beliefs = Beliefs(live, membership, table, hearsay, own)
        if kept is not None:
            snapshot.restore(membership, kept, now, own)
            membership.exclude()

        # Whom to call, and what to say.
        self._streams = streams = Streams(live, rng)
        self._comparisons = Comparisons(live, streams, table, rng)
        self._signs = SignsOfLife(live, own, membership, streams, signatures)
        self._calls = Calls(live, address, membership, hearsay, self._signs)
        self._joining = JoinSchedule(live, membership, now)
        self._standing = Standing(live, address, membership, is_known=kept is not None)
        self.adversary = Adversary(live, membership, own, signatures, rng)
        self._sender = Sender(live, own, table, streams, signatures, self.adversary.withholds)
        has_moved = kept is not None and kept.address != address
        self._farewell = own.farewell(kept.address).line + b"\n" if kept and has_moved else b""

        # What comes of the answers and news of others.
        self.messages = messages = UserMessages(live, own, beliefs, now, kept.messages if kept else ())
        self._convergence = Convergence(table)
        heard = live, rng, membership, table, beliefs, hearsay, own, messages, streams, self._signs
        self.merge = Merge(*heard, self._convergence)
        self._provenance = Provenance(settings.explain.history, 2 * settings.gossip.max_members)
        seen = live, membership, hearsay.reputation, self._calls, streams, self._standing, self._joining
        self.shown = Shown(*seen, self.adversary, self._convergence, self._provenance)

    @property
    def own(self) -> Word:
        return self.table.own

    def is_proven(self, number: int) -> bool:
        """Tell whether it is certain who the peer of an open stream is. If not, read little of it."""
        stream = self._streams.get(number)
        return stream is not None and stream.is_proven

    # A round.

    def handle_start(self, now: Instant) -> Output:
        self._tick_at = now.mono + self._rng.uniform(0, self._settings.now.gossip.interval_s)
        out = Output([Schedule(Timer.ROUND, self._tick_at)])
        if self._joining.begin_round(now.mono):
            out.effects.append(Join())
        if self.adversary.aliases:
            out.effects.append(AnswerAt(self.adversary.aliases))
        return self._finish(out, now)

    def handle_timer(self, timer: Timer, now: Instant) -> Output:
        out = Output()
        late_s = now.mono - (self._tick_at if timer is Timer.ROUND else self._wake_at)
        self.membership.detector.timer_fired(late_s, now.mono)
        if late_s > self._settings.now.streams.silent_s:
            self._sender.say(out, now)  # others may have lost this node, and call it when they hear this
        if timer is Timer.ROUND:
            return self._begin_round(out, now)
        self._wake_at = inf
        return self._finish(out, now)

    def _begin_round(self, out: Output, now: Instant) -> Output:
        """Begin with what is due, then ask one member what is new. Each member has its turn."""
        interval_s = self._settings.now.gossip.interval_s
        self._tick_at += interval_s
        if self._tick_at <= now.mono:  # the machine was suspended: no round is made up for
            self._tick_at = now.mono + interval_s
        out.effects.append(Schedule(Timer.ROUND, self._tick_at))
        self._hearsay.expire(now)
        self.merge.begin_round(now)
        self.messages.expire(now)
        self._streams.expire(now.mono)
        self._signs.expire(now.mono)
        out.events += self.membership.expire(now)
        if self._own.needs_restamp or self.own.time_ms > self._own.latest_allowed_ms(now):
            self._sender.say(out, now)
        out.events += self._standing.begin_round(now, has_callers=self._streams.has_accepted)
        self.table.rotate()
        self.membership.retry_due(now, self._calls)
        self._calls.begin_round()
        if self._joining.begin_round(now.mono):
            out.effects.append(Join())
        stream = self._comparisons.begin_round(self._calls.rounds, self._may_pull)
        if stream is not None:
            out.effects.append(Send(stream, self.merge.pull_line(now) + b"\n"))
        elif (peer := self.membership.turns.next(self.table.members, self._may_pull)) is not None:
            out.effects.append(self._pull(peer, now))
        besieged, lies = self.adversary.besieged(), self.adversary.news(now)
        if besieged is not None and not self._streams.has(besieged):
            self._sender.dial(besieged, out, now)
        out.effects += [Send(number, lies) for number in self._streams if lies]
        return self._finish(out, now)

    def _may_pull(self, peer: Address) -> bool:
        return self.membership.detector.is_callable(peer) and self._calls.may_open(peer)

    def _pull(self, peer: Address, now: Instant) -> Call:
        """Ask a member what is new: one of ours for what this node lacks, others for their whole table."""
        if peer not in self.table.speakers:
            return self._calls.open(peer, Purpose.ROUND, now)
        timeout_s = self.membership.detector.patience.whole_answer_s(peer, now.mono)
        return self._calls.open(peer, Purpose.ROUND, now, self.merge.pull_line(now), timeout_s)

    # A piece of news: said here, heard on a stream, or found in the answer to a call.

    def set_state(self, state: int, now: Instant) -> Output:
        if not 0 <= state <= 9:
            raise ValueError(f"the state is one digit, 0 to 9, not {state}")
        previous = self.own.state
        out = Output()
        self._sender.say(out, now, state=state)
        out.events.append(ev.OwnStateSet(previous, state, self.own.entry.timestamp))
        self._convergence.note(out.events, now)
        return self._finish(out, now)

    def handle_news(self, number: int, lines: Sequence[bytes], now: Instant) -> Output:
        """Take whole lines, without their newlines, that came on a stream."""
        stream = self._streams.get(number)
        if stream is None:
            return Output()
        if self.table.lines >= set(lines):  # mostly news comes from several sides
            for line in lines:
                self._convergence.holds(stream.peer, line, now)
            return Output()
        self._standing.heard(now.mono)
        judged = self.merge.news(stream, lines, now)
        out = Output(events=judged.events)
        for line in lines:
            if line.startswith(WORD):  # as most do
                continue
            if line.startswith(ALIVE):
                self._signs.hear(line, stream.peer, out, now)
            elif line.startswith(SUSPECT):
                self._signs.hear_suspicion(line, number, out, now)
            elif line.startswith((PULL, COMPARED)):
                self._compare(line, number, stream, out, now)
            elif line.split(b" ")[0] == END:
                stream.is_replaced = True
        self._pass_on(judged, out, now, but=number)
        if judged.is_liar:
            # An IP alone proves nothing: any program on a machine has it.
            if stream.is_proven:
                out.events += self._hearsay.strike(stream.peer, "forged_word", now)
            self._sender.end(number, out, now)
        return self._finish(out, now)

    def _compare(self, line: bytes, number: int, stream: Stream, out: Output, now: Instant) -> None:
        """Tell a peer whether both hold the same, or call one that has said that they don't."""
        if line.startswith(PULL):
            if stream.is_proven:
                out.effects.append(Send(number, compared(is_same=self.merge.is_same(line, now))))
            return
        differs = self._comparisons.differs(line, number)
        if differs and self._may_pull(stream.peer):
            out.effects.append(self._pull(stream.peer, now))
        elif differs is False:
            self._convergence.seen(stream.peer, frozenset(), now, whole=False, is_same=True)

    def handle_answer(self, peer: Address, pulled: Pulled, now: Instant) -> Output:
        call = self._calls.under_way(peer)
        self._standing.heard(now.mono)
        out = self._end_call(peer, self.merge.answer(peer, call, pulled, now), now)
        for line in pulled.data.splitlines() if call.request.startswith(ASK) else ():
            sign = read_alive(line)
            if sign is not None and sign.address == peer:
                self._standing.heard_clock(peer, sign.time_ms / 1000, now)
                self._signs.hear(line, peer, out, now)
        return self._finish(out, now)

    def _end_call(self, peer: Address, judged: Judged, now: Instant) -> Output:
        """Do what follows from the answer to a call, or from its failure."""
        finished = judged.finished
        assert finished is not None
        self._calls.close(peer, now, answered=judged.answered)
        out = Output(events=[finished, *judged.events, *self._joining.note_pull(finished)], finished=finished)
        self._pass_on(judged, out, now)
        if judged.is_met and not self._streams.awaits_first:
            # It is one of ours, so what it holds can be had with its signatures.
            out.effects.append(self._calls.open(peer, Purpose.CHECK, now, self.merge.pull_line(now)))
        if judged.lacks_stream and not self._streams.has(peer):
            self._sender.dial(peer, out, now)
        since = self._streams.called_since(peer)
        if since is not None and self.membership.known(peer) is None:
            # A newcomer that keeps a stream open: its port may be opened soon.
            wait_s = min(self._settings.now.gossip.interval_s, max(_ASK_AGAIN_S, now.mono - since))
            self.membership.queue.add(Mention(peer, None, Kind.CALLER, now.mono + wait_s))
        return out

    def _pass_on(self, judged: Judged, out: Output, now: Instant, but: int | None = None) -> None:
        if judged.first is not None:
            self._sender.introduce(judged.first, out, now)
        self._sender.pass_on(judged.news, (message.line for message in judged.messages), out, now, but)

    def _learn_more(self, out: Output, now: Instant) -> None:
        """Ask a member again that knew more than this node reads at once, when the others have been asked.

        Only if that has brought members. Else a liar that makes up nodes could keep this one busy.
        """
        if self.merge.teacher is None or len(self.membership.queue) > _NEARLY_ALL_ASKED:
            return
        (peer, before), self.merge.teacher = self.merge.teacher, None
        if len(self.table) >= before + _WORTH_MORE and self._calls.may_open(peer):
            out.effects.append(self._pull(peer, now))

    # A death begins with silence: of a stream, then of a call. `_finish` calls those in doubt, and
    # `belief/failure_detector.py` decides who is dead.

    def handle_quiet(self, number: int, now: Instant) -> Output:
        """Take the news that not even a sign of life has come on a stream for a while."""
        stream = self._streams.get(number)
        if stream is not None:
            self._doubt(stream.peer, now)
        return self._finish(Output(), now)

    def handle_stream_end(self, number: int, now: Instant) -> Output:
        """Take the news that a stream ended: closed by the other end, broken or silent."""
        stream = self._streams.ended(number, now.mono)
        if stream is None:
            return Output()
        if not stream.is_replaced:
            self._doubt(stream.peer, now)
        return self._finish(Output(events=[ev.StreamEnded(stream.peer, stream.is_dialled)]), now)

    def handle_no_stream(self, peer: Address, now: Instant) -> Output:
        """Take the news that a peer could not be dialled for a stream, or did not take it."""
        self._streams.not_opened(peer, now.mono)
        self._doubt(peer, now)
        return self._finish(Output(), now)

    def _doubt(self, peer: Address, now: Instant) -> None:
        if peer in self.table:
            self.membership.detector.doubt(peer, now.mono)

    def handle_failure(self, peer: Address, failure: Failure, now: Instant) -> Output:
        """Take the news that a call failed before a line was read."""
        if failure.reason in ("refused", "reset"):
            self._standing.heard(now.mono)
        judged = self.merge.failure(peer, self._calls.under_way(peer), failure, now)
        return self._finish(self._end_call(peer, judged, now), now)

    # Joining.

    def handle_join(
        self,
        addresses: Sequence[Address],
        now: Instant,
        found: Mapping[str, Sequence[Address] | str] | None = None,
    ) -> Output:
        """Call what the names of `node.join` stand for; once one has answered, only those yet unknown.

        `found` has the addresses of each name, or why it has none; without it the names are addresses.
        """
        names = {str(address): [address] for address in addresses} if found is None else found
        out = Output(events=self._joining.note_lookup(names))
        for address in self._joining.to_pull(addresses):
            if self._calls.may_open(address):
                out.effects.append(self._first_call(address, Purpose.JOIN, now))
        return self._finish(out, now)

    def _first_call(self, peer: Address, purpose: Purpose, now: Instant) -> Call:
        """Call a node that may be unknown: in silence, unless only nodes of ours can answer."""
        request = self.merge.pull_line(now) if self._calls.is_closed else b""
        return self._calls.open(peer, purpose, now, request)

    # Callers and streams.

    def answer(self, caller: str, request: bytes, now: Instant) -> bytes | Iterator[Step] | None:
        """Return what a caller (its IP) gets for its first line, b"" if it said nothing.

        None: the caller asks for a stream, and `handle_caller` takes it from there, or the caller asks a
        question for `handle_question`.
        """
        self._standing.called(caller, speaks=bool(request))
        if request.startswith((b"#stream ", QUESTION)):
            return None
        self._hearsay.called_from(caller, now)
        lie = self.adversary.answer(caller, request, now)
        return self.merge.answer_to(caller, request, now) if lie is None else lie

    def handle_caller(
        self, number: int, host: str, request: bytes, now: Instant, vouched: frozenset[str] | None = None
    ) -> Output:
        """Take a caller from `host` (its IP) that asks for a stream; `vouched` as in `problem_at`."""
        hello = read_hello(request)
        problem: ev.CallerProblem | None = "bad_hello"
        if hello is not None and hello.caller != self.own.address:
            problem = self.membership.problem_at(hello.caller, host, vouched)
            problem = problem or self._own.problem_of(hello, now)
        if hello is None or problem is not None:
            named = hello.caller if hello is not None else None
            out = Output([CloseStream(number)], [ev.CallerRefused(host, problem or "bad_hello", named)])
            if hello is not None and problem == "bad_signature":
                # It may have signed for another cluster. Its own answer tells.
                out.events += self._beliefs.called(hello.caller, now)
            return self._finish(out, now)
        caller = hello.caller
        member = self.table.get(caller)
        is_proven = member is not None and member.word is not None and member.word.key == hello.key
        stream = Stream(caller, host, is_dialled=False, is_proven=is_proven, since=now.mono, key=hello.key)
        over = self._streams.accepted(number, stream)
        out = Output(events=[ev.StreamOpened(caller, dialled=False)])
        if over is not None:
            self._sender.end(over, out, now)
        if over != number:
            out.effects.append(Send(number, self.table.say_own() + self._farewell))
        if not self.membership.detector.is_callable(caller):  # perhaps what was between them is mended
            self.membership.detector.doubt(caller, now.mono)
        if not is_proven:
            out.events += self._beliefs.called(caller, now, hello.key)
            if member is None and caller in self.table:  # it was lost
                self._streams.key_shown(caller, hello.key)
        return self._finish(out, now)

    def handle_stream(self, number: int, peer: Address, now: Instant) -> Output:
        """Take a stream that this node dialled; the interpreter names it by a number."""
        if self.membership.shuns(peer) or peer not in self.table:  # since it was dialled
            self._streams.not_opened(peer, now.mono)
            return self._finish(Output([CloseStream(number)]), now)
        out = Output(events=[ev.StreamOpened(peer, dialled=True)])
        replaced = self._streams.opened(number, peer, now.mono)
        for over in replaced:
            out.effects.append(Send(over, END + b"\n"))
            self._sender.end(over, out, now)
        out.effects.append(Send(number, self.own.line + b"\n" + self._farewell))
        if replaced:  # nothing was missed
            return self._finish(out, now)
        # Later news comes on the stream. Pulled any earlier, what came in between would be missed.
        if self._comparisons.begin_stream(number):
            out.effects.append(Send(number, self.merge.pull_line(now) + b"\n"))
        elif self._calls.may_open(peer):
            out.effects.append(self._calls.open(peer, Purpose.CHECK, now, self.merge.pull_line(now)))
        return self._finish(out, now)

    def handle_question(
        self, host: str, request: bytes, now: Instant, vouched: frozenset[str] | None = None
    ) -> Output:
        """Take a question from `host`, as in `handle_caller`. The event tells whether to answer it."""
        question = read_message(request)
        if question is None or not question.is_question:
            return Output(events=[ev.CallerRefused(host, "bad_line")])
        problem = self.membership.problem_at(question.sender, host, vouched)
        if problem is None and question.to != str(self.own.address):
            problem = "not_for_this_node"
        if problem is None:
            heard = self.messages.hear(request, now)
            problem = None if isinstance(heard, UserMessage) else heard
        if problem is not None:
            return Output(events=[ev.CallerRefused(host, problem)])
        return self._finish(
            Output(events=[ev.QuestionHeard(question.sender, question.name, question.text)]), now
        )

    # What the user asks.

    def connect(self, address: Address, now: Instant) -> Output:
        """Call an address now, not this node's own or a blocked one. Should that fail, it is blacklisted."""
        if address == self.own.address or self.membership.gone.is_blocked(address):
            raise ValueError(f"{address} is this node itself or blocked by hand")
        call = self._calls.get(address)
        if call is not None:
            call.purpose = Purpose.USER
            return Output()
        return Output([self._first_call(address, Purpose.USER, now)])

    def set_tags(self, changes: Mapping[str, str], now: Instant) -> Output:
        before = self.own.tags
        tags = with_tags(before, changes)
        if problem := tags_problem(tags, self.own.name):
            raise ValueError(problem)
        out = Output()
        if tags != before:
            self._sender.say(out, now, tags=changes)
            for name, value in changes.items():
                if value != before.get(name, ""):
                    out.events.append(ev.SettingChanged(f"tags.{name}", before.get(name, ""), value))
        return self._finish(out, now)

    def note_check(self, name: str, why: str | None, now: Instant) -> Output:
        """Take why a check of this machine fails, or None if it doesn't, and tell all streams."""
        return self._say_ill(self._own.note_check(name, why, now), now)

    def drain(self, why: str | None, now: Instant) -> Output:
        """Keep this machine out of use for a reason, or use it again for None, and tell all streams."""
        return self._say_ill(self._own.drain(why, now), now)

    def _say_ill(self, is_news: bool, now: Instant) -> Output:
        out, before = Output(), self.own
        if is_news:
            self._sender.say(out, now)
            out.events += health_told(before, self.own)
        return self._finish(out, now)

    def send_event(self, name: str, text: str, tags: Mapping[str, str], now: Instant) -> Output:
        """Send an event to all members with these tags, perhaps this node; ValueError if it can't be."""
        if name.startswith(PROGRAMS):
            raise ValueError(f"names that begin with {PROGRAMS} are for gossipd itself")
        message = self.messages.event(name, text, tags, now)
        heard = ev.UserEventHeard(self.own.address, name, text)
        out = Output(events=[heard] if tags.items() <= self.own.tags.items() else [])
        self._sender.send(out, message.line)
        return self._finish(out, now)

    def tell_notifiers(self, name: str, text: str, now: Instant) -> Output:
        """Send an event to the programs of all nodes with `notify.urls`; ValueError if it is too many."""
        out = Output()
        self._sender.send(out, self.messages.event(PROGRAMS + name, text, {NOTIFIES: "all"}, now).line)
        return self._finish(out, now)

    def block(self, address: Address, now: Instant) -> Output:
        """Blacklist an address for good; no event means that it was already. Not for this node itself."""
        if address == self.own.address:
            raise ValueError(f"{address} is this node itself")
        return self._finish(Output(events=self.membership.block(address, now)), now)

    def unblock(self, address: Address, now: Instant) -> Output:
        """Take an address off the blacklist; no event means that it was not on it."""
        return self._finish(Output(events=self.membership.unblock(address, now)), now)

    def change(self, settings: Settings, now: Instant) -> Output:
        """Take other settings; budgets follow with the next round.

        A round of another length begins at a random phase: all nodes of a cluster may be told at once.
        """
        before, self._settings.now = self._settings.now, settings
        out = Output()
        for key, *both in differences(before, settings):
            out.events.append(ev.SettingChanged(key, *map(without_secrets, both)))
        if settings.gossip.interval_s != before.gossip.interval_s:
            self._tick_at = now.mono + self._rng.uniform(0, settings.gossip.interval_s)
            out.effects.append(Schedule(Timer.ROUND, self._tick_at))
        self.table.use(settings.listener.render_min_s)
        self._joining.follow_settings()
        if settings.gossip.allow != before.gossip.allow:
            out.events += self.membership.exclude()
        self._provenance.use(settings.explain.history, 2 * settings.gossip.max_members)
        if self._own.follow_settings():
            self._sender.say(out, now)
            out.events += self.membership.namesake(self.own)
        return self._finish(out, now)

    # Leaving, and calls that end otherwise.

    def handle_stop(self, now: Instant) -> Output:
        out = Output()
        self._sender.say(out, now, is_leaving=True)
        return out

    def snapshot(self, now: Instant) -> Snapshot:
        """Return what is to be kept across a restart; the caller keeps it."""
        self._kept_version = self._version
        return snapshot.take(self.membership, self._own, self.messages, now)

    def call_begins(self, peer: Address, now: Instant) -> None:
        """Note that a call begins only now: a user was reading that peer's table."""
        self._calls.under_way(peer).began = now.mono

    def abandon_call(self, peer: Address, now: Instant) -> None:
        """Forget an open call that will have no result: the node is stopping, or its caller crashed."""
        self._calls.close(peer, now, answered=None)

    # After every handler.

    def _finish(self, out: Output, now: Instant) -> Output:
        """Add what is due: calls and streams, the record for `explain`, the snapshot to be kept."""
        self._calls.launch(out, now)
        self._learn_more(out, now)
        if any(isinstance(event, ev.MemberBlacklisted) for event in out.events):
            # First, as it says what to make of these deaths.
            out.events[:0] = self._standing.lost(now.mono, has_streams=len(self._streams) > 0)
        ends = (ev.MemberBlacklisted, ev.MemberBlocked, ev.MemberExcluded)
        for peer in [event.member for event in out.events if isinstance(event, ends)]:
            for number in self._streams.with_peer(peer) if self.membership.shuns(peer) else ():
                self._sender.end(number, out, now)
        detector = self.membership.detector
        for suspect in detector.take_unanswered():
            self._sender.send(out, self._signs.question(suspect, now))
        self._sender.catch_up(out, now, detector.is_callable)
        self._provenance.record(out.events, now.wall, self.table)
        if self._settings.now.node.data_dir and self._kept_version not in (None, self._version):
            self._kept_version = None  # until that has been done
            out.effects.insert(0, SaveSnapshot())
        due = min(self._calls.next_due(now), self._streams.next_due())
        if due < self._wake_at:
            self._wake_at = max(due, now.mono + _LOOK_AGAIN_S)
            out.effects.append(Schedule(Timer.WAKE, self._wake_at))
        return out

    @property
    def _version(self) -> int:
        """Another number whenever there is something new to be kept."""
        return self.table.version + self.membership.gone.version + self.messages.version

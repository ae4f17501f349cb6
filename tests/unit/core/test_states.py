"""The member state machine: a node's handlers cause every transition of the table, and no other."""

import pytest
from msgspec.structs import replace

from gossip.core.events import RequestPurpose
from gossip.core.membership.lifecycle import Membership
from gossip.core.states import MEMBERS, TRANSITIONS, Evidence, MemberState, find_transition
from gossip.core.wire.binding import Binding
from gossip.core.wire.messages import encode_suspect
from gossip.core.wire.record import sign_record
from gossip.core.wire.reply import RawReply, ReplyEnd
from tests.support.core.harness import ED, TIMED_OUT, A, B, C, NodeHarness, secret_of

CAUSES = [(state, each.evidence) for each in TRANSITIONS for state in sorted(each.before)]


class Subject:
    """The address A at a node whose neighbour is B. Each `Evidence` has a method that produces it."""

    def __init__(self):
        self.world = NodeHarness(blacklist={"strikes_to_blacklist": 1})
        self.changes = []  # of A: the state before, the evidence, the state after, and the events
        self.connect()

    def connect(self):
        self.node = self.world.node
        self.world.connect_and_reply(B, self.world.record(B, started_at=1))  # a witness after a restart
        self.stream = self.world.open_outbound(B)
        self.node.membership.change_state = self.record_change

    def restart(self):
        self.world.node = self.world.new_node(saved=self.node.snapshot(self.world.now))
        self.connect()

    def record_change(self, address, evidence, *args):
        before = self.state
        events = Membership.change_state(self.node.membership, address, evidence, *args)
        if address == A:
            self.changes.append((before, evidence, self.state, events))
        return events

    @property
    def state(self):
        return self.node.membership.state_of(A)

    def open_request(self):
        """Open a request to A that is not the operator's."""
        self.world.mono += 0.01
        if A not in self.node._requests:
            purpose = RequestPurpose.RETRY if A in self.node.membership.tombstones else RequestPurpose.PROBE
            self.node._requests.open(A, purpose, self.world.now)

    def report(self):
        self.world.mono += 5.0  # ends any back-off of A's network
        self.world.receive(self.stream, self.world.record(A, age_s=0))

    def reply(self):
        self.open_request()
        self.world.reply(A, self.world.record(A, name="web"), self.world.uptime())

    def hello(self):
        self.world.dial_back(A)

    def ack(self):
        if self.state is MemberState.LEFT:  # it has restarted
            self.report()
        if A in self.node.membership.tombstones or self.state is MemberState.RESTORED:
            self.probe_failure()  # draws a nonce
        self.world.receive(self.stream, self.world.ack(A))

    def repeated_proof(self):
        if self.state is MemberState.ALIVE:  # the second ack overtakes the failure of its probe
            self.probe_failure()
            self.ack()
            self.world.wake_after(3.0)
            self.world.mono += 0.01
            self.node._indirect_probes.build_indirect_probe(A, self.world.now)
            self.ack()
            self.world.fail(A, TIMED_OUT)
        else:
            self.ack()
            self.world.wake_after(3.0)
            self.probe_failure()
            self.ack()

    def refutation(self):
        self.world.receive(self.stream, self.world.refutation(A))

    def probe_failure(self):
        self.open_request()
        self.world.fail(A, TIMED_OUT)

    def listed(self):
        self.world.receive(self.stream, encode_suspect(A))

    def no_trace(self):
        self.probe_failure()
        self.world.mono += 60.0
        self.probe_failure()

    def suspicion_timeout(self):
        if self.state is MemberState.RESTORED:
            self.listed()
        if self.state is MemberState.ALIVE:  # only a legacy peer can die of its first failure
            self.configure("blacklist", failures_to_blacklist=1)
            self.world.connect_and_reply(A, self.world.entry(A, age_s=0))
        self.probe_failure()
        if A in self.node.table:
            self.world.mono += 60.0
            self.probe_failure()

    def connect_failure(self):
        self.node.connect(A, self.world.now)
        self.world.fail(A)

    def leave_record(self):
        self.world.receive(self.stream, self.world.record(A, age_s=0, leaving=True))

    def strikes(self):
        stream = self.world.open_inbound(A)[0]
        if self.state in MEMBERS:
            self.world.receive(stream, self.world.forged_record(B))
        else:
            self.world.receive(stream, b"garbage")
            self.world.wake_after(5.0)
            self.world.reply(A, b"garbage")

    def contradiction(self):
        self.node.connect(A, self.world.now)
        reply = RawReply(self.world.record(A, age_s=0).line + b"\n", ReplyEnd.CLOSED, binding=Binding("db"))
        self.node.handle_reply(A, reply, self.world.now)

    def address_taken(self):
        if A in self.node._requests:  # after a probe, a new key would first need the peer's whole table
            self.node.abandon_request(A, self.world.now)
        self.open_request()
        record = sign_record(A, int(1000 * self.world.now.wall), 0, "db", {}, "", secret_of(C), ED)
        self.world.reply(A, record, self.node.local_record.entry)  # it has joined this cluster

    def host_returned(self):
        wall = int(self.world.now.wall)
        record = sign_record(C, 1000 * wall, 0, "web", {}, "", secret_of(C), ED, started_at=wall)
        self.world.connect_and_reply(C, record)

    def block(self):
        self.node.block(A, self.world.now)

    def unblock(self):
        self.node.unblock(A, self.world.now)

    def retire(self):
        self.node.retire(A, self.world.now)

    def not_allowed(self):
        self.configure("gossip", allow=(f"{B.host}/32",))

    def expiry(self):
        if A in self.node._requests:
            self.node.abandon_request(A, self.world.now)
        self.world.tick(2 * 86_400.0)

    def configure(self, section, **values):
        settings = self.world.settings
        self.world.settings = replace(settings, **{section: replace(getattr(settings, section), **values)})
        self.node.apply_settings(self.world.settings, self.world.now)


PATHS = {
    MemberState.UNKNOWN: "",
    MemberState.CANDIDATE: "report",
    MemberState.REJECTED: "report probe_failure",
    MemberState.RESTORED: "reply restart",
    MemberState.MISSING: "reply restart no_trace",
    MemberState.ALIVE: "reply",
    MemberState.SUSPECT: "reply probe_failure",
    MemberState.UNREACHABLE: "reply probe_failure repeated_proof",
    MemberState.DEAD: "reply probe_failure suspicion_timeout",
    MemberState.REPLACED: "reply probe_failure suspicion_timeout host_returned",
    MemberState.FAILED: "connect_failure",
    MemberState.LEFT: "reply leave_record",
    MemberState.BANNED: "reply strikes",
    MemberState.BLOCKED: "block",
}


def subject_in(state):
    subject = Subject()
    for step in PATHS[state].split():
        getattr(subject, step)()
    assert subject.state is state
    subject.changes.clear()
    return subject


def test_no_two_rows_have_the_same_state_and_evidence():
    assert len(CAUSES) == len(set(CAUSES))


@pytest.mark.parametrize(("state", "evidence"), CAUSES)
def test_the_handlers_cause_each_transition_with_its_event(state, evidence):
    subject = subject_in(state)
    getattr(subject, evidence)()
    transition = find_transition(state, evidence)
    after, events = next(change[2:] for change in subject.changes if change[:2] == (state, evidence))
    assert after is transition.after
    assert (type(events[0]) if events else None) is transition.event


@pytest.mark.parametrize("state", MemberState)
def test_evidence_without_a_row_changes_nothing(state):
    subject = subject_in(state)
    for evidence in Evidence:
        if (state, evidence) not in CAUSES:
            assert subject.node.membership.change_state(A, evidence, subject.world.now) == []
            assert subject.state is state


@pytest.mark.parametrize("state", MemberState)
def test_an_address_has_at_most_one_object(state):
    membership = subject_in(state).node.membership
    stores = (membership.candidates, membership.table, membership.tombstones)
    assert [store.get(A).state for store in stores if store.get(A)] == [state] * (state != "unknown")


@pytest.mark.parametrize("state", MemberState)
def test_a_restart_keeps_tombstones_and_forgets_candidates_and_suspicions(state):
    world = subject_in(state).world
    restarted = world.new_node(saved=world.node.snapshot(world.now))
    forgotten = {"candidate": "unknown", "rejected": "unknown"} | dict.fromkeys(MEMBERS, "restored")
    assert restarted.membership.state_of(A) == forgotten.get(state, state)

"""A record that contradicts its member's certificate is never accepted, and only its owner is blamed."""

import msgspec
import pytest
from msgspec.structs import replace

from gossip.core import events as ev
from gossip.core.effects import Timer
from gossip.core.peers import Certification
from gossip.core.snapshot import Snapshot
from gossip.core.wire.address import Address
from gossip.core.wire.binding import UNBOUND, Binding
from gossip.core.wire.messages import SAME, encode_binding_report
from gossip.core.wire.record import sign_record
from gossip.core.wire.reply import RawReply, ReplyEnd
from tests.support.core.harness import (
    ED,
    NO_CONNECTION,
    WALL,
    A,
    B,
    C,
    NodeHarness,
    events_of_type,
    reply_of,
    requested_peers,
    secret_of,
    sent_lines,
)

WEB = Binding("web-1", {"role": "web"})
DB = Binding("web-1", {"role": "db"})
BANNED = {A: "contradicts_certificate"}


class Observer(NodeHarness):
    """A node that knows A with the binding WEB, and has streams to the relays B and C."""

    def __init__(self):
        super().__init__(tls={"mode": "require"})
        self.first = self.describe("web", age_s=50)
        self.ask(self.first, WEB)
        for relay in (B, C):
            self.ask(self.record(relay), UNBOUND)
        self.open_streams()

    def open_streams(self):
        self.relay = self.open_outbound(B)
        self.other = self.open_outbound(C)

    def reply(self, peer, *payloads, binding=UNBOUND):
        return self.node.handle_reply(
            peer, RawReply(reply_of(*payloads).data, ReplyEnd.CLOSED, binding=binding), self.now
        )

    def describe(self, role, age_s=0.0, name="web-1", **options):
        return self.record(A, age_s=age_s, name=name, tags={"role": role}, **options)

    def ask(self, record, binding):
        self.node.connect(record.address, self.now)
        return self.reply(record.address, record, binding=binding)

    def restart(self, *, has_bindings=True):
        saved = msgspec.json.decode(msgspec.json.encode(self.node.snapshot(self.now)), type=Snapshot)
        if not has_bindings:  # as 0.8.0 writes it
            saved = replace(saved, members=tuple(replace(each, binding=None) for each in saved.members))
        self.node = self.new_node(saved=saved)

    def assert_withholds(self, record):
        """Relay a record, and check that it is neither stored nor forwarded, and that nobody is blamed."""
        before = self.node.membership.last_record_of(A)
        out = self.receive(self.relay, record)
        assert self.node.membership.last_record_of(A) == before
        assert record.line not in sent_lines(out).get(self.other, [])
        assert not events_of_type(out, ev.MemberDescribed, ev.MemberBlacklisted, ev.StrikeGiven)
        return out


@pytest.fixture
def world():
    return Observer()


@pytest.mark.parametrize("claim", [{"role": "db"}, {"role": "web", "name": "db-1"}, {"role": ""}])
@pytest.mark.parametrize("options", [{}, {"life": 1}, {"leaving": True}])
def test_a_first_hand_contradiction_bans_the_member(world, claim, options):
    out = world.ask(world.describe(**claim, **options), WEB)
    assert world.blacklisted() == BANNED
    assert world.node.membership.last_record_of(A) == world.first
    assert sent_lines(out)[world.other] == [encode_binding_report(A, b"-")]


def test_a_new_node_that_contradicts_its_certificate_is_reported_under_its_certified_name(world):
    world.node.block(A, world.now)
    world.node.retire(A, world.now)
    out = world.ask(world.describe("db", name="db-1"), WEB)
    (view,) = world.node.views.tombstones(world.now)
    assert (view.status, view.name, view.tags) == ("misbehaving", "web-1", {})
    assert "db" not in repr(out.events)


def test_a_banned_member_returns_only_with_a_record_that_agrees(world):
    world.ask(world.describe("db"), WEB)
    world.restart()
    assert not events_of_type(world.ask(world.describe("db"), WEB), ev.MemberBlacklisted)
    assert world.blacklisted() == BANNED
    world.ask(world.describe("web"), WEB)
    assert world.node.views.member(A, world.now).certified == WEB


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("leaving", [False, True])
def test_a_relayed_contradiction_only_causes_a_probe(world, restarts, leaving):
    if restarts:
        world.restart()
        world.open_streams()
    out = world.assert_withholds(world.describe("db", leaving=leaving))
    assert [event.member for event in events_of_type(out, ev.HintReceived)] == [A]


def test_a_free_tag_needs_no_probe(world):
    record = world.record(A, age_s=0, name="web-1", tags={"role": "web", "version": "2"})
    out = world.receive(world.relay, record)
    assert world.accepted_records()[A] == record and A not in requested_peers(out.effects)


@pytest.mark.parametrize("restarts", [False, True])
def test_a_dead_member_that_returns_by_an_ack_keeps_its_binding(world, restarts):
    world.lose(A, NO_CONNECTION)
    if restarts:
        world.restart()
        world.open_streams()
    world.assert_withholds(world.describe("db"))
    world.fail(A, NO_CONNECTION)  # the retry
    world.receive(world.relay, world.ack(A))
    assert world.accepted_records()[A] == world.first and certified_tags(world) == WEB.tags
    world.assert_withholds(world.describe("db", age_s=-1))


@pytest.mark.parametrize("life", [0, 1])
def test_a_change_of_role_raises_no_alarm_and_a_replay_does_not_either(world, life):
    changed = world.describe("db", life=life)
    world.assert_withholds(changed)
    out = world.reply(A, changed, binding=DB)
    assert events_of_type(out, ev.MemberCertified) == [ev.MemberCertified(A, "web-1", {"role": "db"})]
    assert encode_binding_report(A, DB.digest) in sent_lines(out)[world.other]
    world.mono += 10
    if A in requested_peers(world.assert_withholds(world.first).effects):
        world.reply(A, changed, binding=DB)
    assert world.accepted_records()[A] == changed and not world.blacklisted()


def sign(role, incarnation_s, started_at):
    tags = {"role": role}
    return sign_record(A, 1000 * incarnation_s, 0, "web-1", tags, "", secret_of(A), ED, started_at=started_at)


@pytest.mark.parametrize(("started_at", "banned"), [(WALL, BANNED), (WALL - 60, {})])
def test_a_claim_that_only_relays_get_counts_if_the_same_process_made_it(world, started_at, banned):
    world.assert_withholds(sign("db", WALL + 100, started_at))
    world.reply(A, sign("web", WALL + 90, WALL), binding=WEB)
    assert world.blacklisted() == banned


def test_a_forged_claim_cannot_frame_a_member(world):
    genuine = sign("db", WALL + 100, WALL)
    world.ask(world.describe("web", life=1), WEB)  # so that the relayed record has an unknown key
    world.node.membership.probe_queue.start_cooldown(A, world.mono + 60)  # and waits, unverified
    world.receive(world.relay, genuine.line.replace(b"role=db", b"role=dc"))
    world.ask(sign("web", WALL + 90, WALL), WEB)
    assert A not in world.blacklisted()


def test_a_member_cannot_keep_a_claim_from_before_its_binding(world):
    world.ask(world.describe("db", age_s=-30), UNBOUND)
    world.ask(world.first, WEB)
    assert world.accepted_records()[A] == world.first
    world.ask(world.describe("db", age_s=-30), UNBOUND)
    world.node.connect(A, world.now)
    world.reply(A, SAME, binding=WEB)
    assert world.blacklisted() == BANNED and world.node.membership.last_record_of(A) is None


def test_a_bound_member_cannot_shed_its_tags_by_posing_as_a_legacy_peer(world):
    world.node.connect(A, world.now)
    out = world.reply(A, world.entry(A, age_s=0), binding=WEB)
    assert out.finished.against == "no_own_entry" and world.accepted_records()[A] == world.first


def test_members_whose_certificates_are_unknown_are_probed_and_cannot_change_meanwhile(world):
    world.restart(has_bindings=False)
    assert {*requested_peers(world.node.handle_start(world.now).effects)} == {A, B, C}
    world.open_streams()
    world.assert_withholds(world.describe("db"))
    new_state = world.describe("web", age_s=1, state=3)
    world.receive(world.relay, new_state)
    assert world.accepted_records()[A] == new_state


def test_a_report_causes_a_probe_unless_its_binding_is_known_or_its_sender_was_wrong(world):
    def is_probed(binding):
        world.mono += 10
        return A in requested_peers(
            world.receive(world.relay, encode_binding_report(A, binding.digest)).effects
        )

    assert not is_probed(WEB)
    assert is_probed(DB)
    world.reply(A, world.first, binding=WEB)
    assert not is_probed(DB)


def test_a_node_follows_its_own_binding(world):
    world.node.set_tags({"role": "cache", "pool": "a", "free": "1"}, world.now)
    world.node.set_binding(Binding("me", {"role": "web", "pool": ""}), world.now)
    own = world.node.local_record
    assert (own.name, own.tags) == ("me", {"role": "web", "free": "1"})
    for changes in ({"role": "db"}, {"role": ""}, {"pool": "a"}, {"Role": "db"}):
        with pytest.raises(ValueError, match="contradicts this node's certificate"):
            world.node.set_tags(changes, world.now)
    world.node.set_tags({"role": "web", "pool": "", "free": ""}, world.now)
    world.node.set_binding(UNBOUND, world.now)
    assert world.node.local_record.tags == {}


def test_a_relay_cannot_frame_a_member_with_a_record_under_its_own_key(world):
    framed = world.describe("db", age_s=-5, secret=secret_of(B), started_at=WALL)
    assert A in requested_peers(world.assert_withholds(framed).effects)
    world.reply(A, world.describe("web", started_at=WALL), binding=WEB)
    assert not world.blacklisted()


def test_a_displaced_host_leaves_only_by_its_own_signature(world):
    world.ask(world.describe("web", name="web-2", life=1), UNBOUND)
    genuine = world.describe("web", leaving=True)
    other_signature = world.first.line.rpartition(b" ")[2]
    world.receive(world.relay, genuine.line.rpartition(b" ")[0] + b" " + other_signature)
    (host,) = world.node.membership.hosts.displaced
    assert host.has_died
    world.receive(world.other, genuine)
    assert not host.has_died


def certified_tags(world):
    views = world.node.views
    return (views.member(A, world.now) or views.tombstone(A, world.now)).certified_tags


def pass_rounds(world, count):
    """Begin rounds in which A answers nothing, and return the changes of bindings."""
    events = []
    for _ in range(count):
        world.mono += 3
        events += events_of_type(world.node.handle_timer(Timer.ROUND, world.now), ev.MemberCertified)
    return events


@pytest.mark.parametrize("is_dead", [False, True])
@pytest.mark.parametrize("restarts", [False, True])
def test_a_binding_ends_without_a_trusted_certificate(world, restarts, is_dead):
    if is_dead:
        world.lose(A, NO_CONNECTION)
    if restarts:
        world.restart()
    else:
        world.node.review_bindings({(A, DB)}, world.now)
    rounds = 3 if is_dead else 4  # a member's deadline starts with its probe, in the first round
    assert not pass_rounds(world, rounds) and certified_tags(world) == WEB.tags
    world.node.review_bindings((), world.now)  # this does not move the deadline
    assert pass_rounds(world, 1) == [ev.MemberCertified(A, "", {})]
    assert certified_tags(world) == {}
    world.restart()
    assert certified_tags(world) == {}


def test_a_binding_expires_ten_seconds_after_its_probe_however_late_the_round_is(world):
    world.node.review_bindings((), world.now)
    world.mono += 600
    assert A in requested_peers(world.node.handle_timer(Timer.ROUND, world.now).effects)
    for wait_s, tags in ((9, WEB.tags), (2, {})):
        world.mono += wait_s
        world.node.handle_timer(Timer.WAKE, world.now)
        assert certified_tags(world) == tags


def test_a_binding_that_is_still_trusted_needs_no_reply(world):
    world.node.review_bindings({(A, WEB)}, world.now)
    assert not pass_rounds(world, 10) and certified_tags(world) == WEB.tags


def test_a_member_whose_binding_has_ended_cannot_claim_another_role_through_a_relay(world):
    world.node.review_bindings((), world.now)
    assert pass_rounds(world, 5)
    world.assert_withholds(world.describe("db"))
    world.reply(A, world.first, binding=WEB)
    assert certified_tags(world) == WEB.tags


@pytest.mark.parametrize(("count", "interval_s"), [(1, 3), (20, 3), (1000, 3), (20, 30), (20, 3600)])
def test_reachable_members_renew_their_bindings_without_a_gap(count, interval_s):
    role = Binding(tags={"role": "db"})

    class Bound(NodeHarness):
        def reply(self, peer, *payloads):
            return Observer.reply(self, peer, *payloads, binding=role)

    world = Bound(tls={"mode": "require"}, gossip={"interval_s": interval_s})
    for number in range(count):
        peer = Address(f"10.7.{number // 250}.{number % 250 + 1}", 5001)
        world.node.connect(peer, world.now)
        world.reply(peer, world.record(peer, tags=role.tags))
    world.apply_output(world.node.handle_start(world.now))
    world.node.review_bindings((), world.now)
    world.run(60 + interval_s)
    assert not [event for _, event in world.events if isinstance(event, ev.MemberCertified)]
    assert [each.certification for each in world.node.table.members.values()] == [Certification(role)] * count


@pytest.mark.parametrize("mode", ["require", "prefer"])
def test_an_expired_binding_restricts_records_after_a_death_and_an_ack(world, mode):
    settings = world.settings
    world.node.apply_settings(replace(settings, tls=replace(settings.tls, mode=mode)), world.now)
    world.node.review_bindings((), world.now)
    assert pass_rounds(world, 5)
    world.lose(A, NO_CONNECTION)
    world.assert_withholds(world.describe("db"))
    world.fail(A, NO_CONNECTION)  # the retry
    world.receive(world.relay, world.ack(A))
    assert world.accepted_records()[A] == world.first and certified_tags(world) == {}
    world.assert_withholds(world.describe("db", age_s=-1))

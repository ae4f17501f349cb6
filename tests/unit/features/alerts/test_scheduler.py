"""Which node sends an alert, and when: many schedulers in simulated time, with seeded randomness."""

from collections.abc import Callable
from random import Random

import pytest

from gossip.core.effects import Instant
from gossip.core.wire.address import Address
from gossip.features.alerts.budget import BUDGET_ALERTS_MAX, AlertBudget, BudgetCharge
from gossip.features.alerts.claims import AlertKind, DeliveryClaim, incident_fingerprint
from gossip.features.alerts.incidents import Delivery, Incident, IncidentTracker
from gossip.features.alerts.scheduler import AlertScheduler, SenderView, rank_senders
from tests.support.alerts.scheduler_cluster import SchedulerCluster

OWN, LIAR, OTHER = (Address(f"10.0.0.{number}", 5001) for number in (1, 2, 3))

type Scenario = Callable[[SchedulerCluster], object]


def run_with_seeds(scenario: Scenario, until: float = 140.0, size: int = 12) -> list[list[str]]:
    """Run a scenario with several seeds, and return the alerts that the receiver got in each run."""
    found = []
    for seed in range(4):
        stage = SchedulerCluster(size, seed)
        scenario(stage)
        stage.run(until)
        found.append([post.kind for post in stage.posts])
    return found


def flaps(stage: SchedulerCluster) -> None:
    for nth in range(6):
        stage.at(20 * nth, lambda: stage.kill(3))
        stage.at(20 * nth + 10, lambda: stage.start(3))


def flaps_then_recovers(stage: SchedulerCluster) -> None:
    flaps(stage)
    stage.at(120, lambda: stage.start(3))


def all_restart_during_an_outage(stage: SchedulerCluster) -> None:
    stage.kill(3)
    stage.at(30, lambda: stage.restart(*{*range(12)} - {3}))
    stage.at(60, lambda: stage.start(3))


def all_others_are_upgraded(stage: SchedulerCluster) -> None:
    """A rolling upgrade. Each node is down briefly, or for longer than claims are replayed."""
    stage.kill(3, is_silent=stage.rng.random() < 0.5)
    at = stage.rng.uniform(0, 40)
    for node in stage.rng.sample(range(3), 3):
        takes_s = stage.rng.choice((2, 4, 11, 26, 71))
        stage.at(at, lambda node=node, takes_s=takes_s: stage.upgrade(node, takes_s))
        at += takes_s + stage.rng.choice((1, 5, 20))
    stage.at(max(60, at), lambda: stage.start(3))


def receiver_is_down(stage: SchedulerCluster) -> None:
    stage.chat = lambda node: "is away" if stage.now < 100 else "takes"
    stage.kill(3)


def receiver_is_down_until_the_host_recovers(stage: SchedulerCluster) -> None:
    receiver_is_down(stage)
    stage.at(50, lambda: stage.start(3))


def only_some_reach_the_receiver(side: range, some: range) -> Scenario:
    """Partition one side for a minute. Requests from the side without the receiver hang until it heals."""

    def scenario(stage: SchedulerCluster) -> None:
        stage.chat = lambda node: "takes" if node in some or stage.now >= 60 else "hangs"
        stage.cut(side)
        stage.at(60, stage.heal)

    return scenario


def one_is_offline(stage: SchedulerCluster) -> None:
    """The host cannot reach the receiver either. After healing, it reaches the receiver before its peers."""
    stage.chat = lambda node: "is away" if node == 5 and stage.now < 60 else "takes"
    stage.cut({5})
    stage.at(60, stage.heal)


def one_is_offline_again_and_again(stage: SchedulerCluster) -> None:
    """The flapping host sees all its peers flap."""
    stage.chat = lambda node: "is away" if node == 5 and stage.now % 24 < 12 else "takes"
    for nth in range(4):
        stage.at(24 * nth, lambda: stage.cut({5}))
        stage.at(24 * nth + 12, stage.heal)


def delivery_is_unconfirmed(stage: SchedulerCluster) -> None:
    stage.chat = lambda node: "takes, but does not say so"
    stage.kill(3)


@pytest.mark.parametrize(
    ("scenario", "messages"),
    [
        (lambda stage: stage.kill(3), ["lost"]),
        (lambda stage: stage.kill(1, 2, 3, 4), ["lost"]),
        (lambda stage: (stage.kill(3), stage.at(3, lambda: stage.kill(4))), ["lost"]),
        (lambda stage: stage.fail(1, 2, 3), ["lost"]),
        (lambda stage: stage.cut(range(6)), ["lost", "lost"]),  # one alert from each half
        (lambda stage: (stage.cut(range(6)), stage.at(60, stage.heal)), ["lost", "lost", "back"]),
        (only_some_reach_the_receiver(range(6), range(6)), ["lost", "back"]),
        (only_some_reach_the_receiver(range(4), range(4)), ["lost", "back"]),
        (only_some_reach_the_receiver(range(4), range(4, 12)), ["lost", "back"]),
        (lambda stage: (stage.kill(3, is_silent=False), stage.at(12, lambda: stage.start(3))), []),
        (lambda stage: stage.kill(3, is_silent=False), ["lost"]),
        (all_restart_during_an_outage, ["lost", "back"]),
        (lambda stage: (stage.kill(3), stage.at(15, lambda: stage.start(3))), ["lost", "back"]),
        (flaps, ["lost"]),
        (receiver_is_down, ["lost"]),
        (receiver_is_down_until_the_host_recovers, ["back"]),
        (one_is_offline, ["lost", "back"]),
        (one_is_offline_again_and_again, ["lost"]),
        (delivery_is_unconfirmed, ["lost", "again"]),
    ],
)
def test_one_outage_causes_one_alert(scenario: Scenario, messages: list[str]) -> None:
    assert run_with_seeds(scenario) == [messages] * 4


def test_restarts_do_not_change_which_alerts_are_sent() -> None:
    for seed in range(150):
        stage = SchedulerCluster(4, seed)
        all_others_are_upgraded(stage)
        stage.run(420)
        assert [post.kind for post in stage.posts] in (["lost", "back"], ["lost", "again", "back"]), seed


def test_a_host_that_stops_flapping_soon_gets_a_recovery_alert_and_no_reminder() -> None:
    assert run_with_seeds(flaps_then_recovers, until=420) == [["lost", "back"]] * 4


def test_a_flapping_host_gets_no_recovery_alert_until_it_is_stable() -> None:
    """After its first death, timeouts grow, so the host is declared dead less often or never.

    Rarely, two nodes count its failures differently. Both then report the recovery, because a claim
    that comes too early is not trusted.
    """
    twice = 0
    for seed in range(60):
        rng, stage, now = Random(seed), SchedulerCluster(4, seed), 0.0
        stage.chat = lambda node, stage=stage: "is away" if node == 2 and stage.sides(2) else "takes"
        for _ in range(rng.randint(2, 5)):
            late_s = rng.choice([0.0, 2.0, 5.0, 9.0])
            stage.at(
                now, lambda stage=stage, late_s=late_s: (setattr(stage, "late_s", late_s), stage.cut({2}))
            )
            healed = now + rng.uniform(7, 25)
            stage.at(healed, stage.heal)
            now = healed + rng.uniform(4, 17)
        stage.run(healed + 330)
        assert {post.about for post in stage.posts} <= {frozenset({2})}, seed
        back = [post.at > healed for post in stage.posts if post.kind == "back"]
        assert back in ([], [True], [True] * 2), seed
        twice += len(back) > 1
        assert sum(post.kind == "lost" for post in stage.posts) <= 1, seed
    assert twice <= 1


@pytest.mark.parametrize("restarts", [False, True])
def test_a_member_that_invents_failing_services_has_a_budget_and_the_rest_is_counted(restarts: bool) -> None:
    turns, scene, messages = AlertScheduler(OWN), SenderView([OWN], 9), []
    for second in range(600):
        now = Instant(1_800_000_000.0 + second, float(second))
        if restarts and second % 50 == 42:
            kept, turns = turns.snapshot(now), AlertScheduler(OWN)
            turns.restore(*kept, now)
        if second % 5 == 0:
            turns.incidents.record_recovery(LIAR, now, f"shop-{second - 5}")
            turns.incidents.record_failure(LIAR, now, f"shop-{second}")
        if second == 300:
            turns.incidents.record_failure(OTHER, now, is_silent=True)
        order = turns.poll(now, scene)
        order = order and turns.refresh(order, now, scene)
        if order is not None:
            turns.record_sent(order, now, is_confirmed=True)
            messages.append((second, order.kind, {each.member for each in order.incidents}, order.suppressed))
    about_liar = [second for second, _, members, _ in messages if members == {LIAR}]
    assert len(about_liar) == 11 and about_liar[9] < 70 and about_liar[10] > 300
    (about_other,) = [message for message in messages if OTHER in message[2]]
    assert about_other[0] < 310 and about_other[3][LIAR] > 50 * (not restarts)


def test_a_death_is_reported_after_the_service_budget_is_exhausted() -> None:
    budget, sent = AlertBudget(), Instant(1_800_000_000.0, 0.0)
    incidents = IncidentTracker()
    incidents.record_failure(LIAR, sent, "web")
    (web,) = incidents
    for number in range(9):
        budget.charge(BudgetCharge(LIAR, True, OWN, number, 0.0, "web"))
    incidents.record_failure(LIAR, sent)
    (death,) = (each for each in incidents if not each.check)
    assert budget.allowed_at(web) > 0.0 > budget.allowed_at(death)


def test_a_host_drained_just_after_recovering_gets_a_recovery_alert() -> None:
    turns, scene, messages = AlertScheduler(OWN), SenderView([OWN], 9), []
    for second in range(90):
        now = Instant(1_800_000_000.0 + second, float(second))
        if second == 1:
            turns.incidents.record_failure(OTHER, now)
        elif second == 40:
            turns.incidents.record_recovery(OTHER, now)
        elif second == 45:
            turns.incidents.update_checks(OTHER, now, (), None)
        order = turns.poll(now, scene)
        if order is not None:
            turns.record_sent(order, now, is_confirmed=True)
            messages.append(order.kind)
    assert messages == ["lost", "back"]


@pytest.mark.parametrize(("still_fails", "follow"), [(True, []), (False, ["back"])])
def test_a_graceful_restart_does_not_repeat_a_service_alert(still_fails: bool, follow: list[str]) -> None:
    turns, scene, messages = AlertScheduler(OWN), SenderView([OWN], 9), []
    for second in range(200):
        now = Instant(1_800_000_000.0 + second, float(second))
        if second == 1:
            turns.incidents.record_failure(OTHER, now, "web")
        elif second == 30:
            turns.incidents.record_leave(OTHER, now)
        elif second == 90:
            turns.incidents.record_recovery(OTHER, now)
            (turns.incidents.record_failure if still_fails else turns.incidents.record_recovery)(
                OTHER, now, "web"
            )
        order = turns.poll(now, scene)
        if order is not None and turns.refresh(order, now, scene):
            turns.record_sent(order, now, is_confirmed=True)
            messages.append((order.kind, second > 90))
    assert messages == [("lost", False), *((kind, True) for kind in follow)]


def test_a_long_rack_outage_causes_failure_reminder_and_recovery_alerts() -> None:
    def rack(stage: SchedulerCluster) -> None:
        stage.kill(1, 2, 3, 4)
        stage.at(600, lambda: stage.start(1, 2, 3, 4))

    assert run_with_seeds(rack, until=700) == [["lost", "again", "back"]] * 4


def test_a_sender_that_dies_in_its_turn_is_reported_with_the_others() -> None:
    for seed in range(20):
        stage = SchedulerCluster(12, seed)
        stage.chat = lambda node, stage=stage: "kills" if stage.dead == {3} else "takes"
        stage.kill(3)
        stage.run(40)
        (post,) = stage.posts
        assert post.about == stage.dead and len(stage.dead) == 2


def test_a_false_claim_delays_an_alert_but_does_not_suppress_it() -> None:
    for seed in range(4):
        honest, stage = SchedulerCluster(12, seed), SchedulerCluster(12, seed)
        honest.kill(3)
        honest.run(20)
        stage.liars = {honest.posts[0].sender}
        stage.kill(3)
        stage.run(320)
        (post,) = stage.posts
        assert post.kind == "again" and post.sender not in stage.liars and post.at < 315


def dies_twice(stage: SchedulerCluster) -> None:
    for at in (0, 40):
        stage.at(at, lambda: stage.kill(3))
        stage.at(at + 20, lambda: stage.start(3))


def one_of_two_is_back(stage: SchedulerCluster) -> None:
    stage.kill(3, 4)
    stage.at(30, lambda: stage.start(3))


def one_dies_while_another_waits_for_its_budget(stage: SchedulerCluster) -> None:
    for turns in stage.schedulers:
        for number in range(4):
            turns._budget.charge(BudgetCharge(stage.nodes[4], False, OWN, number, 0.0))
    stage.kill(4)
    stage.at(100, lambda: stage.kill(3))


@pytest.mark.parametrize(
    ("scenario", "kind", "at"),
    [
        (lambda stage: stage.kill(3), "lost", 8),
        (lambda stage: stage.kill(3, is_silent=False), "lost", 8),
        (dies_twice, "back", 75),
        (one_of_two_is_back, "back", 60),
        (one_dies_while_another_waits_for_its_budget, "lost", 103),
    ],
)
def test_a_claim_before_the_senders_turn_is_not_trusted(
    scenario: Scenario, kind: AlertKind, at: float
) -> None:
    honest, stage = SchedulerCluster(12, 0), SchedulerCluster(12, 0)
    scenario(honest)
    honest.run(200)
    told = [(post.sender, post.kind) for post in honest.posts]
    assert kind in dict(told).values()
    scenario(stage)
    for liar in {*range(12)} - {3, 4, *dict(told)}:
        stage.at(at, lambda liar=liar: stage.claim(liar, kind, 3))
    stage.run(200)
    assert [(post.sender, post.kind) for post in stage.posts] == told


def test_a_backdated_failure_does_not_change_the_sender_order() -> None:
    honest = SchedulerCluster(12, 0)
    honest.kill(3)
    honest.run(20)
    first = honest.posts[0].sender
    for liar in {*range(12)} - {3, first}:
        stage = SchedulerCluster(12, 0)
        stage.kill(3)
        stage.at(3, lambda stage=stage, liar=liar: stage.fail(liar, since_s=3600.0 * (1 + liar)))
        stage.at(8, lambda stage=stage, liar=liar: stage.claim(liar, "lost", 3, liar))
        stage.run(30)
        assert [post.sender for post in stage.posts if 3 in post.about] == [first], liar


@pytest.mark.parametrize("honest", [False, True])
def test_a_restarted_node_trusts_missed_claims_only_with_several_witnesses(honest: bool) -> None:
    turns, scene, messages = AlertScheduler(OWN), SenderView([OWN, LIAR], 9), []
    sender = Address("10.0.0.9", 5001)
    for second in range(60):
        now = Instant(1_800_000_000.0 + second, float(second))
        if second == 1:
            turns.incidents.record_failure(OTHER, now, "web")
            (web,) = turns.incidents
            web.deliveries["lost"] = web.deliveries["again"] = Delivery(now.mono, sender)
        elif second == 10:
            turns.incidents.record_recovery(OTHER, now, "web")
            turns.pause(now, 20.0)
        elif second == 20:
            turns.incidents.record_claim(
                sender, DeliveryClaim("back", int(1000 * now.wall), True, [web.fingerprint]), now
            )
        elif second == 30:
            turns.incidents.presume_reported(dict.fromkeys([sender, LIAR][: 1 + honest], 0.0), 5.0, now)
        order = turns.poll(now, scene)
        if order is not None:
            turns.record_sent(order, now, is_confirmed=True)
            messages.append(order.kind)
    assert messages == ["back"] * (not honest)


@pytest.mark.parametrize(("started", "messages"), [(20.0, ["lost"]), (0.0, [])])
def test_a_restarted_node_reports_a_service_only_if_all_peers_were_down_too(
    started: float, messages: list[str]
) -> None:
    """No peer then claims an alert. A peer that stayed up may have had the claim from a departed sender."""
    turns, scene, found = AlertScheduler(OWN), SenderView([OWN, LIAR], 9), []
    for second in range(150):
        now = Instant(1_800_000_000.0 + second, float(second))
        if second == 50:
            turns.incidents.record_failure(OTHER, now, "web", since_s=40.0)
            turns.incidents.presume_reported({LIAR: 1_800_000_000.0 + started}, 0.0, now)
        order = turns.poll(now, scene)
        if order is not None:
            turns.record_sent(order, now, is_confirmed=True)
            found.append(order.kind)
    assert found == messages


def test_the_alert_budget_remembers_only_as_many_alerts_as_affect_the_delay():
    budget = AlertBudget()
    for number in range(1000):
        budget.charge(BudgetCharge(LIAR, True, LIAR, number, float(number), "web"))
    remembered = budget.snapshot(Instant(0.0, 0.0))
    assert [each.alert_id for each in remembered] == list(range(1000 - BUDGET_ALERTS_MAX, 1000))
    assert budget.allowed_at(Incident(LIAR, "web", False, 1000.0, 1000.0, 1000.0)) == 999.0 + 14_400.0


@pytest.mark.parametrize("service", ["", "web"])
def test_claims_for_failures_too_short_to_report_use_up_no_budget(service: str) -> None:
    """The first sender claims an alert for each of 21 brief failures. Then member 3 really fails."""
    stage = SchedulerCluster(25, 0)

    def blip(member: int) -> None:
        now = Instant(1_800_000_000.0 + stage.now, stage.now)
        fingerprint = incident_fingerprint(stage.nodes[member], service)
        for scheduler in stage.schedulers:
            scheduler.incidents.record_failure(stage.nodes[member], now, service)
            scheduler.incidents.record_recovery(stage.nodes[member], now, service)
            claim = DeliveryClaim("lost", int(1000 * now.wall) + 1, True, [fingerprint])
            scheduler.incidents.record_claim(liar, claim, now)
            scheduler.due_at = stage.now

    liar = rank_senders(stage.nodes, 1_800_000_000.0)[0]
    for member in range(4, 25):
        stage.at(member / 10, lambda member=member: blip(member))
    stage.at(5, lambda: stage.fail(3) if service else stage.kill(3))
    stage.run(30)
    assert [post.kind for post in stage.posts if 3 in post.about] == ["lost"]


def test_alerts_about_other_members_delay_a_waiting_incident_only_once() -> None:
    budget, waiting = AlertBudget(), Incident(OTHER, "web", False, 100.0, 100.0, 100.0)
    for number, at in enumerate([*range(30), 1829, 3629, 5429]):
        budget.charge(BudgetCharge(Address("10.9.9.9", 5001 + number), True, LIAR, number, float(at)))
    assert budget.allowed_at(waiting) == 29.0 + 1800.0


@pytest.mark.parametrize("crash_at", [0, 185, 210, 230])
@pytest.mark.parametrize("seed", range(3))
def test_a_partition_causes_no_recovery_alert_for_a_brief_crash(crash_at: int, seed: int) -> None:
    stage = SchedulerCluster(5, seed)

    def observe(what: str) -> None:
        for observer in (1, 2, 4) if crash_at > 200 else (0, 1, 2, 4):
            stage._detect(what, observer, 3)

    stage.at(crash_at, lambda: (stage.dead.add(3), observe("record_failure")))
    stage.at(crash_at + 6, lambda: (stage.dead.clear(), observe("record_recovery")))
    stage.at(200, lambda: stage.cut([0]))
    stage.at(250, stage.heal)
    stage.run(500)
    recoveries = [post for post in stage.posts if post.kind == "back"]
    assert recoveries and not [post for post in recoveries if post.sender != 0 and 3 in post.about]


def test_a_brief_crash_and_a_later_suspicion_are_not_one_long_outage() -> None:
    scheduler = AlertScheduler(OWN)
    scheduler.incidents.record_failure(OTHER, Instant(0, 0))
    scheduler.incidents.record_recovery(OTHER, Instant(6, 6))
    scheduler.incidents.record_suspicion(OTHER, Instant(200, 200))
    scheduler.incidents.record_recovery(OTHER, Instant(204, 204))
    assert not any(scheduler.poll(Instant(at, at), SenderView([OWN], 3)) for at in range(204, 400))


@pytest.mark.parametrize("isolated", range(4))
def test_the_alert_about_a_partition_does_not_cover_a_death_just_after_it(isolated: int) -> None:
    stage = SchedulerCluster(5, 0)

    def die() -> None:
        stage.dead.add(4)
        for observer in range(4):
            stage._detect("record_failure", observer, 4)

    stage.at(200, lambda: stage.cut([isolated]))
    stage.at(240, stage.heal)
    stage.at(250, die)
    stage.run(400)
    assert len([post for post in stage.posts if post.kind == "lost" and [*post.about] == [4]]) == 1

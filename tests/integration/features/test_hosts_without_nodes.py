"""What messages say about simulated hosts that may be at work although their nodes are gone."""

import pytest

from gossip.features.alerts.formatting import AlertContext, compose_alert
from gossip.features.alerts.incidents import Incident
from gossip.features.alerts.scheduler import PendingAlert
from gossip.server.problems.cluster_state import read_alerting_state
from gossip.server.problems.listing import find_host_problems
from tests.integration.features.test_fallback_answers import ONE, TWO, Site
from tests.integration.server.test_directory import OWN, act
from tools.scripted_world import ScriptedWorld


def read_wall(site):
    return site.world.read_clock(site.world.nodes[OWN]).wall


def describe_drain(site):
    problems = find_host_problems(read_alerting_state(site, read_wall(site)))
    return next(each.detail for each in problems if each.kind == "drained")


@pytest.mark.parametrize(("end", "status"), [(ScriptedWorld.kill, "dead"), (ScriptedWorld.stop, "left")])
def test_a_drain_names_a_member_only_while_it_cannot_know(end, status):
    site = Site()
    act(site.world, TWO, "drain", "planned downtime")
    site.world.run_until(41)
    end(site.world, ONE)
    end(site.world, TWO)
    site.world.run_until(50)
    act(site.world, OWN, "drain", "")
    site.world.run_until(200)
    assert f"but one ({status}) cannot learn of the drain" in describe_drain(site)
    site.world.restart(ONE, keep_snapshot=True)
    site.world.run_until(210)
    assert describe_drain(site).startswith("it gets no traffic")
    end(site.world, ONE)
    site.world.run_until(220)
    assert describe_drain(site).startswith("it gets no traffic")
    act(site.world, OWN, "set_health_check_result", "app", "stopped for the maintenance")
    act(site.world, OWN, "drain", "another reason")
    assert describe_drain(site).startswith("it gets no traffic")
    site.world.stop(OWN)
    site.world.restart(OWN, keep_snapshot=True)
    site.observe()
    site.world.run_until(240)
    assert describe_drain(site).startswith("it gets no traffic")


@pytest.mark.parametrize("role", ["web", ""])
def test_a_drain_does_not_name_a_host_of_its_own_role_that_reboots(role):
    site = Site()
    act(site.world, OWN, "set_tags", {"role": role, "http": "81", "redis": "6379"})
    act(site.world, ONE, "set_tags", {"role": role})
    site.world.run_until(41)
    site.world.stop(ONE)
    site.world.run_until(50)
    act(site.world, OWN, "drain", "")
    assert describe_drain(site).startswith("it gets no traffic")


def test_a_drain_does_not_name_a_member_that_has_left_for_good():
    site = Site()
    actor = site.world.nodes[ONE]
    site.world.apply_output(actor, actor.node.handle_stop(site.world.read_clock(actor), is_final=True))
    site.world.kill(ONE)
    site.world.run_until(50)
    act(site.world, OWN, "drain", "")
    assert describe_drain(site).startswith("it gets no traffic")


def describe_loss(site):
    incident = Incident(TWO, "", True, 0.0, read_wall(site), 0.0, 1)
    context = AlertContext(site.members(), read_wall(site), site.blacklist())
    return compose_alert(PendingAlert("lost", [incident]), context).text


def test_a_role_is_healthy_only_if_a_check_for_it_and_all_its_ports_pass():
    def describe_checked(*services):
        site.results.services = [*map(site.status().policy.find_service, services)]
        site.results.declared = dict.fromkeys(services, "tcp://{address}")
        site.run_checks()
        return describe_loss(site)

    unknown = "No web host is known to be healthy. Fallback checks still list"
    site = Site("services.exporter={port_tag='redis', fallback_check='tcp://{address}'}")
    site.world.kill(ONE, silent=True)
    site.world.kill(TWO, silent=True)
    site.world.run_until(70)
    assert describe_checked("exporter").endswith(f"{unknown} exporter on 2 hosts.")
    assert not site.read_all()["page"][str(ONE)].is_in_service
    assert describe_checked("exporter", "other").endswith(f"{unknown} exporter on 2 hosts, other on 2 hosts.")
    assert "Still healthy: web 2/2. Fallback checks still list exp" in describe_checked("shop", "exporter")
    for host in (ONE, TWO):
        site.results.store_failed(host, {"exporter": "failing"})
    assert describe_checked("shop").endswith(f"{unknown} shop on 2 hosts.")
    assert describe_checked().endswith("No web host is known to be healthy.")


@pytest.mark.parametrize("other_has_left", [False, True])
def test_an_alert_claims_only_what_its_sender_knows(other_has_left):
    site = Site("services.shop.port_tag=['http', 'redis']")
    site.world.kill(TWO, silent=True)
    if other_has_left:
        site.world.stop(ONE)
    else:
        site.world.kill(ONE, silent=True)
    site.world.run_until(70)
    assert describe_loss(site).endswith("No web host is known to be healthy.")
    site.run_checks()
    assert describe_loss(site).endswith("Still healthy: web 2/2. Fallback checks still list shop on 2 hosts.")
    site.results.store(TWO, set())
    site.results.store_failed(TWO, {"shop": "failing"})
    assert describe_loss(site).endswith("Still healthy: web 1/2. Fallback checks still list shop on 1 host.")
    site.results.store(ONE, None)
    assert describe_loss(site).endswith("No web host is known to be healthy.")
    site.results.store_failed(ONE, {"shop": "abandoned"})
    assert describe_loss(site).endswith("No healthy web hosts remain.")


def test_the_web_ui_counts_the_hosts_that_a_fallback_check_lists():
    site = Site("services.shop.port_tag=['http', 'redis']")
    site.world.kill(ONE)
    site.world.stop(TWO)
    site.watch(12)
    rows = site.read_all()["page"]
    assert [(rows[str(host)].health_text, rows[str(host)].is_in_service) for host in (ONE, TWO)] == [
        ("dead", True),
        ("left", True),
    ]

"""Real nodes with a role check, and with a check that warns, as their users see them."""

import json
from urllib.request import urlopen

import pytest

from tests.support.polling import wait_until
from tests.support.processes import HOST, LONG_TIMEOUTS, Node, free_ports, settings
from tests.support.setups import SETUPS, Deployment, wait_for_members


def fetch(port, path):
    with urlopen(f"http://{HOST}:{port}{path}") as response:
        return response.read().decode()


@pytest.mark.parametrize("setup", SETUPS)
def test_a_role_moves_at_once_and_survives_a_restart_of_gossipd(spawn, tmp_path, setup):
    site = Deployment(setup, tmp_path, spawn)
    http, *ports = free_ports(3)
    balancer = site.start_node(*settings(services__primary__port_tag="writes"), *LONG_TIMEOUTS)

    def start_database(number, *options):
        # Neither the interval nor these failures would move the role while the test runs.
        check = f'run="exec:test -e {tmp_path}/{number}.primary", every_s=3600, failures=100'
        own = settings(checks__primary=f"{{{check}, sets_tags={{writes=5432}}}}", tags__role="db")
        own += ["--name", f"db-{number}", "--join", balancer.address, *LONG_TIMEOUTS, *options]
        return site.start_node(*own, port=ports[number])

    def list_primaries():
        return [row["name"] for row in balancer.ask_json("members writes=5432")]

    (tmp_path / "0.primary").touch()
    old = start_database(0, *settings(http__listen=f":{http}"))
    new = start_database(1)
    wait_for_members([balancer, old, new])
    assert list_primaries() == ["db-0"]
    assert 'gossipd_role_held{check="primary"} 1.0' in fetch(http, "/metrics")
    assert "only a check can change" in " ".join(new.ask("tags writes=5432"))

    (tmp_path / "0.primary").rename(tmp_path / "1.primary")
    assert new.run("checks") == ["primary  sets writes=5432"]
    wait_until(lambda: list_primaries() == ["db-1"], "the role to move")

    verdict = "primary does not set writes=5432: exit status 1"
    assert any(line.endswith(verdict) for line in old.run("status"))
    assert verdict in fetch(http, f"/page/story?node={old.address}&of={old.address}")
    metrics = fetch(http, "/metrics")
    assert 'gossipd_role_held{check="primary"} 0.0' in metrics and "gossipd_check_passing{" not in metrics
    assert old.ask_json("checks") == {"primary": None}
    role = {"tags": {"writes": "5432"}, "is_held": False, "reason": "exit status 1"}
    assert old.ask_json("status")["roles"] == {"primary": role}
    old.wait_event("role_changed", level="warning", check="primary", tags=role["tags"], reason=role["reason"])
    assert any(line.endswith("(unset writes): exit status 1") for line in old.run("history"))
    assert [each["change"] for each in new.events("role_changed")] == ["gained"]

    assert new.stop() == 0
    (tmp_path / "1.primary").rename(tmp_path / "0.primary")
    former = start_database(1)
    wait_for_members([balancer, former])
    wait_until(lambda: list_primaries() == ["db-0"], "the role to move back")
    assert not balancer.events("member_ill")


def test_a_hint_about_a_command_is_shown_but_is_no_problem(spawn):
    (port,) = free_ports(1)
    node = spawn(Node, port, *settings(checks__web="exec:true check_web /status?json&full"))
    hints = " ".join(each["reason"] for each in node.wait_event("config_warning", 2))
    assert "set warn_exit = 1" in hints and "has no special meaning" in hints
    status = json.loads(node.ask("status --json")[0])
    assert not status["setting_warnings"] and "setting" not in [each["kind"] for each in status["problems"]]


def test_a_warning_alerts_and_a_failure_after_it_alerts_again(spawn, tmp_path):
    def let_plugin_say(text, status):
        (tmp_path / "next").write_text(f"echo '{text}'; exit {status}\n")
        (tmp_path / "next").replace(tmp_path / "plugin")

    def is_usable():
        return all(row["usable"] for row in json.loads(sender.ask("members --json")[0]))

    first, second = free_ports(2)
    let_plugin_say("DISK WARNING - 15% free", 1)
    sender = spawn(Node, first, *settings(notify__urls="exec:true"), *LONG_TIMEOUTS)
    check = settings(checks__disk=f'{{run="exec:sh {tmp_path}/plugin", warn_exit=1, every_s=0.5}}')
    web = spawn(Node, second, "--name", "web", "--join", sender.address, *check, *LONG_TIMEOUTS)
    (alert,) = sender.wait_event("people_told")
    assert "15% free" in alert["text"] and is_usable()
    assert web.ask("checks") == ["disk  warns: DISK WARNING - 15% free"]

    let_plugin_say("DISK CRITICAL - 0% free", 2)
    assert "0% free" in sender.wait_event("people_told", 2)[1]["text"] and not is_usable()

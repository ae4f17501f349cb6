"""`--on` between real nodes: who gets an answer, what it shows, and what it leaves alone."""

import json
import signal

import pytest

from tests.support import launch
from tests.support.polling import wait_until
from tests.support.processes import GOSSIPD, HOST, LONG_TIMEOUTS, environment, free_ports, settings
from tests.support.setups import Deployment, wait_for_members
from tests.support.terminal.emulator import Terminal
from tests.support.tls import write_tls_files

ACCEPT = settings(hooks__accept_from=HOST)


def call(node, *words):
    """Run a command from the command line. Return its exit status, output and standard error."""
    done = launch.run([*GOSSIPD, *words, "--socket", node.address], env=environment(node.home))
    return done.returncode, done.stdout, done.stderr


def start_pair(site, asking=(), answering=()):
    database = site.start_node("--name", "db-1", "--tag", "role=db", *LONG_TIMEOUTS, *answering)
    balancer = site.start_node("--name", "lb-1", "--join", database.address, *LONG_TIMEOUTS, *asking)
    wait_for_members([balancer, database])
    return balancer, database


@pytest.mark.parametrize(("setup", "options"), [("plain", ACCEPT), ("production", [])])
def test_another_hosts_state_is_read_without_a_trace(spawn, tmp_path, setup, options):
    check = "sh -c 'echo >> runs; echo replica of db-2; exit 1'"
    (tmp_path / "db.toml").write_text(
        f'checks.primary = {{run = "exec:{check}", every_s = 3600, sets_tags = {{writes = 6379}}}}\n'
        """hooks.run = ["query=sh -c 'echo >> hooked'"]\n"""
    )
    site = Deployment(setup, tmp_path, spawn)
    balancer, database = start_pair(site, answering=["--config", str(tmp_path / "db.toml"), *options])
    database.ask("drain new disk")
    wait_until(lambda: "replica of db-2" in "".join(database.ask("status")))
    runs = (database.home / "runs").read_text()

    for line, text in {
        "status --on db-1": "replica of db-2",
        "checks --on role=db": "does not set writes=6379",
        "history --since 2h --on db-*": "drain new disk",
        "explain lb-1 --on db-1": f"lb-1 ({balancer.address}) has been healthy",
        "members --on db-1 --tag role=db": "role=db",
        "services --on db-1": "defines no services",
    }.items():
        status, output, _ = call(balancer, *line.split())
        heading, *lines = output.splitlines()
        assert (status, heading) == (0, f"db-1 ({database.address}):"), line
        assert text in output and all(each.startswith("  ") for each in lines), output

    status, output, _ = call(balancer, "status", "--json", "--on", "lb-1", "--on", "db-1")
    rows = [*map(json.loads, output.splitlines())]
    assert [(row["name"], row["address"], row["result"]["name"], row["problem"]) for row in rows] == [
        ("db-1", database.address, "db-1", None),
        ("lb-1", balancer.address, "lb-1", None),
    ]
    assert status == 0
    assert call(balancer, "undrain", "--on", "db-1")[0] == 2
    assert "reserved for gossipd" in call(balancer, "ask", "gossipd:other")[2]
    assert (database.home / "runs").read_text() == runs and not (database.home / "hooked").exists()
    database.stop()
    assert not [each for each in database.events() if each["event"].startswith(("read_", "question_"))]


def issue_pass(site, *hosts):
    file = site.home / "host.pass"
    file.touch(0o600)
    file.write_text(launch.run([*GOSSIPD, "pass", *hosts, *site.secret_options]).stdout)
    return ["--secret", str(file)]


def issue_certificate(site):
    files = write_tls_files(site.home / "tls", HOST)
    return settings(tls__cert=files.cert, tls__key=files.key, tls__ca=files.ca)


@pytest.mark.parametrize("credential", ["none", "pass", "certificate"])
def test_other_credentials_than_the_secret_need_the_setting(spawn, tmp_path, credential):
    site = Deployment("production" if credential == "pass" else "plain", tmp_path, spawn)
    asking, answering = [], []
    if credential == "pass":
        asking, answering = issue_pass(site, HOST), site.secret_options
        site.is_production = False  # each node gets its own credential
    elif credential == "certificate":
        asking = answering = issue_certificate(site)
    balancer, database = start_pair(site, asking, answering)

    for _ in range(3):
        status, output, errors = call(balancer, "status", "--on", "db-1")
        assert status == 1 and f"add {HOST} to that setting on db-1" in output + errors
        assert "hooks.accept_from" in output + errors and "round" not in output + errors
    database.wait_event("read_refused", sender=balancer.address, reason="not_accepted")
    assert call(balancer, "status", "--on", "lb-1")[0] == 0
    assert call(database, "status", "--on", "lb-1")[0] == (0 if credential == "pass" else 1)

    database.ask(f"set hooks.accept_from={HOST}")
    assert call(balancer, "status", "--on", "db-1")[0] == 0


def test_hosts_without_an_answer_follow_the_answers(spawn, tmp_path):
    first, dead, frozen, last = Deployment("production", tmp_path, spawn).start_cluster(
        *LONG_TIMEOUTS, size=4
    )
    dead.kill()
    first.wait_event("member_blacklisted", member=dead.address)
    frozen.popen.send_signal(signal.SIGSTOP)

    status, output, errors = call(first, "status", "--brief", "--on", "*", "--on", "n9")

    headings = [line for line in output.splitlines() if not line.startswith(" ")]
    assert headings[:3] == [
        f"n1 ({first.address}):",
        f"n4 ({last.address}):",
        f"n2 ({dead.address}): it is dead: connection refused",
    ]
    assert headings[3].startswith(f"n3 ({frozen.address}): no answer within")
    assert status == 1 and "no member matches n9" in errors


def test_the_prompt_redirects_the_answers_although_a_word_selects_nobody(tmp_path):
    command = [*GOSSIPD, "--listen", f"{HOST}:{free_ports(1)[0]}", "--name", "lb-1"]
    screen = Terminal(tmp_path, command, rows=40, columns=200)
    try:
        screen.wait(lambda: screen.prompt() == "")
        screen.type(f"status --on lb-1 --on db-1 > {tmp_path}/saved\r")
        screen.wait_line("no member matches db-1")
    finally:
        screen.close()
    assert (tmp_path / "saved").read_text().startswith("lb-1 (")

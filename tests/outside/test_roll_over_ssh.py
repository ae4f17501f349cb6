"""`gossipd roll` and `inventory` against a real sshd: the command, the lock, the outcome and the routes."""

import json
import re
import shlex
import signal
import socket
import subprocess
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from gossip.common.control.client import ControlClient
from gossip.common.control.targets import connect_to_node
from tests.support.deploy.ssh_site import SshSite, ssh_site
from tests.support.polling import wait_until
from tests.support.processes import HOST, HeadlessNode, Process, Spawn, environment, free_ports

ROLL = ("roll", "role=web", "--settle-s=0")
UNTIL_GO = "until [ -e go ]; do sleep 0.1; done"


@pytest.fixture
def site(tmp_path: Path) -> Iterator[SshSite]:
    with ssh_site(tmp_path / "site") as site:
        yield site


def start_web(spawn: Spawn, site: SshSite, number: int, port: int, seed: int) -> HeadlessNode:
    """Start a member that is healthy unless the file `web-N.down` exists."""
    check = f"checks.shop=exec:/bin/sh -c 'test ! -e {site.home}/web-{number}.down'"
    options = ["--tag", "role=web", "--join", f"{HOST}:{seed}", "--set", check, "--set", "health.every_s=1"]
    return spawn(HeadlessNode, port, "--name", f"web-{number}", *options)


@pytest.fixture
def webs(spawn: Spawn, site: SshSite) -> list[HeadlessNode]:
    ports = free_ports(3)
    nodes = [start_web(spawn, site, number, port, ports[0]) for number, port in enumerate(ports, 1)]
    for node in nodes:
        node.wait_event("member_added", 2)
    wait_until(lambda: not any(any(ill(node).values()) for node in nodes), "all to be healthy")
    # Until then, the commands print a note, which `SshSite` would mix with their JSON.
    wait_until(lambda: not any(map(is_waiting, nodes)), "complete member lists")
    return nodes


def is_waiting(node: HeadlessNode) -> bool:
    with closing(ControlClient(connect_to_node(node.address))) as client:
        return bool(client.request(do="look")["waiting"])


def call(node: HeadlessNode, line: str) -> str:
    with closing(ControlClient(connect_to_node(node.address))) as client:
        return str(client.request(do="run", line=line)["lines"][0])


def ill(node: HeadlessNode) -> dict[str, str | None]:
    return {row["name"]: row["ill"] for row in json.loads(call(node, "members --json"))}


def wait_for_text(log: Path, text: str) -> None:
    wait_until(lambda: text in log.read_text(), log.read_text)


def is_running(pid_file: Path) -> bool:
    stat = Path(f"/proc/{pid_file.read_text().strip()}/stat")
    return stat.exists() and " Z " not in stat.read_text()


# The command behaves as under plain ssh.


@pytest.mark.usefixtures("webs")
def test_the_command_sees_what_it_sees_under_plain_ssh(site: SshSite) -> None:
    line = 'echo "$0 $TERM $LC_CTYPE"; tty; (: </dev/tty) 2>/dev/null || echo none; cat; printf "Password: "'
    ssh = [f"{site.home}/here/ssh", "-p", str(site.port), HOST, line]
    plain = subprocess.run(
        ssh, stdin=subprocess.DEVNULL, capture_output=True, text=True, env=environment(site.home)
    )
    result = json.loads(site.run("roll", "web-1", "--settle-s=0", "--json", "--", f"{line}; sleep 1"))
    assert result["output"] == plain.stdout.splitlines()
    assert result["output"][1:] == ["not a tty", "none", "Password: "]


@pytest.mark.usefixtures("webs")
@pytest.mark.parametrize("options", [[], ["--tty"]])
def test_a_background_process_survives_and_may_keep_writing(site: SshSite, options: list[str]) -> None:
    server = f"{UNTIL_GO}; echo late && touch survived"
    site.run("roll", "web-1", "--settle-s=0", *options, "--", f"sh -c '{server}' &")
    (site.home / "go").touch()
    wait_until((site.home / "survived").exists, "the background process")


@pytest.mark.usefixtures("webs")
def test_output_arrives_at_once_and_the_result_survives_a_lost_connection(site: SshSite) -> None:
    line = f"echo run >>runs; printf waiting; {UNTIL_GO}; echo; echo finished; exit 7"
    roll, log = site.start(*ROLL, "--", line)
    wait_for_text(log, "web-1  | waiting\n")
    site.cut_connections()
    (site.home / "go").touch()
    assert roll.wait() == 1
    assert "web-1  | finished\nweb-1  drained: the command failed with status 7\n" in log.read_text()
    assert log.read_text().count("| waiting") == 1 and (site.home / "runs").read_text() == "run\n"


@pytest.mark.usefixtures("webs")
def test_large_output_is_complete(site: SshSite) -> None:
    line = "seq 300000; head -c 20000000 /dev/zero | tr '\\0' x"
    output = json.loads(site.run("roll", "web-1", "--settle-s=0", "--json", "--", line))["output"]
    assert output == [*map(str, range(1, 300_001)), "x" * 20_000_000]


@pytest.mark.usefixtures("webs")
def test_a_command_that_ends_python_programs_by_name_would_spare_its_supervisor(site: SshSite) -> None:
    said = site.run("roll", "web-1", "--settle-s=0", "--", "cat /proc/$PPID/comm")
    assert "web-1  | gossipd-job\n" in said


@pytest.mark.usefixtures("webs")
@pytest.mark.parametrize("options", [[], ["--tty"]])
@pytest.mark.parametrize("child", ["sleep 600", "timeout 600 sleep 600"])  # the second has its own group
def test_a_timeout_ends_the_command_and_its_children(site: SshSite, child: str, options: list[str]) -> None:
    said = site.run(*ROLL, *options, "--timeout-s=3", "--", f"{child} & echo $! >pid; wait", status=1)
    assert "web-1  drained: the command timed out after 3 s; allow more with --timeout-s" in said
    wait_until(lambda: not is_running(site.home / "pid"), "the child to end")


@pytest.mark.usefixtures("webs")
def test_with_a_terminal_any_prompt_is_forwarded_or_else_gets_end_of_file(site: SshSite) -> None:
    roll = (
        "roll",
        "web-1",
        "--settle-s=0",
        "--tty",
        "--",
        'printf "Release? "; read -r it && echo "got $it"',
    )
    assert "web-1  | Release?\n" in site.run(*roll, status=1)
    with closing(site.open_terminal(*roll)) as terminal:
        terminal.wait_line(r"web-1: Release\?")
        terminal.type("v2\r")
        assert terminal.wait_exit() == 0
        assert "web-1  | got v2" in terminal.lines()


# A drain has an owner.


def test_a_second_roll_is_refused_on_every_host_of_the_first(site: SshSite, webs: list[HeadlessNode]) -> None:
    first, log = site.start(*ROLL, "--", f"echo began; {UNTIL_GO}")
    wait_for_text(log, "began")
    for selection in (["role=web", "--force"], ["web-3"]):
        said = site.run("roll", *selection, "--", "touch second", status=1)
        assert re.search(rf"another roll is running on this host \(\S+@\S+, pid {first.pid},", said)
    assert ill(webs[0])["web-1"] == "drained: gossipd roll"
    (site.home / "go").touch()
    assert first.wait() == 0 and not (site.home / "second").exists()


def test_a_drain_by_an_operator_during_the_command_is_kept(site: SshSite, webs: list[HeadlessNode]) -> None:
    roll, log = site.start("roll", "web-1", "--settle-s=0", "--", f"echo began; {UNTIL_GO}")
    wait_for_text(log, "began")
    call(webs[0], "drain new disk")
    (site.home / "go").touch()
    assert roll.wait() == 0
    assert ill(webs[0])["web-1"] == "drained: new disk"


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP])
def test_a_signal_finishes_the_host(site: SshSite, webs: list[HeadlessNode], number: int) -> None:
    roll, log = site.start(*ROLL, "--", f"echo began; {UNTIL_GO}")
    wait_for_text(log, "began")
    roll.send_signal(number)
    wait_for_text(log, "Stopping after the current batch")
    (site.home / "go").touch()
    assert roll.wait() == 130
    assert [line.split() for line in log.read_text().splitlines()[-4:-1]] == [
        ["web-1", "updated", "healthy"],
        ["web-2", "not", "updated", "healthy"],
        ["web-3", "not", "updated", "healthy"],
    ]
    assert not any(ill(webs[0]).values())


def test_closing_the_terminal_finishes_the_host(site: SshSite, webs: list[HeadlessNode]) -> None:
    with closing(
        site.open_terminal(*ROLL, "--", "echo began; sleep 2; echo more; echo run >>runs")
    ) as terminal:
        terminal.wait_line(r"web-1  \| began")
        assert terminal.hang_up_and_wait() == 130
    assert (site.home / "runs").read_text() == "run\n" and not any(ill(webs[0]).values())


def test_a_rollback_starts_with_the_drained_hosts(site: SshSite, webs: list[HeadlessNode]) -> None:
    said = site.run(*ROLL, "--from=web-2", "--at-once=2", "--", "false", status=1)
    assert "web-2 and web-3 remain drained" in said
    results = [*map(json.loads, site.run(*ROLL, "--json", "--", "true").splitlines())]
    assert [each["name"] for each in results] == ["web-2", "web-3", "web-1"]
    assert not any(ill(webs[0]).values())


def test_a_killed_roll_blocks_only_while_its_command_runs(site: SshSite, webs: list[HeadlessNode]) -> None:
    roll, log = site.start(*ROLL, "--", f"echo began; {UNTIL_GO}")
    wait_for_text(log, "began")
    roll.kill()
    roll.wait()
    said = site.run(*ROLL, "--health-timeout-s=1", "--", "true", status=1)
    assert re.search(
        r"still running as process \d+ \(waited 1 s; extend this with --health-timeout-s\)", said
    )
    (site.home / "go").touch()
    site.run("roll", "web-1", "--settle-s=0", "--", "true")
    assert not any(ill(webs[0]).values())


# Status 0 means updated and healthy.


@pytest.mark.parametrize("failure", ["check", "death"])
def test_a_finished_host_that_fails_stops_the_roll(
    site: SshSite, webs: list[HeadlessNode], failure: str
) -> None:
    roll, log = site.start(*ROLL, "--force", "--", f"echo began; mkdir first 2>/dev/null || {UNTIL_GO}")
    wait_for_text(log, "web-2  | began")
    if failure == "check":
        (site.home / "web-1.down").touch()
    else:
        webs[0].kill()
    wait_for_text(log, "web-1  failed after its update: ")
    (site.home / "go").touch()
    assert roll.wait() == 1
    assert re.search(r"\n  web-1 +updated +(shop fails|dead)", log.read_text())
    assert "web-3 was not updated. Resume with --from web-1." in log.read_text()


def test_a_canary_keeps_a_late_crash_from_the_other_hosts(site: SshSite, webs: list[HeadlessNode]) -> None:
    roll, log = site.start(*ROLL, "--canary-s=600", "--at-once=2", "--", "echo run >>runs")
    wait_until(lambda: (site.home / "runs").exists() and not ill(webs[1])["web-1"], log.read_text)
    (site.home / "web-1.down").touch()
    assert roll.wait() == 1
    assert (site.home / "runs").read_text() == "run\n" and "web-1 remains drained" in log.read_text()


def test_a_host_that_joins_is_named_with_a_command_that_works(
    spawn: Spawn, site: SshSite, webs: list[HeadlessNode]
) -> None:
    roll, log = site.start(*ROLL, "--at-once=2", "--", f"echo began; {UNTIL_GO}")
    wait_for_text(log, "began")
    start_web(spawn, site, 4, *free_ports(1), webs[0].port).wait_event("member_added", 3)
    (site.home / "go").touch()
    assert roll.wait() == 0
    notice, command = log.read_text().splitlines()[-2:]
    assert notice.startswith("web-4 joined or returned")
    assert "  web-4  updated  healthy" in site.run(*shlex.split(command)[1:])


# An incomplete member list.


def test_an_incomplete_list_is_an_error(spawn: Spawn, site: SshSite) -> None:
    port, nobody = free_ports(2)
    start_web(spawn, site, 1, port, nobody).wait_event("listener_started")
    for command in (["inventory"], [*ROLL, "--", "touch ran"]):
        assert site.run(*command, status=3).startswith(
            f"gossipd: the member list of {HOST}:{port} is incomplete"
        )
    assert not (site.home / "ran").exists()


# Routes.


@pytest.mark.usefixtures("webs")
def test_an_alias_is_used_only_if_it_leads_to_the_member(site: SshSite) -> None:
    site.configure_ssh(f"Host web-*\n HostName {HOST}\n")
    hosts = json.loads(site.run("inventory"))["_meta"]["hostvars"].values()
    assert sum(each["ansible_host"].startswith("web-") for each in hosts) == 2  # --at keeps its own route
    site.configure_ssh("Host web-*\n HostName 127.0.0.99\n")
    hosts = json.loads(site.run("inventory"))["_meta"]["hostvars"].values()
    assert {(each["ansible_host"], each["ansible_port"]) for each in hosts} == {(HOST, site.port)}
    site.run(*ROLL, "--dry-run", "--", "true")


@pytest.mark.usefixtures("webs")
def test_two_at_once_through_a_jump_host(site: SshSite) -> None:
    jump = f"Host jump\n HostName {HOST}\n Port {site.port}\n"
    site.configure_ssh(f"{jump}Host web-*\n HostName {HOST}\n Port {site.port}\n ProxyJump jump\n")
    site.at = "web-1"
    both = "echo run >>runs; until [ $(wc -l <runs) -ge 2 ]; do sleep 0.1; done"
    assert site.run(*ROLL, "--at-once=2", "--timeout-s=60", "--", both).count("updated  healthy") == 3


def test_ipv6(spawn: Spawn, tmp_path: Path) -> None:
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        pytest.skip("needs IPv6")
    with ssh_site(tmp_path / "site", "::1") as site:
        ports = free_ports(2)
        for port in ports:
            options = ["--no-shell", "--listen", f"[::1]:{port}", "--join", f"[::1]:{ports[0]}"]
            node = spawn(Process, *options, "--tag", "role=web", stdin=subprocess.DEVNULL)
        node.wait_stdout("member_added")
        assert site.run(*ROLL, "--", "echo $SSH_CONNECTION").count(f" ::1 {site.port}\n") == 2
        hosts = json.loads(site.run("inventory"))["_meta"]["hostvars"].values()
        assert [(each["ansible_host"], each["ansible_port"]) for each in hosts] == [("::1", site.port)] * 2

"""`gossipd roll`: order, safety checks and options. `make outside` tests it over ssh and with whole hosts."""

import argparse
import json
import os
import re
import shlex
import subprocess
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from unittest.mock import ANY

import pytest

from gossip.cli.main import main
from gossip.common.control.members import TemplateMember
from gossip.common.usage.selector import parse_selector
from gossip.ops.deploy import member_list
from gossip.ops.deploy.roll_options import build_parser, format_command_for, parse_arguments
from gossip.ops.deploy.roll_plan import (
    find_blocker,
    order_by_rack,
    plan_batches,
    read_members,
    select_members,
)
from tests.support.deploy.ssh_site import SshSite, ssh_site
from tests.support.polling import wait_until
from tests.support.processes import GOSSIPD, HeadlessNode, Spawn, environment, free_ports
from tests.support.rows import decode_view
from tests.support.terminal.emulator import Terminal


def member(name: str, ill: str = "", health: str = "ok", **tags: str) -> TemplateMember:
    address, drained = f"10.0.0.{sum(name.encode())}", ill.partition("drained: ")[2] or None
    return TemplateMember(
        f"{address}:5001", "", address, 5001, name, name, tags, 0, health, True, ill, drained
    )


def names(members: list[TemplateMember]) -> str:
    return " ".join(each.name for each in members)


# Selection and order.


def test_order_is_stable_and_alternates_racks() -> None:
    racks = {"web-1": "a", "web-2": "a", "web-3": "a", "web-10": "b", "web-11": "b", "web-12": "c"}
    group = [member(name, rack=rack) for name, rack in racks.items()]
    order = order_by_rack(group)
    assert names(order) == "web-1 web-10 web-2 web-12 web-11 web-3"
    assert order == order_by_rack(group[::-1])
    two_of_a = [member(name, rack=rack) for name, rack in {"a1": "a", "a2": "a", "b": "b", "c": "c"}.items()]
    assert names(order_by_rack(two_of_a)) == "a1 b c a2"  # three at once are of three racks
    assert names(order_by_rack([member("web-10"), member("web-9"), member("db")])) == "db web-9 web-10"


def test_members_with_the_same_name_are_identified_by_address() -> None:
    twins = [replace(member("web-1"), id=f"[fd00::{at}]:5001", address=f"[fd00::{at}]:5001") for at in (1, 2)]
    assert names(select_members(twins, parse_selector(["web-1"]))) == "[fd00::1]:5001 [fd00::2]:5001"
    assert select_members(twins, parse_selector(["[fd00::2]:5001"])) == twins[1:]


@pytest.mark.parametrize(
    ("words", "found"),
    [
        ("role=web", "web-1 web-2"),
        ("role=web zone=b", "web-2"),
        ("role=web zone=", "web-1"),
        ("web-1 db", "web-1 db"),
        ("web-*", "web-1 web-2"),
        ("web", ""),  # a part of a name is no name
        ("role=wbe", ""),
    ],
)
def test_a_group_has_all_tags_and_one_of_the_names(words: str, found: str) -> None:
    everybody = [member("web-1", role="web"), member("web-2", role="web", zone="b"), member("db", role="db")]
    assert names(select_members(everybody, parse_selector(words.split()))) == found


@pytest.mark.parametrize(
    ("others", "why"),
    [
        ([member("web-2")], ""),
        ([member("web-2"), member("web-3", "drained: new disk")], ""),
        ([member("web-3", "drained: new disk")], "no other host in the group would remain in service"),
        ([member("web-2"), member("web-3", "shop fails: x")], "web-3 is out of service: shop fails: x"),
        (
            [member("web-2"), member("web-3", "drained: gossipd roll")],
            "web-3 is out of service: drained",
        ),
        ([member("web-2"), member("web-3", health="dead")], "web-3 is dead"),
        ([], ""),
    ],
)
def test_no_host_is_drained_while_others_are_unavailable(others: list[TemplateMember], why: str) -> None:
    first = member("web-1")
    found = find_blocker([first, *others], [first])
    assert found.startswith(why) and bool(found) == bool(why)


def test_draining_a_whole_group_at_once_is_blocked() -> None:
    both = [member("web-1"), member("web-2")]
    assert find_blocker(both, both) == "no other host in the group would remain in service"


@pytest.mark.parametrize("ill", ["shop fails: x", "drained: gossipd roll"])
def test_a_broken_host_may_always_be_updated(ill: str) -> None:
    group = [member("web-1", ill), member("web-2", ill), member("web-3", health="dead")]
    assert find_blocker(group, group[:1]) == ""


def test_broken_hosts_come_first_and_a_canary_is_alone() -> None:
    ills = ["", "drained: new disk", "shop fails: x", "", "drained: gossipd roll"]
    group = [member(name, ill) for name, ill in zip("abcde", ills, strict=True)]
    assert [*map(names, plan_batches(group, 3, has_canary=False))] == ["e c", "a b d"]
    assert [*map(names, plan_batches(group, 2, has_canary=True))] == ["e", "c", "a b", "d"]
    assert [*map(names, plan_batches(group[:2], 2, has_canary=True))] == ["a", "b"]


def test_a_starting_member_is_not_taken_for_a_drained_one_if_its_record_is_full() -> None:
    row = {"name": "", "tags": {}, "state": 0, "status": "ok"}
    starting = {"ill": "drained: starting: waiting for shop", "drained": "starting: waiting for shop"}
    rows = [{**row, "address": "10.0.0.1:5001"}, {**row, **starting, "address": "10.0.0.2:5001"}]
    first, second = read_members(decode_view({"address": "10.0.0.1:5001", "rows": rows})).values()
    assert "out of service: starting" in find_blocker([first, second, member("web-3")], [first])


# Nodes on this host, which need no ssh.


@pytest.fixture
def webs(spawn: Spawn, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[list[HeadlessNode]]:
    """Three members that are healthy while the file `up` exists; with `late`, for one more check."""
    (tmp_path / "up").touch()
    ports = free_ports(3)
    options = ["--tag", "role=web", "--join", f"127.0.0.1:{ports[0]}"]
    check = "test -e up || { echo is down; exit 1; }; test ! -e late || rm -f up late"
    options += ["--set", f"checks.shop=exec:/bin/sh -c 'cd {tmp_path}; {check}'"]
    nodes = [
        spawn(HeadlessNode, port, "--name", f"web-{number}", *options) for number, port in enumerate(ports, 1)
    ]
    for node in nodes:
        node.wait_event("member_added", 2)
    yield nodes


def ill(node: HeadlessNode, capfd: pytest.CaptureFixture[str]) -> dict[str, str]:
    capfd.readouterr()
    assert main(["members", "--json", "--socket", node.address]) == 0
    return {row["name"]: row["ill"] for row in json.loads(capfd.readouterr().out)}


def test_roll_finds_its_own_node_at_the_given_path(
    spawn: Spawn, tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = tmp_path_factory.mktemp("s") / "ctl"
    node = spawn(HeadlessNode, *free_ports(1), "--name", "web-1", "--set", f"control.socket={path}")
    node.wait_event("control_opened")
    monkeypatch.chdir(path.parent)
    for number, target in enumerate([str(path), path.name]):
        done = path.with_name(f"done-{number}")
        assert main(["roll", "web-1", "--socket", target, "--settle-s=0", "--", "touch", str(done)]) == 0
        assert done.exists()


def test_a_wrong_path_does_not_lead_to_the_service(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(member_list.targets, "may_use_service", lambda: True)
    monkeypatch.setattr(member_list, "SERVICE_SOCKET", tmp_path / "service")
    assert member_list.connect_local_node(str(tmp_path / "service"), may_change=False) is None  # needs sudo
    with pytest.raises(member_list.SocketError, match="typo"):
        member_list.connect_local_node(str(tmp_path / "typo"), may_change=False)


def test_broken_release_reaches_only_one_host(
    webs: list[HeadlessNode], tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    roll = ["roll", "role=web", "--socket", webs[0].address, "--settle-s=0", "--health-timeout-s=0.1"]
    assert main([*roll, "--settle-s=2", "--", f"echo restart; touch {tmp_path}/late"]) == 1
    assert capfd.readouterr().out.splitlines() == [
        "web-1  | restart",
        "web-1  drained, restarted: health check shop failed: is down "
        "(waited 0.1 s; extend this with --health-timeout-s)",
        "State of the hosts:",
        ANY,
        ANY,
        ANY,
        "Stopped. web-1 remains drained; web-2 and web-3 were not updated. Resume with --from web-1.",
    ]
    assert main(["call", "drain", "new disk", "--socket", webs[1].address]) == 0
    (tmp_path / "up").touch()
    assert main([*roll, "--json", "--", "touch", f"{tmp_path}/a  b"]) == 0
    assert (tmp_path / "a  b").exists()
    assert ill(webs[2], capfd) == {"web-1": None, "web-2": "drained: new disk", "web-3": None}
    assert main([*roll, "--from", "web-3", "--", "exit 7"]) == 1
    assert "web-3  drained: the command failed with status 7\n" in capfd.readouterr().out
    with pytest.raises(SystemExit):
        main([*roll, "--from", "web-9", "--", "true"])
    assert "--from must be one of web-1, web-2 and web-3, found web-9" in capfd.readouterr().err
    assert main(["call", "undrain", "--socket", webs[2].address]) == 0
    wait_until(lambda: not ill(webs[0], capfd)["web-3"])
    assert main(["roll", "web-1", "web-9", *roll[2:], "--dry-run", "--", "true"]) == 0
    assert capfd.readouterr().err == "no member matches web-9\n"
    with pytest.raises(SystemExit):
        main(["roll", "role=Web", *roll[2:], "--dry-run", "--", "true"])
    assert "omitting web-1, which DNS would match: role=web differs in case" in capfd.readouterr().err


@pytest.mark.parametrize(
    ("setting", "words", "refusal"),
    [
        ("health.fail_open=unsure", ["role=db"], "no other host can take over role=db from db-1"),
        ("health.fail_open=false", ["role=db"], "no other host can take over role=db from db-1"),
        ("health.keep_ill=true", ["db*"], "would still return db-1 (health.keep_ill is set)"),
        ("health.fail_open=unsure", ["role=db", "--force"], ""),
        ("health.fail_open=unsure", ["db-1"], ""),
    ],
)
def test_the_only_host_of_a_role_is_updated_only_by_name_or_by_force(
    spawn, tmp_path, capfd, setting, words, refusal
):
    first, second = free_ports(2)
    options = ["--name", "db-1", "--tag", "role=db", "--set", setting, "--join", f"127.0.0.1:{first}"]
    spawn(HeadlessNode, first)
    node = spawn(HeadlessNode, second, *options, "--set", 'checks.disk={run="exec:false", affects=[]}')
    node.wait_event("control_opened")
    node.wait_event("member_added")
    roll = ["roll", *words, "--socket", node.address, "--settle-s=0"]
    assert main([*roll, "--", "touch", f"{tmp_path}/done"]) == (1 if refusal else 0)
    out, err = capfd.readouterr()
    assert refusal in err
    assert ("warning: no other host can take over" in out) == (not refusal)
    assert (tmp_path / "done").exists() == (not refusal)


@pytest.mark.parametrize(
    ("line", "status"),
    [
        ("ROLL -- sh <script", 2),
        ("cat script | ROLL -- sh -s", 2),
        ("cat script | ROLL --dry-run -- sh", 2),
        ("ROLL -- sh <<END\ntrue\nEND", 2),
        ("ROLL -- sh <>silent", 2),
        ("ROLL -- 'test $(wc -c) = 0' <>silent", 0),
        ("ROLL -- 'cat >/dev/null' <<END\ntrue\nEND", 1),
        ("ROLL --tty -- 'sh || false' <<END\ntrue\nEND", 1),
        ("true | ROLL -- cat", 0),
        ("while read -r _; do ROLL -- true; done <script | grep -c 'command done' | grep -x 2", 0),
        ("cat script | while read -r _; do ROLL -- true; done | grep -c 'command done' | grep -x 2", 0),
    ],
)
def test_a_command_never_succeeds_without_its_input(spawn, tmp_path, line, status):
    node = spawn(HeadlessNode, *free_ports(1), "--name", "web-1")
    node.wait_event("control_opened")
    (tmp_path / "script").write_text("true\ntrue\n")
    os.mkfifo(tmp_path / "silent")
    roll = shlex.join([*GOSSIPD, "roll", "web-1", "--socket", node.address, "--settle-s=0"])
    line = line.replace("ROLL", roll)
    done = subprocess.run(line, shell=True, cwd=tmp_path, capture_output=True, env=environment(tmp_path))
    assert done.returncode == status, done
    assert (b"standard input is not passed" in done.stdout + done.stderr) == bool(status or "while" in line)
    assert (b"remains drained" in done.stdout) == (status == 1)


def test_a_second_roll_by_name_does_not_empty_the_service(webs, tmp_path, capfd):
    def roll(name, *words):
        return main(["roll", name, "--socket", webs[2].address, "--settle-s=0", *words])

    assert roll("web-1", "--", "false") == roll("web-2", "--", "false") == 1  # both stay drained
    assert roll("web-3", "--", "touch", f"{tmp_path}/done") == 1
    assert "no other host can take over role=web from web-3" in capfd.readouterr().err
    assert not (tmp_path / "done").exists()
    assert roll("web-1", "--", "true") == 0, "a drained host can be repaired"


@pytest.mark.parametrize("selection", ["web-1", "role=web"])
def test_a_service_that_stopped_rolls_have_emptied_can_be_repaired(webs, selection):
    options = ["--socket", webs[2].address, "--settle-s=0"]
    for name in ("web-1", "web-2", "web-3"):
        assert main(["roll", name, *options, "--force", "--", "false"]) == 1
    assert main(["roll", selection, *options, "--", "true"]) == 0


# Hosts behind a real sshd, with a stand-in for sudo that asks for a password.

SUDO = """#!/bin/sh
[ "$1" != -n ] || exit 1
if [ "$1" = -S ]; then
    shift
    printf "[sudo] password for ada: "
    read -r password
else
    { : </dev/tty; } 2>/dev/null || { echo "sudo: a terminal is required to read the password"; exit 1; }
    stty -echo </dev/tty; printf "[sudo] password for ada: " >/dev/tty
    read -r password </dev/tty; stty echo </dev/tty
    echo >/dev/tty
fi
[ "$password" = right ] || { echo "sudo: 1 incorrect password attempt"; exit 1; }
exec "$@"
"""


@pytest.fixture
def site(tmp_path: Path) -> Iterator[SshSite]:
    with ssh_site(tmp_path / "site") as site:
        yield site


@pytest.mark.root
def test_one_password_is_enough_and_ctrl_c_finishes_the_current_host(
    webs: list[HeadlessNode], site: SshSite, tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    site.add_program("sudo", SUDO)
    site.add_program("id", "#!/bin/sh\necho 1000\n")
    command = f"sudo echo new; until [ -e {tmp_path}/go ]; do sleep 0.1; done"

    def interrupted() -> Terminal:
        terminal = site.open_terminal("roll", "role=web", "--settle-s=0", "--from=web-2", "--", command)
        terminal.wait_line(r".*\[sudo\] password for ada:")
        terminal.type("right\r")
        terminal.wait_line(r"web-2  \| new")
        terminal.type("\x03")
        terminal.wait_line("Stopping after the current batch; .*")
        return terminal

    with closing(interrupted()) as terminal:
        terminal.type("\x03")
        assert terminal.wait_exit() == 130
        assert "web-2  drained: interrupted" in terminal.lines()
        stop = "Stopped. web-2 remains drained; web-3 was not updated. Resume with --from web-2."
        assert terminal.lines()[-1] == stop
    with closing(interrupted()) as terminal:
        (tmp_path / "go").touch()
        assert terminal.wait_exit() == 130
        said = terminal.lines()
        assert re.fullmatch(r"web-2  drained, command done, healthy after \d+ s", said[-6])
        assert said[-1] == "Stopped. web-3 was not updated. Resume with --from web-3."
        assert sum("password for" in line for line in said) == 1
    assert ill(webs[0], capfd) == {"web-1": None, "web-2": None, "web-3": None}


# Options.


def parse(argv: list[str]) -> argparse.Namespace:
    return parse_arguments(build_parser(), argv)


@pytest.mark.parametrize("option", ["--timeout-s=0", "--timeout-s=nan", "--canary-s=-1", "--canary-s=inf"])
def test_invalid_durations_are_refused(option: str, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit, match="2"):
        parse(["web-1", option, "--", "true"])
    assert option.partition("=")[0] in capsys.readouterr().err.splitlines()[-1]


def test_the_command_for_other_hosts_keeps_the_options_that_apply() -> None:
    args = parse(["role=web", "--from=a", "--at=ada@a:22", "--tty", "--health-timeout-s=90", "--", "a && b"])
    expected = "gossipd roll c d --at ada@a:22 --health-timeout-s 90 --tty -- 'a && b'"
    assert format_command_for(args, ["c", "d"]) == expected


def test_health_timeout_has_a_default_and_a_range(capsys: pytest.CaptureFixture[str]) -> None:
    assert parse(["web-1", "--", "true"]).health_timeout_s == 60
    with pytest.raises(SystemExit, match="2"):
        parse(["web-1", "--health-timeout-s=-1", "--", "true"])
    assert "--health-timeout-s must be between 0 and 86400 seconds" in capsys.readouterr().err


def test_options_after_the_separator_belong_to_the_command() -> None:
    assert parse(["web-1", "--", "ls", "--help"]).line == "ls --help"

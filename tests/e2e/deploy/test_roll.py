"""`gossipd roll` and the inventory: order, safety checks and ssh. `make outside` tests with whole hosts."""

from __future__ import annotations

import json
import os
import re
import shutil
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from gossip.cli.main import main
from gossip.deploy.inventory import _ssh_config_for, build_inventory, ssh_destination
from gossip.deploy.roll import _parse_arguments, find_blocker, order_by_rack, select_members
from gossip.discovery.members import Member
from tests.support.processes import GOSSIPD, HeadlessNode, Spawn, free_ports
from tests.support.terminal.emulator import Terminal

PATH = os.environ["PATH"]


def member(name: str, ill: str = "", health: str = "ok", **tags: str) -> Member:
    address, drained = f"10.0.0.{sum(name.encode())}", ill.partition("drained: ")[2] or None
    return Member(f"{address}:5001", "", address, 5001, name, name, tags, 0, health, True, ill, drained)


def names(members: list[Member]) -> str:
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
    twins = [replace(member("web-1"), id=f"[fd00::{at}]:5001") for at in (1, 2)]
    assert names(select_members(twins, ["web-1"])) == "[fd00::1]:5001 [fd00::2]:5001"
    assert select_members(twins, ["[fd00::2]:5001"]) == twins[1:]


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
    assert names(select_members(everybody, words.split())) == found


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
def test_no_host_is_drained_while_others_are_unavailable(others: list[Member], why: str) -> None:
    first = member("web-1", "shop fails: x")  # the command may fix that
    found = find_blocker([first, *others], [first])
    assert found.startswith(why) and bool(found) == bool(why)


def test_draining_a_whole_group_at_once_is_blocked() -> None:
    both = [member("web-1"), member("web-2")]
    assert find_blocker(both, both) == "no other host in the group would remain in service"


def test_tags_cannot_inject_code_into_ansible() -> None:
    liar = member("evil", ansible_ssh_common_args="-oProxyCommand=x", note="{{ lookup('pipe', 'x') }}")
    listed = build_inventory([liar], {liar.id: "ada@evil"})
    assert listed["_meta"]["hostvars"] == {
        "evil": {
            "ansible_host": "evil",
            "ansible_user": "ada",
            "gossipd_address": liar.id,
            "gossipd_state": 0,
            "gossipd_tags": {"ansible_ssh_common_args": "-oProxyCommand=x"},
        }
    }


def test_inventory_uses_member_names_where_possible() -> None:
    called = {"Web-1": "web-1", "db.lan": "node-b", "x.lan": "node-c", "X.lan": "node-d", "a b": "node-e"}
    members = [replace(member(name), hostname=hostname) for name, hostname in called.items()]
    listed = build_inventory(members, dict.fromkeys([each.id for each in members], "h"))
    assert listed["all"]["hosts"] == ["Web-1", "db.lan", "node-c", "node-d", "node-e"]


@pytest.mark.skipif(shutil.which("ssh") is None, reason="needs ssh")
def test_ssh_control_path_does_not_count_as_host_config(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Else all would be reached by names that only gossipd knows."""
    (tmp_path / "config").write_text("Host web-2\n ProxyJump lan\nHost *\n ControlPath ~/.ssh/%C\n")
    (tmp_path / "ssh").write_text(f'#!/bin/sh\nexec {shutil.which("ssh")} -F {tmp_path}/config "$@"\n')
    (tmp_path / "ssh").chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{PATH}")
    _ssh_config_for.cache_clear()
    try:
        web_1, web_2 = member("Web-1"), member("web-2")
        assert [ssh_destination(each, "ada@x") for each in (web_1, web_2)] == [
            f"ada@{web_1.host}",
            "ada@web-2",
        ]
    finally:
        _ssh_config_for.cache_clear()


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


def test_broken_release_reaches_only_one_host(
    webs: list[HeadlessNode], tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    roll = ["roll", "role=web", "--socket", webs[0].address, "--settle-s=0", "--health-timeout-s=0.1"]
    assert main([*roll, "--settle-s=2", "--", f"echo restart; touch {tmp_path}/late"]) == 1
    assert capfd.readouterr().out.splitlines() == [
        "web-1  drained, restarted: health check shop failed: is down",
        "    restart",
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
    assert main(["roll", "web-1", "web-9", *roll[2:], "--dry-run", "--", "true"]) == 0
    assert capfd.readouterr().err == "no member matches web-9\n"


# Hosts behind a stand-in for ssh, which runs the command in a shell, on a terminal only with -t.

SSH = """#!/bin/sh
[ "$1" != -G ] || { [ "$4" = gossipd-no-machine ] || echo "hostname $4.lan"; exit; }
for each; do [ "$each" != -t ] || terminal=yes; done
while [ "$1" != -- ]; do shift; done
case $2 in
    ada@web-?) ;;
    *) echo "ssh: Could not resolve hostname $2: Name or service not known" >&2; exit 255 ;;
esac
export SSH_CONNECTION="192.0.2.1 5000 192.0.2.2 22" MACHINE="$2"
[ "$terminal" ] && exec sh -c "$3"
exec setsid --wait sh -c "$3"
"""
SUDO = """#!/bin/sh
if [ "$1" = -S ]; then
    shift
    printf "[sudo] password for ada: "
    read -r password
else
    { : </dev/tty; } 2>/dev/null || { echo "sudo: a terminal is required to read the password"; exit 1; }
    printf "[sudo] password for ada: " >/dev/tty
    stty -echo </dev/tty; read -r password </dev/tty; stty echo </dev/tty
    echo >/dev/tty
fi
[ "$password" = right ] || { echo "sudo: 1 incorrect password attempt"; exit 1; }
exec "$@"
"""


def test_one_password_is_enough_and_ctrl_c_finishes_the_current_host(
    webs: list[HeadlessNode], tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "bin").mkdir()
    for name, text in {"ssh": SSH, "sudo": SUDO, "id": "#!/bin/sh\necho 1000\n"}.items():
        (tmp_path / "bin" / name).write_text(text)
        (tmp_path / "bin" / name).chmod(0o755)
    command = f"sudo echo new at $MACHINE; until [ -e {tmp_path}/go ]; do sleep 0.1; done"
    roll = [*GOSSIPD, "roll", "role=web", "--at", "ada@web-1", "--settle-s", "0", "--from"]

    def typed(first: str) -> Terminal:
        path = f"PATH={tmp_path}/bin:{PATH}"
        terminal = Terminal(tmp_path / "home", ["env", path, *roll, first, "--", command])
        terminal.wait_line(r".*\[sudo\] password for ada:")
        terminal.type("right\r")
        terminal.wait_line(rf"{first}  drained, new at ada@{first}")
        terminal.type("\x03")
        terminal.wait_line("Stopping after the current batch; .*")
        return terminal

    terminal = typed("web-2")
    try:
        terminal.type("\x03")
        assert terminal.wait_exit() == 130
        assert terminal.lines()[-3:] == [
            "web-2  drained: interrupted",
            "    new at ada@web-2",
            "Stopped. web-2 remains drained; web-3 was not updated. Resume with --from web-2.",
        ]
    finally:
        terminal.close()
    terminal = typed("web-2")
    try:
        (tmp_path / "go").touch()
        assert terminal.wait_exit() == 130
        said = terminal.lines()
        assert re.fullmatch(r"web-2  drained, command done, healthy after \d+ s", said[-3])
        assert said[-1] == "Stopped. web-3 was not updated. Resume with --from web-3."
        assert sum("password for" in line for line in said) == 1
    finally:
        terminal.close()
    assert ill(webs[0], capfd) == {"web-1": None, "web-2": None, "web-3": None}


# Options.


@pytest.mark.parametrize("option", ["--health-timeout-s", "--hea", "--well-s", "--well", "--w"])
def test_health_timeout_accepts_both_names_and_their_abbreviations(option: str) -> None:
    assert _parse_arguments(["web-1", option, "7", "--", "true"])[1].health_timeout_s == 7


def test_health_timeout_has_a_default_and_a_range(capsys: pytest.CaptureFixture[str]) -> None:
    assert _parse_arguments(["web-1", "--", "true"])[1].health_timeout_s == 60
    with pytest.raises(SystemExit, match="2"):
        _parse_arguments(["web-1", "--well-s=-1", "--", "true"])
    assert "--health-timeout-s must be between 0 and 86400 seconds" in capsys.readouterr().err


@pytest.mark.parametrize("option", ["-h", "--h", "--he", "--hel", "--help"])
def test_help_and_its_abbreviations_list_both_names(option: str, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit, match="0"):
        _parse_arguments([option])
    text = capsys.readouterr().out
    assert "\n  --health-timeout-s S" in text and "\n  --well-s S" in text
    assert _parse_arguments(["web-1", "--", "ls", option])[1].line == f"ls {option}"

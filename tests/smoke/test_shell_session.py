"""Run a whole interactive session with real keystrokes, in a local shell and in an attached one.

Each step is checked against both the screen and the logs of the three nodes.
"""

import re
from pathlib import Path

import pytest

from tests.support.polling import wait_until
from tests.support.processes import (
    ALL_PULLS,
    GOSSIPD,
    INTERVAL_S,
    QUICK,
    HeadlessNode,
    Node,
    Peer,
    Spawn,
    fetch,
    free_ports,
    settings,
)
from tests.support.terminal.emulator import Terminal
from tests.support.terminal.user import ENTER, TerminalUser

TAB, BACKSPACE = "\t", "\x7f"
UP, DOWN, RIGHT, LEFT, HOME, END = (f"\x1b[{letter}" for letter in "ABCDHF")
CTRL_C, CTRL_D, CTRL_R = "\x03", "\x04", "\x12"
PASTE, PASTED = "\x1b[200~", "\x1b[201~"
ROWS, COLUMNS = 45, 100
LAST = 9  # the state that the session ends with, and nobody has before
TIMES = settings(pull__pull_timeout_s=1)


def _run_session(user: TerminalUser, peer: Node, liar: Node, silent: Peer) -> None:
    """Run the session as a new user would. The node starts alone; its peers already form a cluster."""
    _explores_help(user)
    _joins(user, peer, liar)
    _uses_pygossip_commands(user, peer)
    _edits_and_searches(user, peer)
    _interrupts_a_join(user, silent)
    _resizes_and_watches(user, peer)
    _changes_settings(user)
    _finds_a_liar_and_blocks_it(user, peer, liar)
    _pastes(user, peer)


def _explores_help(user: TerminalUser) -> None:
    screen = user.screen
    screen.type(TAB)
    screen.wait_line(r" +members +[a-z]+ .*")
    screen.type(TAB + TAB)  # the second command, and what it does
    screen.wait_line(" +summarize this node .*")
    user.type(CTRL_C, "")
    user.run("help", "show:", r"  members \[.* +list members, including .*", "shell:")
    user.run(f"help mem{TAB}", r"  --suspect +only members .*", "example: members --tag role=web --alive")
    user.run("memebrs", r"no such command: memebrs; did you mean members\? \(help lists all commands\)")


def _joins(user: TerminalUser, peer: Node, liar: Node) -> None:
    user.type(f"jo{TAB}", "join ADDRESS")
    user.screen.type(peer.address + ENTER)
    user.screen.wait_line(rf"{peer.address} --> 4: a member")
    user.screen.wait_line(
        rf"..:..:.. {liar.address} has joined with state 5"
    )  # found by gossip, so it gives a notice
    for node in (peer, liar):
        node.wait_event("member_added", member=user.own)
        user.wait_for_event("member_added", member=node.address)
    # With two to choose from a Tab shows them, two more choose the second.
    user.screen.type(f"join {TAB}")
    user.screen.wait_line(rf" +{peer.address}  member, state 4, answered \ds ago")
    user.screen.type(TAB + TAB + ENTER + ENTER)
    user.screen.wait_line(rf"{liar.address} --> 5: a member")
    user.wait_for_event("pull_finished", peer=liar.address, purpose="user")


def _uses_pygossip_commands(user: TerminalUser, peer: Node) -> None:
    own, screen = user.own, user.screen
    user.run("state 3", f"{own} --> 3")
    user.run("7", f"{own} --> 7")
    user.wait_for_event("own_state_set", 2)  # the log is written a moment later
    assert [event["state"] for event in user.events("own_state_set")] == [3, 7]
    peer.wait_event("state_changed", member=own, state=7)
    user.run("?", rf"{own} --> 7", rf"{peer.address} --> 4")
    found = [line for line in screen.seen if "-->" in line and "|" not in line]
    assert [line.split(" --> ")[1] for line in found] == ["7", "4", "5"]
    port = int(own.rpartition(":")[2])
    served = [line for line in fetch(port).decode("ascii").splitlines() if not line.startswith("#")]
    assert len(served) == 3
    user.run("!", *map(re.escape, served))
    assert sorted(line for line in screen.seen if line.count(",") == 2) == sorted(served)
    user.run(f"+{peer.address}", rf"{peer.address} --> 4: a member")


def _edits_and_searches(user: TerminalUser, peer: Node) -> None:
    own = user.own
    user.type(f"tate 46{HOME}s{END}", "state 46")
    user.type(f"{LEFT}{BACKSPACE}", "state 6")
    user.type(f"{LEFT}{LEFT}{RIGHT}{RIGHT}{RIGHT}x{BACKSPACE}", "state 6")
    user.screen.type(ENTER)
    user.screen.wait_line(f"{own} --> 6")
    user.wait_for_event("own_state_set", previous=7, state=6)
    user.clear()
    user.type(UP, "state 6")
    user.type(UP, f"+{peer.address}")
    user.type(DOWN, "state 6")
    user.type(CTRL_C, "")
    # A line found by a few of its letters: Enter takes it, Enter runs it.
    user.screen.type(f"{CTRL_R}sa3")
    user.screen.wait(lambda: any(line.strip() == "state 3" for line in user.screen.lines()))
    user.type(ENTER, "state 3")
    assert not user.events("own_state_set", previous=6)
    user.screen.type(ENTER)
    user.screen.wait_line(f"{own} --> 3")
    user.wait_for_event("own_state_set", previous=6, state=3)


def _interrupts_a_join(user: TerminalUser, silent: Peer) -> None:
    user.type("half a line", "half a line")
    user.type(CTRL_C, "")
    user.clear()
    user.screen.type(f"join {silent.address}{ENTER}")
    wait_until(lambda: silent.connection_count > 0, "a call")
    user.screen.type(CTRL_C)
    user.screen.wait_line("interrupted")
    user.screen.wait(lambda: user.screen.prompt() == "")
    # The node sees it through; the only one on the blacklist is what a Tab gives.
    user.wait_for_event("member_blacklisted", member=silent.address, reason="timeout")
    user.run(f"unb{TAB}{TAB}", f"{silent.address} is off the blacklist")
    user.wait_for_event("member_unblocked", member=silent.address)


def _resizes_and_watches(user: TerminalUser, peer: Node) -> None:
    screen, own = user.screen, user.own
    user.type("members", "members [NAME|KEY=VALUE ...]")  # which the history does not go on
    for rows, columns in ((24, 80), (12, 50), (ROWS, COLUMNS), (24, 80)):
        screen.resize(rows, columns)
        user.wait_for_row(-1, rf"^ {own} --> 3 \| 3 members( \| \S+)*")
        user.type("", "members [NAME|KEY=VALUE ...]")
    user.type(CTRL_C, "")
    screen.type("watch" + ENTER)
    user.wait_for_row(-1, "^s sort .* q quit$")
    user.wait_for_row(0, f"^{own} --> 3  3 members  round ")
    peer.type(b"2\n")
    user.wait_for_row(1, f"^{peer.address} --> 2, .s ago: .* known to have it")
    user.wait_for_event("state_changed", member=peer.address, state=2)
    screen.resize(12, 50)
    user.wait_for_row(11, "^s sort ")
    screen.resize(24, 80)
    user.wait_for_row(23, "^s sort ")
    screen.type("ss")
    user.wait_for_row(16, r"^1 to 3 of 3 \| by state$")
    user.wait_for_row(3, rf"^>?\s?{peer.address} +2 ")
    screen.type("/=2" + ENTER)
    user.wait_for_row(16, r"^1 to 1 of 1 \| by state \| filter =2$")
    screen.type(ENTER)
    user.wait_for_row(0, f"^explain {peer.address}$")
    user.wait_for_row(1, f"^{peer.address} has been healthy for ")
    screen.type("qq")
    screen.wait(lambda: screen.prompt() == "")
    screen.resize(ROWS, COLUMNS)


def _changes_settings(user: TerminalUser) -> None:
    user.run("set gossip.interval_s 0.1", rf"gossip\.interval_s: {INTERVAL_S} -> 0\.1")
    user.wait_for_event("setting_changed", setting="gossip.interval_s", value=0.1)
    user.run("set gossip.interval_s 0", r"set gossip\.interval_s=0: expected a number from .*")
    user.run("reload", rf"gossip\.interval_s: 0\.1 -> {INTERVAL_S}")
    user.wait_for_event("setting_changed", setting="gossip.interval_s", value=INTERVAL_S)


def _finds_a_liar_and_blocks_it(user: TerminalUser, peer: Node, liar: Node) -> None:
    screen, own, bad = user.screen, user.own, liar.address
    user.clear()
    liar.type(b"adversary forge\n")
    screen.wait_line(rf"..:..:.. {bad} has a false entry for this node, state \d; refuted")
    user.run(
        f"explain {bad}",
        rf"{bad} is misbehaving\.",
        r"  .* sent false information",
    )
    user.wait_for_event("own_entry_refuted", peer=bad)
    # Compare its raw table with the truth.
    of_peer, of_this = user.run(
        f"pull {bad} --raw",
        rf" +\d  \S+ +another node +{peer.address},\d+,(\d)",
        rf" +\d  \S+ +this node +{own},\d+,(\d)",
    )
    assert of_peer[1] != "2"
    assert of_this[1] != "3"
    user.wait_for_event("pull_finished", peer=bad, purpose="round")
    user.clear()
    screen.type(f"trace {bad}{ENTER}")
    screen.wait_line(rf"tracing {bad}; press Ctrl-C to stop")
    screen.wait_line(r"\d\d:\d\d:\d\d  pull finished +for \w+, .* lines, .*")
    screen.type(CTRL_C)
    screen.wait_line(f"no longer tracing {bad}")
    screen.wait(lambda: screen.prompt() == "")
    user.run(f"blo{TAB}{TAB}{TAB}{TAB}{ENTER}", f"{bad} is blocked")
    user.wait_for_event("member_blocked", member=bad)
    user.wait_for_row(-1, rf"^ {own} --> 3 \| 2 members \| 1 blocked$")
    user.run("blacklist", rf"{bad} +blocked +\d+s +never \(blocked\) +0")
    assert bad not in fetch(int(own.rpartition(":")[2])).decode("ascii")
    user.run(f"unb{TAB}{TAB}", f"{bad} is off the blacklist")
    user.wait_for_event("member_unblocked", member=bad)


def _pastes(user: TerminalUser, peer: Node) -> None:
    before = len(user.events("own_state_set"))
    digits = [*(number % 9 for number in range(49)), LAST]
    user.clear()
    user.screen.type(PASTE + "".join(f"state {digit}\n" for digit in digits) + PASTED)
    user.wait_for_event("own_state_set", before + len(digits))
    assert [event["state"] for event in user.events("own_state_set")][before:] == digits
    user.screen.wait_line(f"{user.own} --> {LAST}")
    user.screen.wait(lambda: user.screen.prompt() == "")
    peer.wait_event("state_changed", member=user.own, state=LAST)


def _others(spawn: Spawn, ports: list[int]) -> tuple[Node, Node]:
    peer = spawn(Node, ports[1], state=4)
    return peer, spawn(Node, ports[2], "--join", peer.address, state=5)


def _wait_for_peers_to_converge(peer: Node, liar: Node) -> None:
    peer.wait_event("member_added", member=liar.address)
    liar.wait_event("member_added", member=peer.address)


@pytest.mark.portable
def test_in_the_nodes_own_shell(spawn: Spawn, silent: Peer, tmp_path: Path) -> None:
    ports, log = free_ports(3), tmp_path / "log"
    own = f"127.0.0.1:{ports[0]}"
    command = [*GOSSIPD, "--listen", own, "--log-file", str(log), *ALL_PULLS, *QUICK, *TIMES]
    peer, liar = _others(spawn, ports)
    screen = Terminal(tmp_path, command, rows=ROWS, columns=COLUMNS)
    try:
        screen.wait(lambda: screen.prompt() == "")
        _wait_for_peers_to_converge(peer, liar)
        user = TerminalUser(screen, own, log)
        _run_session(user, peer, liar, silent)
        screen.type(CTRL_D)
        assert screen.wait_exit() == 0
        assert screen.modes() == screen.modes_before
        peer.wait_event("member_blacklisted", member=own, reason="left")
    finally:
        screen.close()


def test_in_an_attached_shell(spawn: Spawn, silent: Peer, tmp_path: Path) -> None:
    ports, log = free_ports(3), tmp_path / "log"
    node = spawn(HeadlessNode, ports[0], "--log-file", str(log), *ALL_PULLS, *TIMES)
    peer, liar = _others(spawn, ports)
    wait_until(lambda: log.exists() and '"control_opened"' in log.read_text(), "the control socket")
    attach = [*GOSSIPD, "attach", node.address]
    screen = Terminal(tmp_path, attach, rows=ROWS, columns=COLUMNS)
    try:
        screen.wait(lambda: screen.prompt() == "")
        _wait_for_peers_to_converge(peer, liar)
        _run_session(TerminalUser(screen, node.address, log), peer, liar, silent)
        screen.type(CTRL_D)
        assert screen.wait_exit() == 0
        assert screen.modes() == screen.modes_before
    finally:
        screen.close()
    again = Terminal(tmp_path, attach, rows=ROWS, columns=COLUMNS)
    try:
        again.wait(lambda: again.prompt() == "")
        again.type("state" + ENTER)
        again.wait_line(f"{node.address} --> {LAST}")
    finally:
        again.close()
    assert node.stop() == 0

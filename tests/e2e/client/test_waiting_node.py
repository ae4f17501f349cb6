"""A node that waits for an interface ends with the program that started it."""

import os
import signal
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from tests.support.polling import wait_until
from tests.support.processes import HOST, ROOT, Process, free_ports

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")

MISSING = "no-such-if0:5101"
WAITING = "waiting for an address"
PROGRAM = f"""
import signal, sys
sys.path.insert(0, {str(ROOT)!r})
from gossip import Cluster
exec(sys.argv[1])
Cluster(listen=sys.argv[2], settings={{"http": {{"listen": "{MISSING}"}}}})
"""
OWN_HANDLER = "signal.signal(signal.SIGTERM, lambda *_: None)"


class Program(Process):
    program = (sys.executable, "-c", PROGRAM)


def is_waiting(pid):
    """Read the node's standard error, which is gone once the process has ended."""
    with suppress(OSError):
        return WAITING in Path(f"/proc/{pid}/fd/2").read_text()
    return False


def find_waiting_node(program):
    for status in Path("/proc").glob("[0-9]*/status"):
        with suppress(OSError):
            if f"PPid:\t{program.popen.pid}\n" in status.read_text() and is_waiting(status.parent.name):
                return int(status.parent.name)
    return None


@pytest.mark.parametrize(
    ("setup", "signum", "to_both", "status"),
    [
        ("", signal.SIGTERM, True, -signal.SIGTERM),
        ("", signal.SIGTERM, False, -signal.SIGTERM),
        ("", signal.SIGINT, False, -signal.SIGINT),
        ("", signal.SIGKILL, False, -signal.SIGKILL),
        (OWN_HANDLER, signal.SIGTERM, True, 1),
    ],
    ids=["systemd", "kill", "ctrl-c", "kill-9", "own-handler"],
)
def test_a_signal_ends_the_program_and_its_waiting_node(spawn, setup, signum, to_both, status):
    program = spawn(Program, setup, f"{HOST}:{free_ports(1)[0]}")
    wait_until(lambda: find_waiting_node(program), lambda: program.stderr)
    node = find_waiting_node(program)
    program.popen.send_signal(signum)
    if to_both:
        with suppress(ProcessLookupError):
            os.kill(node, signum)
    assert program.wait_exit() == status
    assert "opened no control socket" not in program.stderr, "only the start's time limit ended the wait"
    wait_until(lambda: not is_waiting(node), "the end of the node")


def test_a_waiting_node_ends_when_its_input_closes(spawn):
    node = spawn(Process, "--until-eof", "--listen", MISSING)
    node.type(b"input is ignored\n")
    wait_until(lambda: WAITING in node.stderr, lambda: node.stderr)
    node.stdin.close()
    assert node.wait_exit() == 0

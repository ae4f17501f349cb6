"""The systems in the comparison benchmark: how to start a node, change its state and read its log."""

import os
import re
import subprocess
import sys
from base64 import b64encode
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from functools import partial
from math import inf
from pathlib import Path
from shutil import which
from socket import AF_UNIX, socket
from threading import Thread
from typing import Final, NamedTuple

from gossip.client.subprocesses import GOSSIPD_SCRIPT
from tools.launcher import BASELINE_VERSION, node_command, serf_command
from tools.observations import Observation, parse_gossipd_log, parse_serf_log

DEAD_EVENTS = ("member_blacklisted",)
SUSPECT_EVENTS = ("member_suspected", *DEAD_EVENTS)
ALIVE_EVENTS = ("member_added", "member_forgiven")


def observed_by_all_at(
    observations: Iterable[Observation],
    observers: Collection[str],
    events: Collection[str],
    since: float = 0.0,
    state: int | None = None,
) -> float:
    """Return when the last of `observers` first logged one of `events`; infinity if one has not yet.

    Only observations at or after `since` count and, where both states are known, only those with `state`.
    """
    first: dict[str, float] = {}
    for observation in observations:
        if (
            observation.at >= since
            and observation.event in events
            and (None in (state, observation.state) or state == observation.state)
        ):
            first.setdefault(observation.observer, observation.at)
    return max((first.get(observer, inf) for observer in observers), default=inf)


def alive_to_all_since(observations: Iterable[Observation], observers: Iterable[str]) -> float:
    """Return since when all `observers` have seen one member as alive, or infinity if one does not now."""
    latest = {
        observation.observer: observation
        for observation in observations
        if observation.event in (*ALIVE_EVENTS, *DEAD_EVENTS)
    }
    known = [latest.get(observer) for observer in observers]
    return max(
        observation.at if observation is not None and observation.event in ALIVE_EVENTS else inf
        for observation in known
    )


KINSHIP_PYTHON: Final = Path(".venv-race/bin/python")
KINSHIP_PROGRAMS: Final = Path(__file__).with_name("kinship_programs.py")
# How gossipd's nodes authenticate, and what that adds to the name of the column.
MODES: Final = {"plaintext": "", "secret": " with a secret", "passes": " with passes"}
_REPLY_TIMEOUT_S: Final = 120.0
_PACKAGE_SIZE_SCRIPT: Final = """
import sys
from importlib.metadata import files
paths = [file.locate() for name in sys.argv[1:] for file in files(name) if file.suffix != ".pyc"]
print(sum(path.stat().st_size for path in paths if path.exists()))
"""


class RaceError(Exception):
    """The benchmark cannot continue. The message is one line for the user."""


def run_by_socket(control: Path, line: str) -> None:
    """Send a command to a node's control socket, and wait for the outcome or EOF."""
    with socket(AF_UNIX) as sock:
        sock.settimeout(_REPLY_TIMEOUT_S)
        sock.connect(str(control))
        sock.sendall(b'{"do":"run","id":1,"line":"%s"}\n' % line.encode())
        while (reply := sock.recv(65_536)) and b'"outcome"' not in reply:
            pass


def _set_state_by_socket(address: str, control: Path, state: int) -> None:
    run_by_socket(control, f"state {state}")


class SystemUnderTest(NamedTuple):
    """A membership program, and how to drive it.

    command: returns a node's command line, given its address, the seed's address and a control socket path.
    disk_bytes: the installed size, or 0 if it is not measured.
    set_state: changes a node's state, given its address and control socket.
    parse_log: parses log lines, given the node's address and the current time (for logs without exact times).
    logs_suspicions: whether the log reports suspected members.
    can_lie: whether the command `Y` makes a node lie.
    limit_index: which of a row's limits applies: 0 in plaintext, 1 with TLS, None for other programs.
    shell_command: returns the command line of a node with an interactive shell, given address and socket.
    mass_start_options: further arguments of a node in the mass start.
    baseline: the name of the system with which this one is compared, if any.
    is_published: whether the manual and the README show this system; false for the baseline.
    """

    name: str
    command: Callable[[str, str, Path], Sequence[str]]
    disk_bytes: int = 0
    set_state: Callable[[str, Path, int], None] = _set_state_by_socket
    parse_log: Callable[[str, Iterable[bytes], float], Iterator[Observation]] = parse_gossipd_log
    logs_suspicions: bool = True
    can_lie: bool = False
    limit_index: int | None = None
    shell_command: Callable[[str, Path], Sequence[str]] | None = None
    mass_start_options: Sequence[str] = ()
    baseline: str | None = None
    is_published: bool = True


def gossipd_system(mode: str = "plaintext", options: Sequence[str] = ()) -> SystemUnderTest:
    """Return the gossipd of this checkout in one of `MODES`, given that mode's options."""

    def shell_command(address: str, control: Path) -> Sequence[str]:
        return node_command(address, control=control, options=options, shell=True)

    source = (path for path in (GOSSIPD_SCRIPT.parent / "gossip").rglob("*") if path.suffix != ".pyc")
    pins = (GOSSIPD_SCRIPT.parent / "requirements" / "node.txt").read_text("utf-8")
    packages = set(re.findall(r"^([\w.-]+)==", pins, re.MULTILINE))
    size = sum(path.stat().st_size for path in source if path.is_file())
    size += _package_bytes(sys.executable, packages)
    return SystemUnderTest(
        f"gossipd{MODES[mode]}",
        partial(node_command, options=options),
        size,
        can_lie=True,
        limit_index=int(mode != "plaintext"),
        shell_command=shell_command,
        # So that every request is logged, whether it is answered or fails.
        mass_start_options=("--set", "log.repeat_window_s=0", "--set", "log.levels=pull=debug"),
        baseline=_baseline_name(mode),
    )


def baseline_system(program: Path, mode: str, options: Sequence[str]) -> SystemUnderTest:
    """Return the release that `unpack_baseline` put at `program`, in one of `MODES`."""
    command = partial(node_command, options=options, program=program)
    return SystemUnderTest(_baseline_name(mode), command, is_published=False)


def _baseline_name(mode: str) -> str:
    return f"gossipd {BASELINE_VERSION}{MODES[mode]}"


def kinship_system(python: Path) -> SystemUnderTest:
    """Return kinship as installed for the interpreter `python`. Raise RaceError if it is missing."""
    try:
        version_command = (python, "-c", "import kinship; print(kinship.__version__)")
        version = subprocess.run(version_command, check=True, capture_output=True, text=True).stdout.strip()
        size = _package_bytes(python, ["kinship"])
    except (OSError, subprocess.CalledProcessError) as error:
        raise RaceError(f"{python} has no kinship; `make race` installs it") from error
    program = (str(python), "-P", str(KINSHIP_PROGRAMS), "node")
    key = b64encode(os.urandom(32)).decode("ascii")
    return SystemUnderTest(
        f"kinship {version}",
        lambda address, seed, control: (*program, address, seed, key, str(control)),
        size,
    )


def serf_system() -> SystemUnderTest | None:
    """Return Serf, or None if there is no `serf` on the PATH."""
    program = which("serf")
    if program is None:
        return None

    def rpc(address: str) -> str:
        return f"127.0.0.2:{address.partition(':')[2]}"

    def command(address: str, seed: str, control: Path) -> Sequence[str]:
        return serf_command(address, seed, rpc(address))

    def set_state(address: str, control: Path, state: int) -> None:
        # Do not wait: the command returns long after the other nodes have seen the change.
        tags = (program, "tags", f"-rpc-addr={rpc(address)}", "-set", f"state={state}")
        Thread(target=subprocess.run, args=(tags,), kwargs={"capture_output": True}).start()

    size = Path(program).stat().st_size
    return SystemUnderTest(
        f"Serf {_read_serf_version(program)}",
        command,
        disk_bytes=size,
        set_state=set_state,
        parse_log=parse_serf_log,
        logs_suspicions=False,
    )


def _read_serf_version(program: str) -> str:
    """Return the version of the Debian package that installed `program`, or else the one that it prints.

    The package comes first, because Debian's build of Serf 0.9.4 prints 0.8.2.
    """

    def run(*command: str) -> str:
        return subprocess.run(command, check=True, capture_output=True, text=True).stdout

    try:
        package = run("dpkg-query", "--search", os.path.realpath(program)).partition(":")[0]
        text = run("dpkg-query", "--show", "--showformat=${Version}", package)
    except OSError, subprocess.CalledProcessError:
        text = run(program, "version")
    version = re.search(r"\d+\.\d+\.\d+", text)
    if version is None:
        raise RaceError(f"{program} has no version number; put HashiCorp's Serf first on the PATH")
    return version[0]


def _package_bytes(python: str | Path, packages: Iterable[str]) -> int:
    """Return the installed size of `packages` in the environment of `python`, without bytecode files."""
    command = (python, "-c", _PACKAGE_SIZE_SCRIPT, *packages)
    return int(subprocess.run(command, check=True, capture_output=True, text=True).stdout)

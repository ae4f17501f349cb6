"""What takes part in the race: how a node is started and given a state, and what its log says."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
from base64 import b64encode
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from datetime import datetime
from math import inf
from pathlib import Path
from shutil import which
from socket import AF_UNIX, socket
from threading import Thread
from typing import Final, NamedTuple

from gossip.client.subprocesses import GOSSIPD_SCRIPT, gossipd_command

DEAD_EVENTS = ("member_blacklisted",)
SUSPECT_EVENTS = ("member_suspected", *DEAD_EVENTS)
ALIVE_EVENTS = ("member_added", "member_forgiven")
LISTENING_EVENT = "listener_started"
_SERF_EVENTS = {"Join": ALIVE_EVENTS[0], "Failed": DEAD_EVENTS[0], "Update": "state_changed"}
_SERF_LOG_LINE = re.compile(rb"serf: EventMember(Join|Failed|Update): (\S+)")


class Observation(NamedTuple):
    """What a node noticed about a member, or about itself; `at` is in Unix seconds."""

    at: float
    observer: str
    event: str
    member: str
    state: int | None  # None if its log doesn't say


def parse_gossipd_log(observer: str, lines: Iterable[bytes], now: float = 0.0) -> Iterator[Observation]:
    """Read the lines of gossipd's log that tell something about a member. They have the time."""
    for line in lines:
        if b'"member"' in line or b'"listener_started"' in line:
            fields = json.loads(line)
            at = datetime.fromisoformat(fields["ts"]).timestamp()
            yield Observation(
                at, observer, fields["event"], fields.get("member", observer), fields.get("state")
            )


def parse_serf_log(observer: str, lines: Iterable[bytes], now: float) -> Iterator[Observation]:
    """Read the lines of Serf's log that tell something about a member. They have whole seconds only."""
    for line in lines:
        if told := _SERF_LOG_LINE.search(line):
            event, member = (part.decode("utf-8") for part in told.groups())
            is_start = event == "Join" and member == observer
            yield Observation(
                now, observer, LISTENING_EVENT if is_start else _SERF_EVENTS[event], member, None
            )


def observed_by_all_at(
    facts: Iterable[Observation],
    observers: Collection[str],
    events: Collection[str],
    since: float = 0.0,
    state: int | None = None,
) -> float:
    """Return when the last observer noticed one of these events; infinity if one hasn't yet."""
    first: dict[str, float] = {}
    for fact in facts:
        if fact.at >= since and fact.event in events and (None in (state, fact.state) or state == fact.state):
            first.setdefault(fact.observer, fact.at)
    return max((first.get(observer, inf) for observer in observers), default=inf)


def alive_to_all_since(facts: Iterable[Observation], observers: Iterable[str]) -> float:
    """Return since when all observers have taken a member for alive; infinity if one doesn't now."""
    latest = {fact.observer: fact for fact in facts if fact.event in (*ALIVE_EVENTS, *DEAD_EVENTS)}
    known = [latest.get(observer) for observer in observers]
    return max(fact.at if fact is not None and fact.event in ALIVE_EVENTS else inf for fact in known)


KINSHIP_PYTHON: Final = Path(".venv-race/bin/python")
KINSHIP_PROGRAMS: Final = Path(__file__).with_name("kinship_programs.py")
_REPLY_TIMEOUT_S: Final = 120.0
_PACKAGE_SIZE_SCRIPT: Final = """
import sys
from importlib.metadata import files
paths = [file.locate() for name in sys.argv[1:] for file in files(name) if file.suffix != ".pyc"]
print(sum(path.stat().st_size for path in paths if path.exists()))
"""


class RaceError(Exception):
    """The race can't go on; the text is one line for the user."""


def _set_state_by_socket(address: str, control: Path, state: int) -> None:
    with socket(AF_UNIX) as sock:
        sock.settimeout(_REPLY_TIMEOUT_S)
        sock.connect(str(control))
        sock.sendall(b'{"do":"run","id":1,"line":"state %d"}\n' % state)
        while (said := sock.recv(65_536)) and b'"outcome"' not in said:
            pass


class SystemUnderTest(NamedTuple):
    """What takes part in the race.

    command: runs a node, given its address, a seed's, and a socket to control it by.
    set_state: gives a node another state.
    read: takes a node's address, lines of its log, and the time, for logs that don't tell it exactly.
    target: which of a figure's two targets counts, that without or that with a secret; None for others.
    shell_command: runs a node with an interactive shell, given its address and control socket.
    """

    name: str
    command: Callable[[str, str, Path], Sequence[str]]
    disk_bytes: int = 0
    set_state: Callable[[str, Path, int], None] = _set_state_by_socket
    parse_log: Callable[[str, Iterable[bytes], float], Iterator[Observation]] = parse_gossipd_log
    logs_suspicions: bool = True
    limit_index: int | None = None
    shell_command: Callable[[str, Path], Sequence[str]] | None = None


def gossipd_system(secret: Path | None = None) -> SystemUnderTest:
    """Return gossipd as it is here; with the file of a secret, its nodes speak TLS."""
    with_secret = () if secret is None else ("--secret", str(secret))

    def command(address: str, seed: str, control: Path) -> Sequence[str]:
        arguments = ("--no-shell", "--listen", address, "--join", seed, "--set", f"control.socket={control}")
        return gossipd_command(*arguments, *with_secret)

    def shell_command(address: str, control: Path) -> Sequence[str]:
        return gossipd_command("--listen", address, "--set", f"control.socket={control}", *with_secret)

    source = (path for path in (GOSSIPD_SCRIPT.parent / "gossip").rglob("*") if path.suffix != ".pyc")
    pins = (GOSSIPD_SCRIPT.parent / "requirements.txt").read_text("utf-8")
    packages = set(re.findall(r"^([\w.-]+)==", pins, re.MULTILINE))
    size = sum(path.stat().st_size for path in source if path.is_file())
    size += _package_bytes(sys.executable, packages)
    name = "gossipd with a secret" if with_secret else "gossipd"
    return SystemUnderTest(
        name, command, size, limit_index=int(secret is not None), shell_command=shell_command
    )


def kinship_system(python: Path) -> SystemUnderTest:
    try:
        ask = (python, "-c", "import kinship; print(kinship.__version__)")
        version = subprocess.run(ask, check=True, capture_output=True, text=True).stdout.strip()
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
    program = which("serf")
    if program is None:
        return None

    def rpc(address: str) -> str:
        return f"-rpc-addr=127.0.0.2:{address.partition(':')[2]}"

    def command(address: str, seed: str, control: Path) -> Sequence[str]:
        join = (f"-retry-join={seed}", "-retry-interval=1s")
        return (program, "agent", f"-node={address}", f"-bind={address}", rpc(address), *join)

    def set_state(address: str, control: Path, state: int) -> None:
        # The command ends only long after the others know it.
        tags = (program, "tags", rpc(address), "-set", f"state={state}")
        Thread(target=subprocess.run, args=(tags,), kwargs={"capture_output": True}).start()

    said = subprocess.run((program, "version"), check=True, capture_output=True, text=True).stdout
    version = said.split()[0].partition("-")[0].removeprefix("v")
    size = Path(program).stat().st_size
    return SystemUnderTest(f"Serf {version}", command, size, set_state, parse_serf_log, logs_suspicions=False)


def _package_bytes(python: str | Path, packages: Iterable[str]) -> int:
    """Return how many bytes of disk packages take, before Python compiles them."""
    ask = (python, "-c", _PACKAGE_SIZE_SCRIPT, *packages)
    return int(subprocess.run(ask, check=True, capture_output=True, text=True).stdout)

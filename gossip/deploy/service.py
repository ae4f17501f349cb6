"""The service of this machine: systemd starts it, and its node says how it is and which others it knows."""

from __future__ import annotations

import json
import re
import time
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import Any, Final

from gossip.control.client import LIVE, Link
from gossip.control.sockets import SERVICE, SocketError, connect
from gossip.core.settings import Settings
from gossip.core.text import printable
from gossip.core.wire.address import split_host_port
from gossip.deploy import InstallError
from gossip.deploy.layout import CONFIG, USER
from gossip.deploy.target import run

_NAME: Final = "gossipd"
_BOOTED: Final = Path("/run/systemd/system")  # as sd_booted(3) says
# What the journal has besides reasons: events, hints, and how it goes on.
_NO_REASON: Final = re.compile(
    r"\{|\s|$|-- |gossipd: careful: |(Start|Stopp|Fail)ed |(Start|Stopp)ing |"
    r"gossipd\.service: (Main process|Failed with|Scheduled|Consumed|Deactivated)"
)
_READY_S, _LOOK_EVERY_S, _ANSWER_S = 30.0, 0.1, 5.0
_FOUND_S, _AGAIN_S = 5.0, 0.5
_NAMES_SHOWN: Final = 3


def has_systemd() -> bool:
    return _BOOTED.is_dir()


def state() -> str:
    """Return how the service is, such as active, activating or failed."""
    return _shown("ActiveState")


def _shown(name: str) -> str:
    return run("systemctl", "show", f"--property={name}", "--value", _NAME).strip()


def do(what: str) -> None:
    """Start, restart, reload or stop the service; raise InstallError with the reason of the node."""
    try:
        run("systemctl", what, _NAME)
    except InstallError as error:
        edited = _shown("DropInPaths")
        where = f" (the unit has changes in {edited})" if edited else ""
        raise InstallError(f"{_complaint() or error}{where}") from None


def _complaint() -> str:
    """Return what the node, or systemd for it, has complained of last since its start, or nothing."""
    start = _shown("InvocationID")
    of_start = [f"_SYSTEMD_INVOCATION_ID={start}", "+", f"INVOCATION_ID={start}"]
    try:
        said = run("journalctl", "--output=cat", "--lines=50", *of_start)
    except InstallError:  # there is no journal
        return ""
    lines = [line for line in said.splitlines() if not _NO_REASON.match(line)]
    found = [line for line in lines if line.startswith("gossipd: ")] or lines
    return printable(found[-1].removeprefix("gossipd: "), 300) if found else ""


def by_hand(unit: str) -> list[str]:
    """Return the commands that start a node as the unit would, for a machine without systemd."""
    command = re.findall(r"^ExecStart=(.*)$", unit, re.MULTILINE)[0]
    return [
        f"install -d -o {USER} -g {USER} -m 0750 /run/gossipd",
        f"cd {CONFIG} && runuser -u {USER} -- {command}",
    ]


# What the node says by HTTP.


def wait_ready(
    settings: Settings, tell: Callable[[str], None], state: Callable[[], str] = state
) -> int | None:
    """Wait until the node has joined, and return how many others it knows; raise InstallError.

    It is None if the node serves no HTTP. `tell` gets what it waits for, and what it is now.
    """
    if not settings.http.listen:
        tell("runs; without http.listen, `gossipd doctor` says whether it is a member")
        return None
    until, why = time.monotonic() + _READY_S, ""
    while time.monotonic() < until:
        status, said = _page(settings.http.listen, "/readyz")
        if status == 200:
            listed = json.loads(_page(settings.http.listen, "/members")[1])
            own, *others = [member for member in listed if member["status"] in LIVE]
            now = "is a member" if others else "runs, and knows no other member yet"
            tell(f"{own['name'] or own['address']} {now}")
            return len(others)
        if said != why:
            why = said
            tell(f"waits: {why}" if why else "starts")
        if not status and state() == "failed":
            raise InstallError(_complaint() or "the service has failed; `journalctl -u gossipd` says why")
        time.sleep(_LOOK_EVERY_S)
    raise InstallError(f"not ready: {why or _complaint() or 'it does not answer at http.listen'}")


def _page(where: str, page: str) -> tuple[int, str]:
    """Return a page of the node with its status; 0 if nobody answers."""
    host, port = split_host_port(f"127.0.0.1{where}" if where.startswith(":") else where)
    connection = HTTPConnection(host.strip("[]"), port, timeout=_ANSWER_S)
    with suppress(OSError, HTTPException), closing(connection):
        connection.request("GET", page)
        answer = connection.getresponse()
        return answer.status, printable(answer.read().decode("utf-8", "replace").strip())
    return 0, ""


# The others, when a secret comes to this machine. With that alone, it would lose those that have none yet.


def check_alone(*, was_open: bool) -> None:
    """Raise InstallError if the node would lose others by a secret that they don't have."""
    try:
        with closing(Link(connect(SERVICE))) as node:
            others = [row for row in _asked(node, "members --json") if not row["is_own"]]
    except SocketError:  # it doesn't run
        return
    lost = [row["name"] or row["address"] for row in others if row["status"] in LIVE]
    if lost and was_open:
        raise InstallError(
            f"this cluster is open, and this node would lose {_listed(lost)} if it alone had a secret. "
            "`gossipd install --secret FILE HOST...` closes all machines together. By hand, add "
            "--set tls.mode=prefer on each of them, and then --set tls.mode=require"
        )
    if lost:
        raise InstallError(
            f"this cluster has another secret, and this node would lose {_listed(lost)}. "
            "`gossipd secret --replace FILE HOST...` gives all machines a new one; "
            "--join ADDR moves this one to another cluster"
        )


def wait_for_all(tell: Callable[[str], None]) -> None:
    """Wait until all members speak TLS with the node; raise InstallError if some don't."""
    until = time.monotonic() + _FOUND_S
    try:
        with closing(Link(connect(SERVICE))) as node:
            while plain := _asked(node, "status --json").get("in_plain_text"):
                if time.monotonic() > until:
                    raise InstallError(
                        f"has the secret, but is still open to all: {_listed(plain)} can't speak TLS "
                        "with it; install it there, too"
                    )
                tell(f"waits for {_listed(plain)}")
                for address in plain:
                    node.ask(do="run", line=f"pull {address}")
                time.sleep(_AGAIN_S)
    except SocketError:  # it doesn't run
        return


def _asked(node: Link, line: str) -> Any:
    return json.loads(node.ask(do="run", line=line)["lines"][0])


def _listed(names: Sequence[str]) -> str:
    more = len(names) - _NAMES_SHOWN
    return ", ".join(names[:_NAMES_SHOWN]) + (f" and {more} more" if more > 0 else "")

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

from gossip.control.client import LIVE_STATUSES, ControlClient
from gossip.control.sockets import SERVICE_SOCKET, SocketError, connect
from gossip.core.settings import Settings
from gossip.core.text import printable
from gossip.core.wire.address import split_host_port
from gossip.deploy import DeployError
from gossip.deploy.layout import CONFIG_DIR, USER
from gossip.deploy.target import run_tool

_UNIT_NAME: Final = "gossipd"
_SYSTEMD_RUNTIME_DIR: Final = Path("/run/systemd/system")  # as sd_booted(3) says
# What the journal has besides reasons: events, hints, and how it goes on.
_JOURNAL_NOISE: Final = re.compile(
    r"\{|\s|$|-- |gossipd: careful: |(Start|Stopp|Fail)ed |(Start|Stopp)ing |"
    r"gossipd\.service: (Main process|Failed with|Scheduled|Consumed|Deactivated)"
)
_READY_TIMEOUT_S, _POLL_INTERVAL_S, _HTTP_TIMEOUT_S = 30.0, 0.1, 5.0
_TLS_TIMEOUT_S, _TLS_POLL_INTERVAL_S = 5.0, 0.5
_NAMES_SHOWN: Final = 3


def has_systemd() -> bool:
    return _SYSTEMD_RUNTIME_DIR.is_dir()


def active_state() -> str:
    """Return how the service is, such as active, activating or failed."""
    return _unit_property("ActiveState")


def _unit_property(name: str) -> str:
    return run_tool("systemctl", "show", f"--property={name}", "--value", _UNIT_NAME).strip()


def control_service(what: str) -> None:
    """Start, restart, reload or stop the service; raise InstallError with the reason of the node."""
    try:
        run_tool("systemctl", what, _UNIT_NAME)
    except DeployError as error:
        edited = _unit_property("DropInPaths")
        where = f" (the unit has changes in {edited})" if edited else ""
        raise DeployError(f"{_last_journal_error() or error}{where}") from None


def _last_journal_error() -> str:
    """Return what the node, or systemd for it, has complained of last since its start, or nothing."""
    start = _unit_property("InvocationID")
    of_start = [f"_SYSTEMD_INVOCATION_ID={start}", "+", f"INVOCATION_ID={start}"]
    try:
        said = run_tool("journalctl", "--output=cat", "--lines=50", *of_start)
    except DeployError:  # there is no journal
        return ""
    lines = [line for line in said.splitlines() if not _JOURNAL_NOISE.match(line)]
    found = [line for line in lines if line.startswith("gossipd: ")] or lines
    return printable(found[-1].removeprefix("gossipd: "), 300) if found else ""


def manual_start_commands(unit: str) -> list[str]:
    """Return the commands that start a node as the unit would, for a machine without systemd."""
    command = re.findall(r"^ExecStart=(.*)$", unit, re.MULTILINE)[0]
    return [
        f"install -d -o {USER} -g {USER} -m 0750 /run/gossipd",
        f"cd {CONFIG_DIR} && runuser -u {USER} -- {command}",
    ]


# What the node says by HTTP.


def wait_ready(
    settings: Settings, on_progress: Callable[[str], None], get_state: Callable[[], str] = active_state
) -> int | None:
    """Wait until the node has joined, and return how many others it knows; raise InstallError.

    It is None if the node serves no HTTP. `tell` gets what it waits for, and what it is now.
    """
    if not settings.http.listen:
        on_progress("runs; without http.listen, `gossipd doctor` says whether it is a member")
        return None
    until, why = time.monotonic() + _READY_TIMEOUT_S, ""
    while time.monotonic() < until:
        status, said = _http_get(settings.http.listen, "/readyz")
        if status == 200:
            listed = json.loads(_http_get(settings.http.listen, "/members")[1])
            own, *others = [member for member in listed if member["status"] in LIVE_STATUSES]
            now = "is a member" if others else "runs, and knows no other member yet"
            on_progress(f"{own['name'] or own['address']} {now}")
            return len(others)
        if said != why:
            why = said
            on_progress(f"waits: {why}" if why else "starts")
        if not status and get_state() == "failed":
            raise DeployError(
                _last_journal_error() or "the service has failed; `journalctl -u gossipd` says why"
            )
        time.sleep(_POLL_INTERVAL_S)
    raise DeployError(f"not ready: {why or _last_journal_error() or 'it does not answer at http.listen'}")


def _http_get(where: str, page: str) -> tuple[int, str]:
    """Return a page of the node with its status; 0 if nobody answers."""
    host, port = split_host_port(f"127.0.0.1{where}" if where.startswith(":") else where)
    connection = HTTPConnection(host.strip("[]"), port, timeout=_HTTP_TIMEOUT_S)
    with suppress(OSError, HTTPException), closing(connection):
        connection.request("GET", page)
        answer = connection.getresponse()
        return answer.status, printable(answer.read().decode("utf-8", "replace").strip())
    return 0, ""


# The others, when a secret comes to this machine. With that alone, it would lose those that have none yet.


def require_no_live_peers(*, was_unsecured: bool) -> None:
    """Raise InstallError if the node would lose others by a secret that they don't have."""
    try:
        with closing(ControlClient(connect(SERVICE_SOCKET))) as node:
            others = [row for row in _run_json_command(node, "members --json") if not row["is_own"]]
    except SocketError:  # it doesn't run
        return
    lost = [row["name"] or row["address"] for row in others if row["status"] in LIVE_STATUSES]
    if lost and was_unsecured:
        raise DeployError(
            f"this cluster is open, and this node would lose {_abbreviate_names(lost)} if it alone had a secret. "
            "`gossipd install --secret FILE HOST...` closes all machines together. By hand, add "
            "--set tls.mode=prefer on each of them, and then --set tls.mode=require"
        )
    if lost:
        raise DeployError(
            f"this cluster has another secret, and this node would lose {_abbreviate_names(lost)}. "
            "`gossipd secret --replace FILE HOST...` gives all machines a new one; "
            "--join ADDR moves this one to another cluster"
        )


def wait_for_tls_peers(on_progress: Callable[[str], None]) -> None:
    """Wait until all members speak TLS with the node; raise InstallError if some don't."""
    until = time.monotonic() + _TLS_TIMEOUT_S
    try:
        with closing(ControlClient(connect(SERVICE_SOCKET))) as node:
            while plain := _run_json_command(node, "status --json").get("in_plain_text"):
                if time.monotonic() > until:
                    raise DeployError(
                        f"has the secret, but is still open to all: {_abbreviate_names(plain)} can't speak TLS "
                        "with it; install it there, too"
                    )
                on_progress(f"waits for {_abbreviate_names(plain)}")
                for address in plain:
                    node.request(do="run", line=f"pull {address}")
                time.sleep(_TLS_POLL_INTERVAL_S)
    except SocketError:  # it doesn't run
        return


def _run_json_command(node: ControlClient, line: str) -> Any:
    return json.loads(node.request(do="run", line=line)["lines"][0])


def _abbreviate_names(names: Sequence[str]) -> str:
    more = len(names) - _NAMES_SHOWN
    return ", ".join(names[:_NAMES_SHOWN]) + (f" and {more} more" if more > 0 else "")

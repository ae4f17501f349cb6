"""Control the local systemd service, wait for its node to become ready, and guard changes of its secret."""

import glob
import os
import random
import re
import tempfile
import time
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Final

from gossip.common.control.client import ControlClient, run_json_command
from gossip.common.control.rows import MemberRow
from gossip.common.control.sockets import SERVICE_SOCKET, SocketError, connect
from gossip.common.presentation.outage_text import list_names
from gossip.common.util.process_environment import read_environment
from gossip.core.text import printable
from gossip.core.wire.address import Address
from gossip.ops.deploy import DeployError
from gossip.ops.deploy.bootstrap import REPLY_TIMEOUT_S
from gossip.ops.deploy.layout import CONFIG_DIR, USER
from gossip.ops.deploy.target import InstallTarget, run_tool

_UNIT_NAME: Final = "gossipd"
_SYSTEMD_RUNTIME_DIR: Final = Path("/run/systemd/system")  # as sd_booted(3) says
# Journal lines that never explain a failure: events, hints and systemd's progress messages.
_JOURNAL_NOISE: Final = re.compile(
    r"\{|\s|$|-- |gossipd: (careful|warning): |(Start|Stopp|Fail)ed |(Start|Stopp)ing |"
    r"gossipd\.service: (Main process|Failed with|Scheduled|Consumed|Deactivated)"
)
_READY_TIMEOUT_S = 30.0
_POLL_INTERVAL_S = 0.1
_TLS_TIMEOUT_S = 5.0
_TLS_POLL_INTERVAL_S = 0.5


def has_systemd() -> bool:
    """Return whether this host was booted with systemd."""
    return _SYSTEMD_RUNTIME_DIR.is_dir()


def active_state() -> str:
    """Return the unit's ActiveState, such as "active", "activating" or "failed"."""
    return _unit_property("ActiveState")


def read_service_environment(target: InstallTarget, *, may_reload: bool) -> dict[str, str] | None:
    """Return the variables that a restart would give the running service, or None if they are unknown.

    An edited drop-in counts only once systemd has reloaded its units, which `may_reload` permits.
    """
    if not (target.is_live_system and has_systemd()):
        return None
    try:
        running = read_environment(int(_unit_property("MainPID")))
        if running is None:
            return None
        if _unit_property("NeedDaemonReload") == "yes":
            if not may_reload:
                return None
            run_tool("systemctl", "daemon-reload")
        # A wrapper in ExecStart, such as a secret manager's, may add any variable. Otherwise only systemd's
        # own, such as CREDENTIALS_DIRECTORY, are missing from the probe.
        has_wrapper = _has_wrapper()
        extra = {name: text for name, text in running.items() if has_wrapper or name.endswith("_DIRECTORY")}
    except DeployError, ValueError:
        return None
    try:
        return extra | _probe_environment()
    except DeployError, OSError:
        return running


def read_restart_environment(pid: int) -> dict[str, str] | None:
    """Return the variables that the node `pid` would restart with, or None unless systemd can tell."""
    try:
        if not _is_service(pid) or _has_wrapper():
            return None
    except DeployError, OSError:
        return None
    environment = read_service_environment(InstallTarget("/"), may_reload=False)
    # If the probe fails, as without root, these are only the variables of the last start.
    return None if environment == read_environment(pid) else environment


def find_missing_environment_files(pid: int) -> list[str]:
    """Return each required `EnvironmentFile` that is missing, if the node `pid` is the system service."""
    try:
        files = _list_environment_files() if _is_service(pid) else []
    except DeployError, OSError:
        return []
    return [path for path in files if not path.startswith("-") and _is_missing(path)]


def _is_missing(pattern: str) -> bool:
    """Return whether no file matches `pattern`. A directory that only root can enter may have one."""
    try:
        os.stat(pattern)
    except OSError as error:
        return not isinstance(error, PermissionError) and not any(map(os.path.exists, glob.glob(pattern)))
    return False


def _is_service(pid: int) -> bool:
    return has_systemd() and _unit_property("MainPID") == str(pid)


def _has_wrapper() -> bool:
    return not re.match(r"\{ path=\S*/python[\d.]* ", _unit_property("ExecStart"))


def _list_environment_files() -> list[str]:
    """Return the unit's values of `EnvironmentFile`, in which an optional file begins with "-"."""
    files = re.findall(r"(.*) \(ignore_errors=(\w+)", _unit_property("EnvironmentFiles"))
    return [f"-{path}" if is_optional == "yes" else path for path, is_optional in files]


def _probe_environment() -> dict[str, str]:
    """Run `env` in a transient unit that gets the service's variables. Raises DeployError or OSError."""
    properties = [f"{name}={_unit_property(name)}" for name in ("User", "Environment")]
    # `systemctl show` quotes for a shell, which has two escapes that systemd does not read.
    properties = [re.sub(r"(\\\\)|\\([$`])", r"\1\2", each) for each in properties]
    properties += [f"EnvironmentFile={each}" for each in _list_environment_files()]
    # `--pipe` would need D-Bus, which minimal hosts lack.
    with tempfile.NamedTemporaryFile(dir=_SYSTEMD_RUNTIME_DIR.parent) as output:
        properties += ["Type=oneshot", f"StandardOutput=file:{output.name}"]
        options = [f"--property={each}" for each in properties]
        run_tool("systemd-run", "--quiet", "--collect", *options, "env", "-0")
        return dict(re.findall(r"([^\0=]+)=([^\0]*)", os.fsdecode(output.read())))


def _unit_property(name: str) -> str:
    """Return one property of the gossipd unit from `systemctl show`. Raises DeployError."""
    return run_tool("systemctl", "show", f"--property={name}", "--value", _UNIT_NAME).strip()


def control_unit(verb: str) -> None:
    """Run `systemctl VERB gossipd`. Raises DeployError, with the reason from the journal if there is one."""
    try:
        run_tool("systemctl", verb, _UNIT_NAME)
    except DeployError as error:
        drop_ins = _unit_property("DropInPaths")
        detail = f" (the unit has overrides in {drop_ins})" if drop_ins else ""
        raise DeployError(f"{_last_journal_error() or error}{detail}") from None


def _last_journal_error() -> str:
    """Return the last error in the journal of the service's current invocation, or "".

    Lines from gossipd are preferred to those from systemd.
    """
    invocation = _unit_property("InvocationID")
    matches = [f"_SYSTEMD_INVOCATION_ID={invocation}", "+", f"INVOCATION_ID={invocation}"]
    try:
        journal = run_tool("journalctl", "--output=cat", "--lines=50", *matches)
    except DeployError:  # there is no journal
        return ""
    lines = [line for line in journal.splitlines() if not _JOURNAL_NOISE.match(line)]
    found = [line for line in lines if line.startswith("gossipd: ")] or lines
    return printable(found[-1].removeprefix("gossipd: "), 300) if found else ""


def manual_start_commands(unit: str) -> list[str]:
    """Return the shell commands that start the node as the unit text would, for a host without systemd."""
    command = re.findall(r"^ExecStart=(.*)$", unit, re.MULTILINE)[0]
    return [
        f"install -d -o {USER} -g {USER} -m 0750 /run/gossipd",
        f"cd {CONFIG_DIR} && runuser -u {USER} -- {command}",
    ]


# Readiness.


def wait_ready(on_progress: Callable[[str], None], get_state: Callable[[], str] = active_state) -> int:
    """Wait until the service's node is ready, as /readyz means it. Return the number of other live members.

    If there are any, one must accept a new connection: the list alone may date from before the change.
    `on_progress` receives status lines. Raises DeployError if the service fails or is not ready within
    `_READY_TIMEOUT_S`.
    """
    deadline = time.monotonic() + _READY_TIMEOUT_S
    last_reason = ""
    while True:
        try:
            with closing(ControlClient(connect(SERVICE_SOCKET), REPLY_TIMEOUT_S)) as node:
                problems = run_json_command(node, "status --brief --json", DeployError)["problems"]
                rows = map(MemberRow, run_json_command(node, "members --json", DeployError))
                own, *others = [row for row in rows if row.is_live]
                reasons = (each["readyz"] for each in problems if each["severity"] == "critical")
                why = printable(next(reasons, "")) or _why_not_accepted(node, others)
        except SocketError as error:
            if get_state() == "failed":
                why = _last_journal_error() or "the service failed; see `journalctl -u gossipd`"
                raise DeployError(why) from None
            why = _last_journal_error() or str(error)
        if not why:
            summary = "joined the cluster" if others else "is running, but has no peers yet"
            on_progress(f"{own.name or own.address} {summary}")
            return len(others)
        if time.monotonic() > deadline:
            raise DeployError(f"not ready: {why}")
        if why != last_reason:
            last_reason = why
            on_progress(f"waiting: {why}")
        time.sleep(_POLL_INTERVAL_S)


def _why_not_accepted(node: ControlClient, members: list[MemberRow]) -> str:
    """Make the node connect to one of its `members` now, if it has any. Return why that failed, or ""."""
    if not members:
        return ""
    answered = [each.address for each in members if each.contact_s is not None]
    if not answered:
        return "no member has answered yet"
    peer = random.choice(answered)
    result = run_json_command(node, f"pull {peer} --json", DeployError)
    failure = result["failure"] or result["against"]
    return printable(f"{peer}: {failure}") if failure else ""


# Guards against partitioning the node from peers that lack its new secret.


def find_live_peers() -> dict[Address, str]:
    """Return the live peers of the service's node, with their names; none if the node is not running.

    Raises DeployError if the node sends its greeting, but no members.
    """
    try:
        node = ControlClient(connect(SERVICE_SOCKET), REPLY_TIMEOUT_S)
    except SocketError:
        return {}
    try:
        with closing(node):
            rows = run_json_command(node, "members --json", DeployError)
    except SocketError as error:
        raise DeployError(
            f"cannot check whether this change would disconnect the node from its peers: {error}. "
            "Try again, or skip the check by running `systemctl stop gossipd` first"
        ) from None
    live = [row for row in map(MemberRow, rows) if not row.is_own and row.is_live]
    return {Address.parse(row.address): row.name or row.address for row in live}


def require_no_live_peers(*, was_unsecured: bool) -> None:
    """Raise DeployError if a new secret would cut off live peers. `was_unsecured` selects the advice."""
    lost = [*find_live_peers().values()]
    if lost and was_unsecured:
        raise DeployError(
            "this cluster has no secret, so setting one on this node alone would disconnect it from "
            f"{list_names(lost)}. "
            "Secure all hosts together with `gossipd install --secret FILE HOST...`. To do it by hand, "
            "install with --set tls.mode=prefer on every host, and then with --set tls.mode=require"
        )
    if lost:
        raise DeployError(
            "this cluster uses a different secret, so this node would be disconnected from "
            f"{list_names(lost)}. "
            "Rotate the secret on all hosts with `gossipd secret --rotate FILE HOST...`, "
            "or move this node to another cluster with --join ADDR"
        )


def wait_for_tls_peers(on_progress: Callable[[str], None]) -> None:
    """Wait until no member uses plain text with the service's node, pulling from those that still do.

    Returns at once if the node is not running. Raises DeployError after `_TLS_TIMEOUT_S`, or if the node
    does not respond.
    """
    deadline = time.monotonic() + _TLS_TIMEOUT_S
    try:
        with closing(ControlClient(connect(SERVICE_SOCKET), REPLY_TIMEOUT_S)) as node:
            while plain := run_json_command(node, "status --json", DeployError).get("in_plain_text"):
                if time.monotonic() > deadline:
                    raise DeployError(
                        f"has the secret but still accepts plain text, because {list_names(plain)} "
                        "cannot connect over TLS; install the secret there too"
                    )
                on_progress(f"waiting for {list_names(plain)} to use TLS")
                for address in plain:
                    node.request(do="run", line=f"pull {address}")
                time.sleep(_TLS_POLL_INTERVAL_S)
    except SocketError as error:
        is_stopped = isinstance(error.__cause__, FileNotFoundError | ConnectionRefusedError)
        if not is_stopped:
            raise DeployError(
                f"still accepts plain text, because its peers cannot be checked: {error}"
            ) from None

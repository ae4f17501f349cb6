"""Recognise that a check program failed because of systemd's sandbox, and name the directive to override.

Programs inherit the sandbox of the unit, so a check that passes by hand can fail in the service. A hint needs
two pieces of evidence: /proc shows that the restriction is in force, and the command line or the output shows
that the program ran into it. docs/DEPLOYMENT.md lists the overrides.
"""

import os
import re
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final, NamedTuple

_CAP_NET_RAW: Final = 1 << 13  # linux/capability.h
_SECCOMP_FILTER: Final = "2"
_PING: Final = re.compile(r"\b(?:f?ping6?|arping|check_(?:f?ping|icmp|dhcp))\b")
_DENIED: Final = re.compile(r"not permitted|permission denied|could not interpret|as root|setuid", re.I)
_SETUID: Final = re.compile(r"no new privileges|effective uid is not 0", re.I)
_PATH: Final = re.compile(r"(?<![\w/.:-])/[\w./+@-]+")
_HIDDEN_BY: Final = {
    "/home": "ProtectHome=read-only",
    "/root": "ProtectHome=read-only",
    "/run/user": "ProtectHome=read-only",
    "/tmp": "PrivateTmp=no",
    "/var/tmp": "PrivateTmp=no",
    "/dev": "PrivateDevices=no",
}


class Sandbox(NamedTuple):
    """The restrictions on a process."""

    has_no_new_privileges: bool = False
    filters_system_calls: bool = False
    lacks_raw_sockets: bool = False  # and no program can gain them
    is_read_only: bool = False
    hidden: Sequence[str] = ()  # keys of `_HIDDEN_BY` that have been replaced


def read_sandbox(environment: Mapping[str, str], proc: Path = Path("/proc/self")) -> Sandbox:
    """Return the restrictions on this process; none unless systemd started it."""
    if "INVOCATION_ID" not in environment:
        return Sandbox()
    try:
        status = dict(re.findall(r"^(\w+):\s*(\S+)", (proc / "status").read_text(errors="replace"), re.M))
        mounts = [line.split() for line in (proc / "mountinfo").read_text(errors="replace").splitlines()]
    except OSError:
        return Sandbox()
    topmost = {target: (source, options.split(",")) for _, _, _, source, target, options, *_ in mounts}

    def is_replaced(directory: str) -> bool:
        source, options = topmost.get(directory, ("", []))
        return (
            "ro" in options
            if directory == "/dev"
            else bool(re.search("systemd-private|inaccessible", source))
        )

    return Sandbox(
        has_no_new_privileges=status.get("NoNewPrivs") == "1",
        filters_system_calls=status.get("Seccomp") == _SECCOMP_FILTER,
        lacks_raw_sockets=not int(status.get("CapBnd", "-1"), 16) & _CAP_NET_RAW,
        is_read_only="ro" in topmost.get("/", ("", []))[1],
        hidden=[directory for directory in _HIDDEN_BY if is_replaced(directory)],
    )


def explain_failure(program: Sequence[str], output: str, sandbox: Sandbox) -> str:
    """Return a short hint if `sandbox` explains why a program failed with `output`, or else ""."""
    text = " ".join([*program, output])
    if sandbox.has_no_new_privileges and _SETUID.search(output):
        return "the systemd sandbox forbids sudo; see NoNewPrivileges="
    if sandbox.lacks_raw_sockets and _PING.search(text) and _DENIED.search(output):
        return "the systemd sandbox forbids ping; see AmbientCapabilities=CAP_NET_RAW"
    if sandbox.is_read_only and "read-only file system" in output.lower():
        return "the systemd sandbox forbids writing; set ReadWritePaths="
    for path in _PATH.findall(text):
        for directory in sandbox.hidden:
            if path.startswith(f"{directory}/") and not os.path.exists(path.rstrip(".")):
                return f"the systemd sandbox hides {directory}; set {_HIDDEN_BY[directory]}"
    if sandbox.filters_system_calls and "address family not supported" in output.lower():
        return "the systemd sandbox may forbid this; see RestrictAddressFamilies="
    if sandbox.filters_system_calls and "operation not permitted" in output.lower():
        return "the systemd sandbox may forbid this; see SystemCallFilter="
    return ""

"""The membership systems that run on test hosts: how to start each, and how to parse its log."""

from __future__ import annotations

import base64
import json
import re
import time
from collections.abc import Iterable, Iterator, Sequence
from datetime import datetime
from pathlib import Path
from typing import NamedTuple, Protocol

from gossip.common.config.secret_file import format_secrets, generate_secret
from tools.launcher import node_command, serf_command

PORT = 5001
_GOSSIPD_STATUSES = {
    "member_added": "alive",
    "member_answered": "alive",
    "member_unreachable": "alive",  # it stays a member
    "member_forgiven": "alive",
    "member_suspected": "suspect",
    "member_blacklisted": "dead",
    "member_forgotten": "unknown",
}
_GOSSIPD_EVENT = re.compile(rb'"event":"(%s)"' % "|".join(_GOSSIPD_STATUSES).encode())
_SERF_STATUSES = {"Join": "alive", "Failed": "dead", "Leave": "left", "Reap": "unknown"}
_SERF_EVENT = re.compile(rb"serf: EventMember(Join|Failed|Leave|Reap): (\S+)|Suspect (\S+) has failed")


class Observation(NamedTuple):
    """At the Unix time `at`, `observer` logged a status for `member`, `times` times."""

    at: float
    observer: str
    member: str
    status: str  # alive, suspect, dead, left or unknown
    times: int = 1


class MembershipSystem(Protocol):
    """A membership service."""

    name: str

    def command(self, address: str, join: str, control: Path, hooks: Sequence[str]) -> list[str]:
        """Return the command line of a node. Each of `hooks` is EVENT=PROGRAM."""

    def prepare_encryption(self, directory: Path) -> list[str]:
        """Return the arguments that turn on encryption, creating any files they need."""

    def parse_log(self, observer: str, lines: Iterable[bytes]) -> Iterator[Observation]:
        """Yield the observations in these lines of the log of `observer`."""


class Gossipd:
    """This project's node, with default settings."""

    name = "gossipd"

    def command(self, address: str, join: str, control: Path, hooks: Sequence[str]) -> list[str]:
        command = node_command(address, join, control)
        return [*command, "--set", f"hooks.run={json.dumps(hooks)}"] if hooks else command

    def prepare_encryption(self, directory: Path) -> list[str]:
        secret = directory / "cluster.secret"
        secret.write_text(format_secrets([generate_secret()]), "utf-8")
        return ["--secret", str(secret)]

    def parse_log(self, observer: str, lines: Iterable[bytes]) -> Iterator[Observation]:
        for line in filter(_GOSSIPD_EVENT.search, lines):
            fields = json.loads(line)
            status = "left" if fields.get("reason") == "left" else _GOSSIPD_STATUSES[fields["event"]]
            at = datetime.fromisoformat(fields["ts"]).timestamp()
            yield Observation(at, observer, fields["member"], status, fields.get("repeated", 1))


class Serf:
    """HashiCorp's Serf, as Debian has it, with default settings."""

    name = "Serf"

    def command(self, address: str, join: str, control: Path, hooks: Sequence[str]) -> list[str]:
        command = serf_command(address, join, f"{address.partition(':')[0]}:7373")
        return command + [f"-event-handler={hook}" for hook in hooks]

    def prepare_encryption(self, directory: Path) -> list[str]:
        return [f"-encrypt={base64.b64encode(bytes(32)).decode()}"]

    def parse_log(self, observer: str, lines: Iterable[bytes]) -> Iterator[Observation]:
        now = time.time()  # its log has only whole seconds
        for line in lines:
            if found := _SERF_EVENT.search(line):
                event, member, suspect = (part and part.decode() for part in found.groups())
                yield Observation(
                    now, observer, member or suspect, _SERF_STATUSES[event] if event else "suspect"
                )

"""The membership systems that run on test hosts: how to start each, and how to parse its log."""

import base64
import json
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import Protocol

from gossip.common.config.secret_file import format_secrets, generate_secret
from tools.launcher import node_command, serf_command
from tools.observations import Observation, parse_gossipd_log, parse_serf_log
from tools.race.systems import KINSHIP_PROGRAMS, KINSHIP_PYTHON

PORT = 5001
_KEY = base64.b64encode(bytes(32)).decode()


class MembershipSystem(Protocol):
    """A membership service."""

    name: str

    def command(self, address: str, join: str, control: Path, hooks: Sequence[str]) -> list[str]:
        """Return the command line of a node. Each of `hooks` is EVENT=PROGRAM."""

    def prepare_encryption(self, directory: Path) -> list[str]:
        """Return the arguments that turn on encryption, creating any files they need."""

    def parse_log(self, observer: str, lines: Iterable[bytes], now: float) -> Iterator[Observation]:
        """Yield the observations in these lines of the log of `observer`, which were read at `now`."""


class Gossipd:
    """This project's node, with default settings."""

    name = "gossipd"
    parse_log = staticmethod(parse_gossipd_log)

    def command(self, address: str, join: str, control: Path, hooks: Sequence[str]) -> list[str]:
        command = node_command(address, join, control)
        return [*command, "--set", f"hooks.run={json.dumps(hooks)}"] if hooks else command

    def prepare_encryption(self, directory: Path) -> list[str]:
        secret = directory / "cluster.secret"
        secret.write_text(format_secrets([generate_secret()]), "utf-8")
        return ["--secret", str(secret)]


class Serf:
    """HashiCorp's Serf, as Debian has it, with default settings."""

    name = "Serf"
    parse_log = staticmethod(parse_serf_log)

    def command(self, address: str, join: str, control: Path, hooks: Sequence[str]) -> list[str]:
        command = serf_command(address, join, f"{address.partition(':')[0]}:7373")
        return command + [f"-event-handler={hook}" for hook in hooks]

    def prepare_encryption(self, directory: Path) -> list[str]:
        return [f"-encrypt={_KEY}"]


class Kinship:
    """The kinship node of `make race`, with default settings. It always encrypts, and has no hooks."""

    name = "kinship"
    parse_log = staticmethod(parse_gossipd_log)

    def command(self, address: str, join: str, control: Path, hooks: Sequence[str]) -> list[str]:
        program = (str(KINSHIP_PYTHON.absolute()), "-P", str(KINSHIP_PROGRAMS))
        return [*program, "node", address, join, _KEY, str(control)]

    def prepare_encryption(self, directory: Path) -> list[str]:
        return []

"""The audit trail: every interface runs its commands through `run_audited`.

A command is recorded if it asks for a change, or is refused for lack of rights. An invalid line is not:
nothing has happened, and it may be a pasted password.
"""

import os
import re
from collections.abc import Callable
from contextvars import ContextVar
from functools import cache, partial
from typing import Any, NamedTuple

from gossip.common.config.loader import find_owning_key, get_setting_value
from gossip.common.control.credentials import user_name
from gossip.common.usage.command_names import SHOWING_COMMANDS
from gossip.common.usage.selector import SelectorError
from gossip.common.util.disk import DiskHungError, call_disk
from gossip.core.events import Interface, Outcome, UserCommand
from gossip.core.redaction import format_setting, redact_secrets
from gossip.core.text import printable
from gossip.server.api import NodeApi
from gossip.server.commands import registry
from gossip.server.commands.registry import Command, CommandLine, CommandResult

# Records the command that the current greenlet runs, unless that has been done. It takes the outcome.
_record_running: ContextVar[Callable[[Outcome], None]] = ContextVar("record", default=lambda _: None)


class Caller(NamedTuple):
    """Who gives a command. `uid` comes from the kernel, whereas `sudo_user` is only the client's claim."""

    interface: Interface
    uid: int | None = None
    sudo_user: str = ""

    def describe(self, command: str, arguments: str, outcome: Outcome) -> UserCommand:
        user = None if self.uid is None else _look_up_user(self.uid)
        claim = printable(self.sudo_user, 64) or None
        return UserCommand(command, printable(arguments, 1000), outcome, self.interface, user, claim)


@cache
def _look_up_user(uid: int) -> str:
    """Return `user_name`. The name may come from LDAP, whose outage must not stall the node."""
    try:
        return call_disk("passwd", partial(user_name, uid))
    except DiskHungError:
        return f"user {uid}"


def identify_own_user(interface: Interface) -> Caller:
    return Caller(interface, os.geteuid(), os.environ.get("SUDO_USER", ""))


def run_audited(
    node: NodeApi, line: CommandLine, caller: Caller, show: Callable[[str], None] | None = None
) -> CommandResult:
    """Like `run_command`, and record the command, even if its greenlet is killed."""

    def call_handler(spec: Command, args: list[str], options: dict[str, Any]) -> CommandResult:
        must_record = _asks_for_change(spec, args)

        def record(outcome: Outcome) -> None:
            nonlocal must_record
            if must_record:
                must_record = False
                words = _withhold_values(node, spec, args, outcome)
                words += [f"--tag {each}" for each in options.get("tag", ())]
                words += [f"--to {options['to']}"] if "to" in options else []
                node.record_command(caller.describe(spec.name, redact_secrets(" ".join(words)), outcome))

        _record_running.set(record)
        outcome: Outcome = "interrupted"
        try:
            result = spec.handler(node, args, **options)
            outcome = "ok" if result.ok else "failed"
            return result
        except (registry.CommandError, SelectorError, ImportError) as error:
            outcome = "denied" if isinstance(error, registry.AccessError) else "failed"
            is_invalid = isinstance(error, registry.UsageError | SelectorError)
            must_record = outcome == "denied" or (must_record and not is_invalid)
            raise
        finally:
            record(outcome)

    return registry.run_command(node, line, show, call_handler)


def record_success_early() -> None:
    """Record the command that this greenlet runs now, and not when it ends. It must be certain to succeed."""
    _record_running.get()("ok")


def _asks_for_change(spec: Command, args: list[str]) -> bool:
    if spec.name == "set":
        return len(args) > 1 or "=" in "".join(args)
    if spec.name in SHOWING_COMMANDS:
        return bool(args)
    return spec.group == registry.CHANGE or spec.name in ("stop", "leave", "quit", "exit", "q")


def _withhold_values(node: NodeApi, spec: Command, args: list[str], outcome: Outcome) -> list[str]:
    """Return the arguments with `…` in place of an event's text, and of any value that was refused.

    A setting's value is taken from the node, because only its type says which part of it is secret.
    """
    if spec.name == "tags" and outcome != "ok":
        return [word.partition("=")[0] + "=…" for word in args]
    if spec.text_after != 1:
        return list(args)
    name, *text = re.split(r"[\s=]", " ".join(args).strip(), maxsplit=1)
    if spec.takes_toml and outcome == "ok":
        key = find_owning_key(name)
        return [f"{key}={format_setting(get_setting_value(node.config.current, key))}"]
    if outcome != "ok" and not re.fullmatch(r"[\w.-]*", name):  # the name was forgotten, so this is the text
        return ["…"]
    return [name, "…"] if text else [name]

"""Parse the items of `hooks.run`, which use the syntax of Serf's event handlers."""

import re
from typing import Final

from msgspec import Struct

from gossip.common.config.urls import parse_command_line
from gossip.common.util.formatting import format_value
from gossip.core.redaction import redact_command

MEMBER_EVENTS: Final = ("member-join", "member-leave", "member-failed", "member-update", "member-reap")
# A hook receives these only if it names them, because handlers written for Serf do not expect them.
HEALTH_EVENTS: Final = ("member-healthy", "member-unhealthy", "member-starting", "member-drained")
_NAMED_EVENTS: Final = ("user", "query")
_SERF_EVENTS: Final = (*MEMBER_EVENTS, *_NAMED_EVENTS)
HOST_EVENTS: Final = (*MEMBER_EVENTS, *HEALTH_EVENTS)
# The events come before the first `=`, unless that belongs to the program: /opt/notify --to=me
EVENT_FILTER: Final = re.compile(r"\A\s*([^\s/=]+)\s*=")
_EVENT: Final = rf"(?:{'|'.join(HOST_EVENTS)}|(?:{'|'.join(_NAMED_EVENTS)})(?::[^\s/=,]+)?|\*)"
_ONLY_EVENTS: Final = re.compile(rf"\s*{_EVENT}(?:,{_EVENT})*")


class Hook(Struct, frozen=True):
    """One item of `hooks.run`: a program and the events that trigger it.

    No `events` means all but `HEALTH_EVENTS`. `text` is the item without its arguments, for the log.
    """

    text: str
    events: tuple[str, ...]
    program: tuple[str, ...]

    def matches(self, event: str, name: str = "") -> bool:
        """Return whether `event` triggers this hook. `name` is the name of a user event or query."""
        events = self.events or _SERF_EVENTS
        return event in events or f"{event}:{name}" in events


def split_hooks(text: str) -> list[str]:
    """Split a comma-separated list of hooks, but not at the commas between the events of one hook."""
    hooks: list[str] = []
    for part in text.split(","):
        if hooks and _ONLY_EVENTS.fullmatch(hooks[-1]):
            hooks[-1] += f",{part}"
        else:
            hooks.append(part)
    return [hook.strip() for hook in hooks if hook.strip()]


def parse_hook(text: str) -> Hook:
    """Parse `[EVENT[:NAME][,EVENT]=]PROGRAM [ARGUMENTS]`. Raises ValueError."""
    found = EVENT_FILTER.match(text)
    events = tuple(found[1].split(",")) if found else ()
    command = text[found.end() :] if found else text
    for event in events:
        kind, _, name = event.partition(":")
        if event not in (*HOST_EVENTS, *_NAMED_EVENTS, "*") and not (kind in _NAMED_EVENTS and name):
            expected = f"{', '.join(HOST_EVENTS)}, user[:NAME] or query[:NAME]"
            raise ValueError(f"{format_value(event)}: expected {expected}")
    program = parse_command_line(command, "expected a program, as in member-failed=/etc/gossipd/notify")
    if program[0] in (*HOST_EVENTS, *_NAMED_EVENTS):
        raise ValueError(f"expected {program[0]}=PROGRAM")
    if "*" in events:
        health_events = [event for event in events if event in HEALTH_EVENTS]
        events = (*_SERF_EVENTS, *health_events) if health_events else ()
    return Hook(redact_command(text), events, program)

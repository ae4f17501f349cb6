"""The input and the environment of a hook's program, which are those of Serf's event handlers."""

import re
import sys
from typing import NamedTuple

from gossip.common.config.hooks import HEALTH_EVENTS, HOST_EVENTS
from gossip.common.util.terminal import make_encodable
from gossip.core.text import printable
from gossip.core.views.models import MemberView
from gossip.features.hooks.state import read_health
from gossip.server.commands import as_json

_NOT_IN_VARIABLES = re.compile(r"[^A-Z0-9_]")


def _display_name(member: MemberView) -> str:
    """Return a member's name, or its address if it has none: Serf's handlers expect a name."""
    return member.name or member.address


def _member_fields(member: MemberView) -> as_json.JsonObject:
    """Return the address, name, state and tags that a member announces, as JSON fields."""
    tags = dict(member.tags)
    return {"address": member.address, "name": member.name or "", "state": member.state or 0, "tags": tags}


class HookEvent(NamedTuple):
    """One event for a hook. `own` is this node, and `member` the event's subject or sender.

    `reason` is set for a member that failed, left or is not healthy; `name`, `text` and `ltime` for a user
    event or query.
    """

    own: MemberView
    event: str
    member: MemberView
    reason: str = ""
    name: str = ""
    text: str = ""
    ltime: int = 0

    @property
    def trigger(self) -> str:
        """The event as it is written in the settings, such as `member-join` or `user:deploy`."""
        return f"{self.event}:{self.name}" if self.name else self.event

    @property
    def stdin(self) -> bytes:
        """The program's input in Serf's format: the payload, or the tab-separated name, IP, role and tags."""
        text = self.text
        member = self.member
        if self.event in HOST_EVENTS:
            tags = ",".join(_format_serf_tag(name, member.tags[name]) for name in sorted(member.tags))
            role = member.tags.get("role", "")
            text = "\t".join(map(printable, (_display_name(member), member.entry.address.host, role, tags)))
        line_end = "" if text.endswith("\n") or not text else "\n"  # a shell's `read` needs the newline
        return (text + line_end).encode("utf-8", "replace")

    @property
    def variables(self) -> dict[str, str]:
        """The program's environment variables, each with both the `SERF_` and the `GOSSIPD_` prefix."""
        own = self.own
        member = self.member
        values = {_NOT_IN_VARIABLES.sub("_", f"TAG_{tag.upper()}"): value for tag, value in own.tags.items()}
        values |= {
            "EVENT": self.event,
            "SELF_NAME": _display_name(own),
            "SELF_ROLE": own.tags.get("role", ""),
            "MEMBER_NAME": _display_name(member),
            "MEMBER_ADDRESS": member.address,
        }
        document: as_json.JsonObject = {
            "event": self.event,
            "self": _member_fields(own),
            "member": _member_fields(member),
        }
        if self.event in HEALTH_EVENTS:
            _, checks, affects = read_health(member)
            values |= {"CHECKS": ",".join(checks), "AFFECTS": "*" if affects is None else ",".join(affects)}
            document |= {"checks": [*checks], "affects": None if affects is None else [*affects]}
        if self.event in HOST_EVENTS:
            values["REASON"] = self.reason
            document["reason"] = self.reason or None
        else:
            name_variable = "USER_EVENT" if self.event == "user" else "QUERY_NAME"
            values |= {name_variable: self.name, f"{self.event.upper()}_LTIME": str(self.ltime)}
            document |= {"name": self.name, "text": self.text}
        values["JSON"] = as_json.encode_line(document)
        encoding = sys.getfilesystemencoding()
        return {
            f"{prefix}_{name}": make_encodable(printable(value), encoding)
            for prefix in ("SERF", "GOSSIPD")
            for name, value in values.items()
        }


def _format_serf_tag(tag: str, value: str) -> str:
    """Format `tag=value`, escaping separators so that a member cannot make one tag look like two."""
    return tag.replace(",", r"\x2c").replace("=", r"\x3d") + "=" + value.replace(",", r"\x2c")

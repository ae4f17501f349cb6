"""TODO: split from gossip/config/urls.py."""

from __future__ import annotations

import re
from typing import Final, Literal

from msgspec import Struct

from gossip.config.urls import parse_command_line, parse_url
from gossip.core.redaction import redact_to_hosts

# The webhooks, ntfy topics and programs in `notify.urls`.

# The longest text, in bytes of UTF-8, that all recipients take. Discord refuses more than 2,000 characters,
# and Telegram more than 4,096. ntfy makes a file of more than 4,096 bytes. Slack and Mattermost take more.
ALERT_TEXT_MAX_BYTES: Final = 2000
_RECEIVER_EXPECTED: Final = "expected the URL of a webhook, ntfy+https://HOST/TOPIC or exec:PROGRAM"
_SCHEMES: Final = ("http", "https", "ntfy+http", "ntfy+https")
_DISCORD: Final = re.compile(r"(?:(?:canary|ptb)\.)?discord(?:app)?\.com\.?")
_TEAMS: Final = re.compile(r"(?:.+\.)?(?:logic\.azure|api\.powerplatform|api\.powerautomate)\.com\.?")


class ReceiverSpec(Struct, frozen=True):
    """Where a message goes: as JSON, in Teams with a card, or as plain text to `url`, or to a program.

    `name` is what people see of it, without keys.
    """

    kind: Literal["json", "teams", "ntfy", "exec"]
    name: str
    url: str = ""
    program: tuple[str, ...] = ()


def parse_receiver(text: str) -> ReceiverSpec:
    """Read one of `notify.urls`; raise ValueError."""
    if text.startswith("exec:"):
        expected = "expected a program, as in exec:/usr/local/bin/send-sms"
        program = parse_command_line(text.removeprefix("exec:"), expected)
        return ReceiverSpec("exec", f"exec:{program[0]}", "", program)
    if "…" in text:
        raise ValueError("expected the whole URL: … stands for a key that was left out")
    url = parse_url(text, _SCHEMES, _RECEIVER_EXPECTED)._replace(fragment="")
    kind, _, scheme = url.scheme.rpartition("+")
    url, host = url._replace(scheme=scheme), str(url.hostname)
    if kind or host.startswith("ntfy."):
        if not url.path.strip("/"):
            raise ValueError("expected a topic at the end, as in https://ntfy.sh/TOPIC")
        return ReceiverSpec("ntfy", redact_to_hosts(text), url.geturl())
    path = url.path.rstrip("/")
    if _DISCORD.fullmatch(host) and not path.endswith(("/slack", "/github")):
        url = url._replace(path=f"{path}/slack")  # there it takes the messages of Slack
    return ReceiverSpec("teams" if _TEAMS.fullmatch(host) else "json", redact_to_hosts(text), url.geturl())


def redact_receiver(text: str) -> str:
    """Return what may be seen of a text that may be no URL: then its key is where nobody looks for one."""
    if text.startswith("exec:"):
        return redact_to_hosts(text)
    begin, host, rest = re.findall(r"^((?:[\w+]*:/*)?)([^/\\?#\s]*)(.*)", text, re.DOTALL)[0]
    return f"{begin}{host if '@' not in text else ''}{rest and '/…'}"

"""Parse the alert receivers in `notify.urls`: webhooks, ntfy topics and programs.

A URL takes the options `header` and `ca` after a `#`. A note there, such as `#ops-channel`, is ignored.
"""

import re
from typing import Final, Literal
from urllib.parse import SplitResult, unquote

from msgspec import Struct

from gossip.common.config import urls
from gossip.core.redaction import redact_command, redact_to_hosts

# The longest text, in UTF-8 bytes, that all receivers accept. Discord rejects more than 2,000 characters and
# Telegram more than 4,096. ntfy turns more than 4,096 bytes into a file. Slack and Mattermost accept more.
ALERT_TEXT_MAX_BYTES: Final = 2000
_RECEIVER_EXPECTED: Final = "expected the URL of a webhook, ntfy+https://HOST/TOPIC or exec:PROGRAM"
_SCHEMES: Final = ("http", "https", "ntfy+http", "ntfy+https")
_HTTP_OPTIONS: Final = {"header": urls.POST_HEADER_OPTION}
_HTTPS_OPTIONS: Final = {**_HTTP_OPTIONS, "ca": urls.FILE_OPTION}
_LIKE_OPTION: Final = re.compile(r"[=:]")  # unlike a note such as `#ops-channel`
_WITHOUT_TOKEN: Final = re.compile(r"header=[\w-]+: *(?:Bearer *)?")  # what `${TOKEN:-}` may leave
_DISCORD: Final = re.compile(r"(?:(?:canary|ptb)\.)?discord(?:app)?\.com\.?")
_TEAMS: Final = re.compile(r"(?:.+\.)?(?:logic\.azure|api\.powerplatform|api\.powerautomate)\.com\.?")
# Government and Chinese tenants of Teams have other domains, but the same path.
_TEAMS_PATH: Final = re.compile(r"/workflows/.+/triggers/[^/]+/paths/invoke\b", re.IGNORECASE)

type _Kind = Literal["json", "teams", "ntfy", "exec"]


class ReceiverSpec(Struct, frozen=True):
    """A parsed alert receiver.

    `kind` selects the delivery: JSON, a Teams card or plain text (ntfy) posted to `url`, or running
    `program`. `name` is for display and contains no credentials.
    """

    kind: _Kind
    name: str
    url: str = ""
    program: tuple[str, ...] = ()
    headers: urls.Options = ()
    ca_file: str = ""  # trusted instead of the system's CAs


def parse_receiver(text: str) -> ReceiverSpec:
    """Parse one item of `notify.urls`, recognising ntfy, Discord and Teams by URL. Raises ValueError."""
    if text.startswith("exec:"):
        expected = "expected a program, as in exec:/usr/local/bin/send-sms"
        program = urls.parse_command_line(text.removeprefix("exec:"), expected)
        return ReceiverSpec("exec", f"exec:{program[0]}", "", program)
    if "…" in text:
        raise ValueError("expected the whole URL: … marks a redacted key")
    url = urls.parse_url(text, _SCHEMES, _RECEIVER_EXPECTED)
    kind, endpoint = _find_endpoint(url._replace(fragment=""))
    items = filter(_LIKE_OPTION.search, url.fragment.split("&"))
    option_text = "&".join(item for item in items if not _WITHOUT_TOKEN.fullmatch(unquote(item)))
    known = _HTTPS_OPTIONS if endpoint.startswith("https:") else _HTTP_OPTIONS
    options = urls.parse_options(option_text, url.scheme, known)
    headers = urls.read_headers(options, has_user=url.username is not None)
    ca_file = dict(options).get("ca", "")
    return ReceiverSpec(kind, redact_to_hosts(text), endpoint, headers=headers, ca_file=ca_file)


def _find_endpoint(url: SplitResult) -> tuple[_Kind, str]:
    """Return the kind of receiver at `url`, and the URL to post to. Raises ValueError."""
    kind, _, scheme = url.scheme.rpartition("+")
    url, host = url._replace(scheme=scheme), str(url.hostname)
    if kind or host.startswith("ntfy."):
        if not url.path.strip("/"):
            raise ValueError("expected a topic at the end, as in https://ntfy.sh/TOPIC")
        return "ntfy", url.geturl()
    path = url.path.rstrip("/")
    if _DISCORD.fullmatch(host) and not path.endswith(("/slack", "/github")):
        url = url._replace(path=f"{path}/slack")  # this endpoint accepts Slack's format
    is_teams = _TEAMS.fullmatch(host) or _TEAMS_PATH.search(path)
    return "teams" if is_teams else "json", url.geturl()


def redact_receiver(text: str) -> str:
    """Return only the scheme and host, or the program, of a possibly malformed item of `notify.urls`.

    In a malformed URL the credentials may be anywhere, so the host is omitted too if there is an `@`.
    """
    if text.startswith("exec:"):
        return redact_command(text)
    begin, host, rest = re.findall(r"^((?:[\w+]*:/*)?)([^/\\?#\s]*)(.*)", text, re.DOTALL)[0]
    return f"{begin}{host if '@' not in text else ''}{rest and '/…'}"

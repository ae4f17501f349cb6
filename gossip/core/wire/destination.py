"""Reduce an item of `notify.urls` to its destination: the parts that decide who gets the alert.

Nodes with the same destination send one alert between them. If two channels were taken for one, a channel
would miss the alert; if one were taken for two, it would only get the alert twice. So every part counts
unless it is known not to matter. A token in the path or the query counts, because for Slack, Gotify and many
others nothing else names the channel.

All nodes must get the same result, so a change here causes duplicate alerts during a rolling upgrade.
"""

import re
from collections.abc import Iterator
from typing import Final
from urllib.parse import SplitResult, parse_qsl, unquote, urlsplit

_COMMAND_PASSWORD: Final = re.compile(r"(password[= ])\S*|(://[^\s/:@]*:)[^\s/@]*(?=@)", re.IGNORECASE)
_DEFAULT_PORTS: Final = (None, 80, 443)
# Telegram's bot, which only signs in, and the variants of one Discord webhook.
_NEUTRAL_IN_PATH: Final = re.compile(r"^/bot[^/]+(?=/sendMessage$)|(?<=^/api)/v\d+(?=/webhooks/)")
_DISCORD_FORMAT: Final = re.compile(r"^(/api/webhooks/[^/]+/[^/]+)/slack$")
_NEUTRAL_PARAMETERS: Final = re.compile(
    r"api-version|sp|sv|sig|auth|password|priority|title|wait|parse_mode|disable_notification"
)
_NTFY_FORWARDING: Final = re.compile(r"(x-)?(e-?mail|call)|mail|e")  # its other options only decorate
_CREDENTIAL_HEADER: Final = re.compile(
    r"[^:]*(auth|cookie|api-?key|token|secret|password|client-id)[^:]*:|[^:]*: *(basic|bearer|token) ",
    re.IGNORECASE,
)


def find_destination(receiver: str) -> str:
    """Return the same text for valid receivers that reach the same people. It may contain a secret."""
    if receiver.startswith("exec:"):
        arguments = re.sub("['\"]", "", receiver.removeprefix("exec:")).split()
        return "exec:" + _COMMAND_PASSWORD.sub(r"\1\2", " ".join(arguments))
    url = urlsplit(receiver)
    host = (url.hostname or "").rstrip(".")
    port = "" if url.port in _DEFAULT_PORTS else f":{url.port}"
    path = _DISCORD_FORMAT.sub(r"\1", _NEUTRAL_IN_PATH.sub("", unquote(url.path).rstrip("/")))
    options = [*_list_options(url)]
    if url.scheme.startswith("ntfy+") or host.startswith("ntfy."):
        options = [(name, value) for name, value in options if _NTFY_FORWARDING.fullmatch(name)]
    return " ".join([f"{host}{port}{path}", *sorted(f"{name}={value}" for name, value in options)])


def _list_options(url: SplitResult) -> Iterator[tuple[str, str]]:
    """Yield the query's parameters and the headers that may select a channel, with lower-case names."""
    for name, value in parse_qsl(url.query, keep_blank_values=True):
        if not _NEUTRAL_PARAMETERS.fullmatch(name.lower()):
            yield name.lower(), value
    is_gotify = url.path.endswith("/message")  # its token selects the application, even in a header
    for item in url.fragment.split("&"):
        option, _, header = unquote(item).partition("=")
        name, _, value = header.partition(":")
        if option == "header" and value.strip() and (is_gotify or not _CREDENTIAL_HEADER.match(header)):
            yield name.lower(), value.strip()

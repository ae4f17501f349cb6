"""Sends a message to a recipient: a webhook, ntfy or a program. `gossipd notify --test` does so, too."""

from __future__ import annotations

import json
import os
import re
import time
from collections.abc import Callable, Mapping, Sequence
from http.client import HTTPException
from typing import Final
from urllib.parse import urljoin, urlsplit

import gevent

from gossip.alerts.formatting import AlertMessage
from gossip.config.receivers import ReceiverSpec
from gossip.config.urls import parse_url
from gossip.core.redaction import redact_to_hosts
from gossip.core.text import printable
from gossip.net.http_client import (
    describe_error,
    open_connection,
    open_socket_via_proxy,
    parse_retry_after,
    send_request,
)
from gossip.util.child_process import SpawnResourceError, run_program
from gossip.util.password_redaction import redact_passwords

DELIVERY_TIMEOUT_S = 25.0  # for a program, or a slow chat
_OUTPUT_BYTES = 4096
_VARIABLE_BYTES = 100_000  # Linux allows 131,071 with the name
_TRUNCATED_HOSTS = 20  # machines
_REASON_CHARS_MAX = 200  # characters of what a program printed last
_NTFY_PRIORITIES = {"lost": "urgent", "again": "high"}
_BAD_REQUEST = (400, 413, 422)
_REDIRECTS = (301, 307, 308)  # 302 and 303 mostly lead to a page for people
_TOO_MANY_REQUESTS = 429
_LOCATION_CHARS_MAX = 8192  # `urlsplit` caches its arguments
_ATTEMPTS_MAX = 8
_RETRY_BUDGET_S = 20.0
_Body = tuple[bytes, Mapping[str, str]]  # with its headers


class NotDelivered(Exception):
    """A message didn't arrive; the text says why, without keys."""

    retry_after_s = 0.0  # for how long the chat takes no other


class MaybeDelivered(NotDelivered):
    """A message may have arrived: the connection broke before an answer came."""


def send_alert(recipient: ReceiverSpec, compose: Callable[[], AlertMessage], open_files: int = 1024) -> None:
    """Send a message; return when it was taken. `compose` is called once that is possible."""
    if recipient.kind == "exec":
        message = compose()
        fields = {"text": message.text, **message.fields}
        said = json.dumps(fields)
        if len(said) > _VARIABLE_BYTES:  # names can be long
            said = json.dumps({**fields, "machines": json.loads(said)["machines"][:_TRUNCATED_HOSTS]})
        environment = {**os.environ, "GOSSIPD_JSON": said}
        data = f"{message.text}\n".encode()
        try:
            problem, output = run_program(
                recipient.program,
                environment,
                data,
                DELIVERY_TIMEOUT_S,
                _OUTPUT_BYTES,
                open_files,
                keep_tail=True,
            )
        except SpawnResourceError as error:
            raise NotDelivered(f"too few {error.resource}") from None
        if problem:
            raise NotDelivered(": ".join(filter(None, (problem, _last_line(output, recipient.program)))))
        return None
    misunderstood = NotDelivered()
    for form in _FORMATS[recipient.kind]:
        try:
            return _post(recipient, lambda form=form: form(compose()))  # type: ignore[misc]
        except _FormatRejected as error:
            misunderstood = error
    raise misunderstood


def _encode_ntfy(message: AlertMessage) -> _Body:
    """ntfy shows the body as it is."""
    priority = _NTFY_PRIORITIES.get(str(message.fields.get("event")), "default")
    return message.text.encode(), {"Content-Type": "text/plain; charset=utf-8", "Priority": priority}


def _encode_json(fields: Mapping[str, object]) -> _Body:
    return json.dumps(fields).encode(), {"Content-Type": "application/json"}


def _teams_card(message: AlertMessage) -> Mapping[str, object]:
    """Return what Teams shows. It says yes to all else, too."""
    block = {"type": "TextBlock", "wrap": True, "text": message.text}
    content = {"type": "AdaptiveCard", "version": "1.2", "body": [block]}
    attachment = {"contentType": "application/vnd.microsoft.card.adaptive", "content": content}
    return {"text": message.text, "type": "message", "attachments": [attachment]}


# The forms that chats take; the first suits most of them. Google Chat refuses fields that it doesn't know.
_FORMATS: Final[Mapping[str, Sequence[Callable[[AlertMessage], _Body]]]] = {
    "ntfy": [_encode_ntfy],
    "json": [
        lambda message: _encode_json({"text": message.text, **message.fields}),
        lambda message: _encode_json({"text": message.text}),
        lambda message: _encode_json(  # Gotify
            {"message": message.text, "priority": 8 if message.fields.get("event") in _NTFY_PRIORITIES else 5}
        ),
    ],
    "teams": [
        lambda message: _encode_json({**message.fields, **_teams_card(message)}),
        lambda message: _encode_json(_teams_card(message)),
    ],
}


def _last_line(output: bytes, program: Sequence[str]) -> str:
    """Return what a program said last, which is mostly why it failed."""
    if len(output) == _OUTPUT_BYTES:  # half a URL may have a key that isn't seen as one
        output = re.sub(rb"^\S*", b"", output)
    lines = output.decode("utf-8", "replace").strip().splitlines()
    return (
        printable(redact_to_hosts(redact_passwords(lines[-1], program)), _REASON_CHARS_MAX) if lines else ""
    )


class _FormatRejected(NotDelivered):
    """The other side didn't like the form of the request."""


def _post(recipient: ReceiverSpec, write: Callable[[], _Body]) -> None:
    """Post a message, also to where the chat has moved, and again if it has had too many just now."""
    url, patience_s = recipient.url, _RETRY_BUDGET_S
    for _ in range(_ATTEMPTS_MAX):
        status, moved, after_s = _post_once(url, write)
        if status in _REDIRECTS:
            url = _redirect_target(url, moved)
        elif status == _TOO_MANY_REQUESTS and after_s <= patience_s:
            patience_s -= after_s
            gevent.sleep(after_s)
        else:
            break
    if status in _BAD_REQUEST:
        raise _FormatRejected(f"HTTP {status}")
    if status == _TOO_MANY_REQUESTS:
        problem = NotDelivered(f"HTTP {status}: it takes no more messages for {after_s:.0f} s")
        problem.retry_after_s = after_s
        raise problem
    if not 200 <= status < 300:
        raise NotDelivered(f"HTTP {status}")


def _post_once(url: str, write: Callable[[], _Body]) -> tuple[int, str, float]:
    """Return the status of the answer, where the chat has moved, and how long it takes no messages."""
    try:
        with open_connection(url, open_socket_via_proxy) as connection:
            body, headers = write()
            try:
                answer = send_request(connection, url, "POST", body, **headers)
                after_s = (
                    parse_retry_after(answer, time.time()) if answer.status == _TOO_MANY_REQUESTS else 0.0
                )
                return answer.status, answer.getheader("Location", ""), after_s
            except OSError:
                raise MaybeDelivered("it closed the connection without an answer") from None
            except (HTTPException, ValueError):  # ValueError: a chunk has a negative size
                raise MaybeDelivered("it answers no HTTP") from None
    except OSError as error:
        raise NotDelivered(describe_error(error)) from None


def _redirect_target(url: str, to: str) -> str:
    """Return where a chat has moved, with the user and password that it knows."""
    if len(to) > _LOCATION_CHARS_MAX:
        raise NotDelivered(f"it redirects to a URL of more than {_LOCATION_CHARS_MAX:,} characters")
    old, user = urlsplit(url), urlsplit(url).netloc.rpartition("@")[0]
    try:
        new = parse_url(urljoin(url, to), (old.scheme, "https"), "")
    except ValueError:
        raise NotDelivered("it has moved to where nothing can be sent") from None
    is_same = new.hostname == old.hostname and user and "@" not in new.netloc
    return (new._replace(netloc=f"{user}@{new.netloc}") if is_same else new).geturl()

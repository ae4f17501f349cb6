"""Fakes of chat services that cannot run locally. Each accepts only what its documentation allows."""

import json
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from gevent.pywsgi import WSGIServer

from gossip.common.config.receivers import parse_receiver
from gossip.core.views.models import MemberView
from gossip.core.wire.address import Address
from gossip.features.alerts.delivery import NotDelivered, send_alert
from gossip.features.alerts.formatting import AlertContext, AlertMessage, compose_alert
from gossip.features.alerts.incidents import Incident
from gossip.features.alerts.scheduler import PendingAlert
from gossip.server.net.outbound import dial


class Refused(Exception):
    """A chat service's rejection of a message."""


def refuse_if(is_wrong: object, status: int = 400) -> None:
    if is_wrong:
        raise Refused(status)


def discord(path: str, body: dict[str, Any]) -> str:
    """`content` has at most 2,000 characters; `text` is for those that end in /slack."""
    text: str = body["text" if path.partition("?")[0].endswith("/slack") else "content"]
    refuse_if(not 0 < len(text) <= 2000)
    return text


def slack(_: str, body: dict[str, Any]) -> str:
    refuse_if(not body["text"] or len(body["text"]) > 40_000)
    return str(body["text"])


def telegram(path: str, body: dict[str, Any]) -> str:
    """It counts units of UTF-16."""
    refuse_if("chat_id=" not in path or len(body["text"].encode("utf-16-le")) > 2 * 4096)
    return str(body["text"])


def google(_: str, body: dict[str, Any]) -> str:
    refuse_if(body.keys() - {"text", "cardsV2", "thread"} or len(body["text"]) > 4096)
    return str(body["text"])


def mattermost(_: str, body: dict[str, Any]) -> str:
    refuse_if(len(body["text"]) > 16_383)
    return str(body["text"])


def teams(_: str, body: dict[str, Any]) -> str:
    """Accept any JSON up to 28 KB, but display only cards."""
    refuse_if(len(json.dumps(body)) > 28_000, 413)
    cards = [each["content"] for each in body.get("attachments", [])]
    return str(cards[0]["body"][0]["text"]) if cards and cards[0]["type"] == "AdaptiveCard" else ""


def gotify(path: str, body: dict[str, Any]) -> str:
    refuse_if(not path.startswith("/message?token=") or body["priority"] < 8)
    return str(body["message"])


CHATS: dict[str, Callable[[str, dict[str, Any]], str]] = {
    "discord.com/api/webhooks/1/x": discord,
    "ptb.discord.com/api/webhooks/1/x?thread_id=2": discord,
    "hooks.slack.com/services/T0/B0/x": slack,
    "api.telegram.org/bot1:x/sendMessage?chat_id=-2": telegram,
    "chat.googleapis.com/v1/spaces/x/messages?key=y": google,
    "mattermost.example/hooks/x": mattermost,
    "prod-7.westeurope.logic.azure.com/workflows/x/triggers/manual/paths/invoke?sig=y": teams,
    "1.2.environment.api.powerplatform.com/powerautomate/x?sig=y": teams,
    "prod-7.chinaeast2.logic.azure.cn/workflows/x/triggers/manual/paths/invoke/?sig=y": teams,
    "1.api.appsplatform.us/powerautomate/automations/direct/workflows/x/triggers/a/paths/invoke": teams,
    "gotify.example/message?token=x": gotify,
}
HEARD: list[str] = []


@pytest.fixture
def chats(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Route the requests for all chat services to the fakes."""

    def answer(environ: dict[str, Any], start: Callable[..., object]) -> list[bytes]:
        host, path = environ["HTTP_HOST"], f"{environ['PATH_INFO']}?{environ['QUERY_STRING']}".rstrip("?")
        chat = next(chat for url, chat in CHATS.items() if url.startswith(f"{host}/"))
        try:
            HEARD.append(chat(path, json.load(environ["wsgi.input"])))
        except (Refused, KeyError) as refusal:
            status = refusal.args[0] if isinstance(refusal, Refused) else 400
            start(f"{status} no", [])
        else:
            start("200 OK", [])
        return []

    server = WSGIServer(("127.0.0.1", 0), answer, log=None)
    server.start()
    addresses = dial.lookup_addresses(*server.address)
    monkeypatch.setattr(dial, "lookup_addresses", lambda host, port: addresses)
    HEARD.clear()
    yield
    server.stop()


def outage_of(names: list[str]) -> AlertMessage:
    """Return the alert for an outage in which a different service fails on each host."""
    views = {
        Address("10.0.0.7", 5001 + number): MemberView(
            str(Address("10.0.0.7", 5001 + number)), 0, 1, 0, 0, name=name, unhealthy_reason=f"{name} fails"
        )
        for number, name in enumerate(names)
    }
    incidents = [Incident(each, str(view.name), False, 0.0, 0.0, 0.0) for each, view in views.items()]
    return compose_alert(PendingAlert("lost", incidents), AlertContext([*views.values()], 9.0))


@pytest.mark.parametrize("url", CHATS)
@pytest.mark.parametrize("mark", ["x", "ü", "\U0001f600"])
def test_every_receiver_accepts_an_outage_of_any_size(chats: None, url: str, mark: str) -> None:
    for count in (1, 100):
        told = outage_of([f"service-{number}-{mark * 40}" for number in range(count)])
        send_alert(parse_receiver(f"http://{url}"), lambda told=told: told)
        assert HEARD.pop() == told.text and not HEARD


def test_the_chats_are_strict(chats: None) -> None:
    """If they took everything, they would prove nothing."""
    for url in [url for url, chat in CHATS.items() if chat not in (mattermost, slack)]:
        with pytest.raises(NotDelivered, match="HTTP 4"):
            send_alert(parse_receiver(f"http://{url}"), lambda: AlertMessage("x" * 30_000, {}))


@pytest.mark.parametrize(
    ("url", "path"),
    [
        ("discord.com/api/webhooks/1/x", "/api/v10/webhooks/1/x/slack"),
        ("ptb.discordapp.com:8080/api/v6/webhooks/1/x", "/api/v10/webhooks/1/x/slack"),
        ("discord.com/api/v9/webhooks/1/x", "/api/v9/webhooks/1/x/slack"),
        ("notdiscord.com/api/webhooks/1/x", "/api/webhooks/1/x"),
    ],
)
def test_discord_is_asked_in_a_version_that_gives_retry_after_in_seconds(
    chats: None, monkeypatch: pytest.MonkeyPatch, url: str, path: str
) -> None:
    monkeypatch.setitem(globals(), "CHATS", {url: lambda path, _: path})
    send_alert(parse_receiver(f"http://{url}"), lambda: AlertMessage("x", {}))
    assert [path] == HEARD

"""The option `#header=NAME:VALUE` of a webhook is sent, and never shown."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from gevent.pywsgi import WSGIServer

from gossip.cli.main import main
from gossip.core.redaction import SecretUrls, format_setting
from gossip.core.wire.record import fingerprint_receivers
from tests.support.alerts.scripted_http import REQUESTS, scripted_servers
from tests.support.processes import HOST


class Webhook:
    """A server that records the last request, and `notify --test` to send one."""

    def __init__(self, settings: Path, capsys: pytest.CaptureFixture[str]) -> None:
        self._settings = settings
        self._capsys = capsys
        self.request: dict[str, Any] = {}
        self.status = "200 OK"
        self.body = b"ok"
        self.server = WSGIServer((HOST, 0), self._answer, log=None)
        self.server.start()
        self.url = f"http://{HOST}:{self.server.server_port}/hook"

    def _answer(self, request: dict[str, Any], start_response: Any) -> list[bytes]:
        self.request = dict(request)
        start_response(self.status, [])
        return [self.body]

    def notify(self, url: str) -> str:
        self._settings.touch(0o600)
        self._settings.write_text(f"[notify]\nurls = ['{url}']\n", "utf-8")
        main(["notify", "--test", "--config", str(self._settings)])
        return "".join(self._capsys.readouterr())


@pytest.fixture
def hook(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> Iterator[Webhook]:
    monkeypatch.setattr("gossip.core.redaction._registered_secrets", [])
    webhook = Webhook(tmp_path / "node.toml", capsys)
    yield webhook
    webhook.server.stop()


@pytest.mark.parametrize("kind", ["", "ntfy+"])
@pytest.mark.parametrize("value", ["Bearer%20s3cr+t%26=", "Bearer s3cr+t%26=", "Bearer ${HOOK_TOKEN}"])
def test_headers_are_sent(kind: str, value: str, hook: Webhook, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOOK_TOKEN", "s3cr+t&=")
    printed = hook.notify(f"{kind}{hook.url}#header=Authorization:{value}&header=priority: low")
    assert (hook.request["HTTP_AUTHORIZATION"], hook.request["HTTP_PRIORITY"]) == ("Bearer s3cr+t&=", "low")
    assert "/…: delivered" in printed and "s3cr" not in printed and "ignored" not in printed


@pytest.mark.parametrize(
    "option", ["headers=A:s3cr", "header=s3cr", "header=Host:s3cr", "header=A:s3cr%0D%0AB:c", "ca=s3cr"]
)
def test_an_unusable_option_is_refused(option: str, hook: Webhook) -> None:
    printed = hook.notify(f"{hook.url}#header=Team:ops&{option}")
    assert "notify.urls" in printed and "expected" in printed
    assert not hook.request and "s3cr" not in printed


def test_a_header_with_an_unset_variable_is_not_sent(hook: Webhook) -> None:
    printed = hook.notify(hook.url + "#header=Authorization:Bearer%20${NOT_SET_ANYWHERE}")
    assert not hook.request and "is not set" in printed


@pytest.mark.parametrize("scheme", ["", "Bearer ", "Bearer%20"])
def test_a_header_without_its_optional_token_is_omitted(scheme, hook):
    printed = hook.notify(f"{hook.url}#header=Authorization:{scheme}" + "${NOT_SET_ANYWHERE:-}")
    assert "delivered" in printed and "HTTP_AUTHORIZATION" not in hook.request


def test_a_plain_fragment_causes_no_warning(hook: Webhook) -> None:
    printed = hook.notify(f"{hook.url}#ops-channel")
    assert "/…: delivered" in printed and "ignored" not in printed


def test_a_password_in_the_url_takes_precedence(hook: Webhook) -> None:
    printed = hook.notify(hook.url.replace("//", "//me:pass@") + "#header=authorization:other")
    assert hook.request["HTTP_AUTHORIZATION"] == "Basic bWU6cGFzcw==" and "delivered" in printed


def test_a_header_that_the_receiver_echoes_is_hidden(hook: Webhook) -> None:
    hook.status = "401 Unauthorized"
    hook.body = b"s3cr3t has expired"
    assert "HTTP 401: … has expired" in hook.notify(f"{hook.url}#header=X-Team:s3cr3t")


def test_headers_are_not_redirected_to_another_origin(hook: Webhook) -> None:
    hook.status = "401 Unauthorized"
    with scripted_servers() as start:
        first = start(f"HTTP/1.1 307 x\nLocation: {hook.url}\nContent-Length: 0\n\n").replace("me:pass@", "")
        printed = hook.notify(f"{first}#header=Authorization:s3cr3t")
    assert REQUESTS[0][2] == "s3cr3t" and "HTTP_AUTHORIZATION" not in hook.request
    assert "headers are not redirected" in printed


@pytest.mark.parametrize("value", ["Bearer s3cr3t", 'Token id="a", sig="s3cr3t"'])
def test_a_header_affects_neither_the_displayed_setting_nor_the_choice_of_a_sender(value: str) -> None:
    plain = "https://chat.example.org/hook"
    url = f"{plain}#header=X-Team:{value}"
    assert format_setting(SecretUrls(url)) == "https://chat.example.org/…"
    assert fingerprint_receivers((url,)) == fingerprint_receivers((plain,))

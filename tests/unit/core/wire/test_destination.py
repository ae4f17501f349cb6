"""Which receivers the nodes take for the same, and so send one alert to."""

from hashlib import pbkdf2_hmac

import pytest

from gossip.common.config.receivers import parse_receiver
from gossip.core.wire.record import fingerprint_receivers

HOOK = "https://chat.example/hook"
TELEGRAM = "https://api.telegram.org/bot1:AA/sendMessage?chat_id=7"
DISCORD = "https://discord.com/api/webhooks/1/AA"
TEAMS = "https://a.logic.azure.com/workflows/1/triggers/manual/paths/invoke?api-version=1&sig=AA"
NTFY = "https://ntfy.sh/ops"


def fingerprint(url):
    parse_receiver(url)
    return fingerprint_receivers((url,))


@pytest.mark.parametrize(
    ("one", "other"),
    [
        (f"{HOOK}/ops", f"{HOOK}/shop"),
        (f"{HOOK}/ops", f"{HOOK}/OPS"),
        (HOOK, "https://chat.example:8443/hook"),
        (HOOK, "https://pager.example/hook"),
        (f"{HOOK}?channel=ops", f"{HOOK}?channel=shop"),
        (f"{HOOK}?ops", f"{HOOK}?shop"),
        (f"{HOOK}?tags=ops", f"{HOOK}?tags=shop"),
        (f"{HOOK}?access_token=AA", f"{HOOK}?access_token=BB"),
        (f"{HOOK}#header=X-Channel:ops", f"{HOOK}#header=X-Channel:shop"),
        ("https://gotify.example/message?token=AA", "https://gotify.example/message?token=BB"),
        (
            "https://gotify.example/message#header=Authorization:Bearer AA",
            "https://gotify.example/message#header=Authorization:Bearer BB",
        ),
        (TELEGRAM, TELEGRAM.replace("=7", "=8")),
        (TELEGRAM, f"{TELEGRAM}&message_thread_id=2"),
        (DISCORD, f"{DISCORD}?thread_id=2"),
        (TEAMS, TEAMS.replace("/1/", "/2/")),
        (NTFY, "https://ntfy.sh/shop"),
        (NTFY, f"{NTFY}#header=Email:ann@example.org"),
        ("exec:send-sms 123", "exec:send-sms 456"),
        ("exec:apprise slack://A/B/C/#ops", "exec:apprise slack://A/B/C/#shop"),
        ("exec:apprise mailto://ann:AA@example.org", "exec:apprise mailto://bob:AA@example.org"),
        ("exec:apprise tgram://1:AA/7", "exec:apprise tgram://1:AA/8"),
        ("exec:post http://chat.example:81", "exec:post http://chat.example:82"),
    ],
)
def test_two_channels_are_two_receivers(one, other):
    assert fingerprint(one) != fingerprint(other)


@pytest.mark.parametrize(
    ("one", "other"),
    [
        (HOOK, "https://Chat.Example:443/hook/"),
        (HOOK, f"{HOOK}#ops-channel"),
        (HOOK, "https://ann:AA@chat.example/hook"),
        (HOOK, f"{HOOK}#header=Authorization:Bearer AA"),
        (HOOK, f"{HOOK}#header=X-Api-Key:AA&header=X-Channel:"),
        (f"{HOOK}?a=1&b=x%20y", f"{HOOK}?b=x+y&a=1"),
        (TELEGRAM, TELEGRAM.replace("1:AA", "2:BB") + "&disable_notification=true"),
        (DISCORD, "https://discord.com/api/v10/webhooks/1/AA/slack?wait=true"),
        (TEAMS, TEAMS.replace("AA", "BB")),
        (NTFY, "ntfy+https://ntfy.sh/ops?auth=AA&tags=skull#header=Title:web-1"),
        ("exec:send-sms 123", "exec: send-sms  '123'"),
        ("exec:send-sms --password AA 123", "exec:send-sms --password B@B 123"),
        ("exec:apprise mailto://ann:AA@example.org", "exec:apprise mailto://ann:BB@example.org"),
    ],
)
def test_credentials_and_spelling_make_no_second_receiver(one, other):
    assert fingerprint(one) == fingerprint(other)


def test_a_fingerprint_does_not_depend_on_the_other_channels_of_its_node():
    both = fingerprint_receivers((f"{HOOK}/ops", f"{HOOK}/shop"))
    assert both.split(",") == [fingerprint(f"{HOOK}/ops"), fingerprint(f"{HOOK}/shop")]


def test_each_receiver_of_one_node_has_its_own_fingerprint():
    urls = (f"{HOOK}#header=Authorization:AA", f"{HOOK}#header=Authorization:BB")
    assert len({*fingerprint_receivers(urls).split(",")}) == 2


def test_a_fingerprint_is_the_short_and_slow_hash_of_the_protocol():
    expected = pbkdf2_hmac("sha256", b"chat.example/hook channel=ops 1", b"gossipd.notify", 20_000, 3)
    assert fingerprint("https://ann:AA@chat.example/hook?channel=ops") == expected.hex()

"""The text of alerts: it names the cause, fits the size limits, and escapes members' names."""

import re
from collections.abc import Sequence
from unittest.mock import patch

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from gossip.common.presentation import member_text, outage
from gossip.core.effects import Instant
from gossip.core.text import escape_for_chat
from gossip.core.views.models import HistoryEntry, MemberView
from gossip.core.wire.health_tags import FailingCheck
from gossip.features.alerts.formatting import AlertContext, compose_alert
from gossip.features.alerts.incidents import Delivery, Incident
from gossip.features.alerts.scheduler import PendingAlert

NOW = Instant(1_800_000_000.0 + 12 * 60, 1000.0)  # 08:00 UTC, and twelve minutes


def view(
    number: int, why: str = "", ill: dict[str, str] | None = None, name: str | None = None
) -> MemberView:
    """Return the view of one of twelve hosts, in racks of four: dead for a reason, unhealthy, or healthy."""
    name = f"web-{number}" if name is None else name
    tags = {"rack": "abc"[(number - 1) // 4], "role": "web"}
    failing = tuple(FailingCheck(service, 1, reason) for service, reason in (ill or {}).items())
    return MemberView(
        f"10.0.0.{number}:5001",
        0,
        name=name,
        tags=tags,
        failing=failing,
        blacklisted=why or None,
        status="dead" if why else "ok",
        tombstone_age_s=5,
    )


def alert_for(lost: Sequence[MemberView], kind: str = "lost", **more: object) -> str:
    """Return the alert about these hosts. The rest of the twelve are alive."""
    names = {view.entry.address for view in lost}
    others = [each for each in map(view, range(1, 13)) if each.entry.address not in names]
    incidents = [
        Incident(each.entry.address, service, False, 280.0, NOW.wall - 720, 280.0)
        for each in lost
        for service in ([every.name for every in each.failing] or [more.pop("service", "")])
    ]
    for incident in incidents if kind != "lost" else ():
        incident.recovered_at = 280.0 + 720 if kind == "back" else None
        incident.deliveries["lost"] = Delivery(300.0, others[0].entry.address)
    dead = [each for each in lost if each.tombstone_status == "dead"]
    context = AlertContext([*lost, *others], NOW.wall, dead)
    return compose_alert(PendingAlert(kind, incidents, **more), context).text


WEB_3 = "web-3 (role web, 10.0.0.3:5001)"
RACK_B = [view(number, "timeout") for number in range(5, 9)]


@pytest.mark.parametrize(
    ("lost", "more", "text"),
    [
        (
            [view(number, "timeout") for number in range(5, 13)],
            {"is_minority": True},
            "Rack a has been unable to reach 8 other hosts since 08:00 UTC: "
            "web-5, web-6, web-7, web-8, web-9, web-10, web-11, web-12. "
            "This includes every host in rack b and rack c.",
        ),
        (
            [view(number, "timeout") for number in (2, 4, 6, 8, 10, 12)],
            {"is_minority": True},
            "6 hosts (web-1, web-3, web-5, web-7, web-9, web-11) have been unable to reach 6 other hosts "
            "since 08:00 UTC: web-2, web-4, web-6, web-8, web-10, web-12.",
        ),
        (
            [replace(view(2, ill={"web": "HTTP 503"}), more_failing=3)],
            {},
            "Health check web has been failing on web-2 (role web, 10.0.0.2:5001) since 08:00 UTC: HTTP 503. "
            "Still healthy: web 11/12. 3 more health checks are failing.",
        ),
        (
            [view(2)],
            {"kind": "back", "service": "web"},
            "Health check web is passing again on web-2 after 12 minutes.",
        ),
        (
            [view(number) for number in range(5, 9)],
            {"kind": "back"},
            "Rack b is back after 12 minutes: web-5, web-6, web-7, web-8.",
        ),
        ([view(3), view(5)], {"kind": "back"}, "2 hosts are back after 12 minutes: web-3, web-5."),
        (
            [view(3, "timeout")],
            {"suppressed": {view(4).entry.address: 2, view(5).entry.address: 1}},
            "web-3 (role web, 10.0.0.3:5001) has been dead since 08:00 UTC: no response. "
            "Still healthy: web 11/12. Rate limiting suppressed 3 other failures on web-4, web-5.",
        ),
        (
            RACK_B,
            {"kind": "again", "first_sender": view(1).entry.address},
            "Unresolved after 12 minutes: Rack b has been unresponsive since 08:00 UTC: web-5, web-6, "
            "web-7, web-8. Still healthy: web 8/12. "
            "This is a reminder; web-1 was responsible for the first alert.",
        ),
    ],
)
def test_an_alert_names_the_cause(lost: list[MemberView], more: dict[str, object], text: str) -> None:
    assert alert_for(lost, **more) == text


@pytest.mark.parametrize(
    ("service", "often", "now"),
    [
        ("", f"{WEB_3} has been flapping since", f"{WEB_3} has been dead since"),
        (
            "web",
            f"Health check web has been flapping on {WEB_3} since",
            f"Health check web has been failing on {WEB_3} since",
        ),
    ],
)
def test_a_host_that_flapped_and_then_stayed_down_is_reported_as_dead(
    service: str, often: str, now: str
) -> None:
    lost = view(3, "" if service else "timeout")
    incident = Incident(lost.entry.address, service, True, 280.0, NOW.wall, 280.0, failure_count=3)
    past = [
        HistoryEntry(NOW.wall - ago_s, kind, lost.entry.address, failing=failing)
        for ago_s in (200, 100, 10)
        for kind, failing in (("well", {}), ("ill", {"web": ""}))
    ]
    for at, text in ((300.0, often), (600.0, now)):
        context = AlertContext([lost, view(1)], NOW.wall + at - 300, history_of=lambda _: past)
        assert compose_alert(PendingAlert("lost", [incident], refreshed_at=at), context).text.startswith(text)


def test_additional_unnamed_failures_are_described() -> None:
    ill = replace(view(2, ill={"web": "HTTP 503"}), more_failing=7)
    incident = Incident(ill.entry.address, member_text.UNNAMED_CHECK, False, 280.0, NOW.wall - 720, 280.0)
    for kind, text in (
        ("lost", "7 more health checks have been failing on web-2 ("),
        ("back", "All other health checks are passing"),
    ):
        context = AlertContext([ill, view(1)], NOW.wall)
        assert compose_alert(PendingAlert(kind, [incident]), context).text.startswith(text)


def test_long_names_that_differ_at_their_ends_can_be_told_apart() -> None:
    names = [f"shop-frontend-deployment-7d4b9c6f5d-8x{end}kq" for end in "ab"]
    assert len({*map(escape_for_chat, names)}) == 2


def test_a_common_name_stays_as_it_is() -> None:
    for name in ("web-1", "db_2.7", "Küche", "東京", "10.0.0.7:5001"):
        assert escape_for_chat(name) == name


@pytest.mark.parametrize(
    "name",
    [
        "@channel",
        "<!here>",
        "<@U123>",
        "*x*",
        "_x_",
        "[a](b)",
        "https://evil.example",
        "evil.example/x",
        "`x`",
    ],
)
def test_a_name_cannot_become_markup_a_mention_or_a_link(name: str) -> None:
    for text in (alert_for([view(3, "refused", name=name)]), alert_for([view(2, ill={name: name})])):
        assert name not in text
        assert not re.search(r"[@<>*`\[\]]|://|\.[a-z]|(?<![a-z])_", text)


@given(st.text())
def test_a_name_is_short_and_on_one_line(name: str) -> None:
    shown = escape_for_chat(name)
    assert shown.isprintable() and len(shown) <= 40 and not re.search(r"[@<>*`]|://", shown)


@pytest.mark.parametrize(
    ("kind", "rest"), [("lost", "failing"), ("again", "failing"), ("back", "passing again")]
)
@pytest.mark.parametrize("mark", ["x", "ü", "\U0001f600", "\U000e0100", "@"])
def test_an_alert_fits_all_size_limits_and_counts_what_it_omits(kind: str, rest: str, mark: str) -> None:
    """Discord takes 2,000 characters, and ntfy 4,096 bytes."""
    name = mark * 64
    services = [f"s{number}{mark}" for number in range(200)]
    every = {f"all{mark}": ""}
    lost = [view(3, ill=every | dict.fromkeys(services, name), name=name), view(4, ill=every, name=name)]
    more = {"first_sender": view(1).entry.address} if kind == "again" else {}
    text = alert_for([view(2, "timeout"), *lost], kind, **more)
    assert len(text.encode()) <= 2000
    first, *others = re.split(r"(?<=\.) ", text.removeprefix("Unresolved after 12 minutes: "))
    assert first.startswith("web-2 is back" if kind == "back" else "web-2 (role web, 10.0.0.2:5001) has")
    assert next(each for each in others if " on " in each).startswith("Health check all")
    found = re.search(rf" (\d+) more health checks are {rest}\.", text)
    assert found is not None
    sent = [service for service in services if f"{escape_for_chat(service)} " in text]
    assert len(sent) + int(found[1]) == len(services)


@pytest.mark.parametrize("mark", ["x", "\U0001f600"])
def test_the_backlog_of_an_unreachable_receiver_fits_into_one_alert(mark: str) -> None:
    dead = [
        replace(view(2, "timeout", name=f"{number}-{mark * 60}"), address=f"10.1.{number}.1:5001")
        for number in range(1, 40)
    ]
    incidents = [
        Incident(each.entry.address, "", False, 0.0, NOW.wall - 100 * nth, 0.0)
        for nth, each in enumerate(dead)
    ]
    context = AlertContext([view(1)], NOW.wall, dead)
    text = compose_alert(PendingAlert("lost", incidents), context).text
    found = re.search(r"(\d+) more hosts are affected\. Still healthy: web 1/40\.", text)
    assert len(text.encode()) <= 2000 and text.startswith("1-") and found is not None
    assert text.count(" has been dead since ") + int(found[1]) == len(dead)


def listed_hosts(text: str) -> list[str]:
    """Return the host names that an alert mentions, in order."""
    return re.findall(r"web-\d+", text)


@pytest.mark.parametrize("numbers", [(2, 7), (5, 6, 7, 8), (5, 6, 7, 8, 12), range(3, 13)])
def test_an_alert_about_a_few_hosts_names_all_of_them(numbers: Sequence[int]) -> None:
    alerts = [
        alert_for([view(number, "timeout") for number in numbers]),
        alert_for([view(number, "refused") for number in numbers]),
        alert_for([replace(view(number, "timeout"), flapping_s=30.0) for number in numbers]),
        alert_for([view(number, ill={"db": "HTTP 503"}) for number in numbers]),
        alert_for([view(number, "timeout") for number in numbers], "again"),
        alert_for([view(number) for number in numbers], "back"),
        alert_for([view(number, ill={"db": ""}) for number in numbers], "back"),
    ]
    for text in alerts:
        assert listed_hosts(text) == [f"web-{number}" for number in numbers], text


def test_an_alert_about_many_hosts_names_ten_and_counts_the_rest() -> None:
    text = alert_for([view(number, ill={"db": "slow"}) for number in range(1, 13)])
    assert len(listed_hosts(text)) == 10 and "web-9, web-10 and 2 more. Reason: slow." in text


@pytest.mark.parametrize("why", ["timeout", "refused", ""])
@pytest.mark.parametrize("is_minority", [False, True])
def test_long_names_shorten_the_list_of_hosts_to_fit_the_size_limit(why: str, is_minority: bool) -> None:
    long = "\U0001f600" * 60
    hosts = [
        replace(
            view(1, why if number < 30 else "", {} if why else {long: long}, name=f"{long}{number}"),
            address=f"10.0.0.{number + 1}:5001",
            tags={"role": f"{long}{number % (3 if number >= 30 else 6)}", "rack": f"{long}{number // 4}"},
        )
        for number in range(40)
    ]
    incidents = [
        Incident(each.entry.address, "" if why else long, False, 0.0, NOW.wall, 0.0) for each in hosts[:30]
    ]
    alert = PendingAlert(
        "again",
        incidents,
        is_minority=is_minority,
        first_sender=hosts[-1].entry.address,
        suppressed={each.entry.address: 1 for each in hosts},
    )
    dead = [each for each in hosts if each.tombstone_status]
    text = compose_alert(alert, AlertContext(hosts[len(dead) :], NOW.wall, dead)).text
    assert len(text.encode()) <= 2000 and " and 28 more" in text


def alert_for_hosts_tagged(**tags: str) -> str:
    return alert_for([replace(view(number, "refused"), tags=tags) for number in (1, 2)])


@pytest.mark.parametrize(
    "tag", ["http=8080", "http2=81", "http_alt=443", "redis=6379", "ssh=22", "site_port=90"]
)
def test_a_port_tag_is_no_place(tag: str) -> None:
    tags = dict([tag.split("=")])
    assert alert_for_hosts_tagged(**tags).startswith("gossipd on 2 of 12 hosts has been dead")
    assert alert_for_hosts_tagged(**tags, rack="7").startswith("gossipd in rack 7 has been dead")


@pytest.mark.parametrize(
    "place",
    [
        "rack 80",
        "room 2101",
        "rack_id 8080",
        "enclosure 22",
        "lab 204",
        "node 1204",
        "cab 1101",
        "web_rack 7",
    ],
)
def test_a_place_may_have_a_number(place: str) -> None:
    assert alert_for_hosts_tagged(**dict([place.split()])).startswith(f"gossipd in {place} has been dead")


def test_the_port_tag_of_a_service_is_no_place() -> None:
    dead = [replace(view(number, "refused"), tags={"shop": "9000", "cab": "1101"}) for number in (1, 2)]
    own = replace(view(3), is_own=True, services={"shop": {"port_tag": ["shop"]}})
    incidents = [Incident(each.entry.address, "", False, 280.0, NOW.wall - 720, 280.0) for each in dead]
    alert = compose_alert(PendingAlert("lost", incidents), AlertContext([own, *dead], NOW.wall, dead))
    assert alert.text.startswith("gossipd in cab 1101 has been dead")
    assert alert.fields["place"] == "cab 1101"


def test_the_search_for_places_examines_each_tag_once() -> None:
    dead = [replace(view(number, "refused"), tags={"rack": str(number // 2)}) for number in range(2, 12)]
    with patch.object(outage, "may_be_location", wraps=outage.may_be_location) as examine:
        assert len(outage.find_failure_domains(dead, [replace(view(1), tags={})])) == 5
    assert examine.call_count == len(dead)

"""What each receiver gets when `notify.urls` changes during an outage, in simulated clusters."""

import pytest

from tests.support.alerts.simulated_cluster import AlertingCluster

RIGHT = "https://chat.example/hook"
OTHER = "https://chat.example/other"
WRONG = "https://chat.example/typo"
ELSEWHERE = "https://pager.example/hook"
MISTAKES = [
    WRONG,
    f"{RIGHT}#header=Authorization:expired",
    "https://chat.example:8443/hook",
    "http://chat.example/hook",
]


def change(site, *urls, pause_s=0):
    """Give all nodes these receivers, one node at a time."""
    for number in range(1, len(site.nodes) + 1):
        site.set_receivers(number, *urls)
        site.wait(pause_s)


def restart(site, number, *urls):
    site.stop(number)
    site.set_receivers(number, *urls, is_running=False)
    site.revive(number)
    site.wait(15)


def start_outage(monkeypatch, size, *urls, refusing=(), mute=()):
    site = AlertingCluster(monkeypatch, size)
    site.refusing = {*refusing}
    site.mute = {*mute}
    change(site, *urls)
    site.wait(10)
    site.fail(1, shop="HTTP 500")
    site.wait(70)
    return site


def end_outage(site):
    """Return the failure and recovery alerts of each receiver."""
    site.wait(100)
    site.fail(1, shop=None)
    site.wait(100)
    return {url: [kind for kind in kinds if kind != "again"] for url, kinds in site.received.items()}


@pytest.mark.parametrize(("size", "pause_s"), [(1, 0), (2, 0), (4, 0), (4, 20)])
@pytest.mark.parametrize("wrong", MISTAKES)
def test_a_corrected_receiver_gets_the_open_alert_once(monkeypatch, size, pause_s, wrong):
    site = start_outage(monkeypatch, size, wrong, refusing=[wrong])
    change(site, RIGHT, pause_s=pause_s)
    assert end_outage(site) == {RIGHT: ["lost", "back"]}


@pytest.mark.parametrize("size", [2, 8])
def test_each_channel_of_one_server_gets_each_alert_once(monkeypatch, size):
    site = AlertingCluster(monkeypatch, size)
    for number in range(1, size + 1):
        site.set_receivers(number, RIGHT if number % 2 else OTHER)
    site.wait(10)
    site.fail(1, shop="HTTP 500")
    assert end_outage(site) == {RIGHT: ["lost", "back"], OTHER: ["lost", "back"]}


def test_a_token_that_a_rolling_restart_replaces_gets_only_the_recovery(monkeypatch):
    site = AlertingCluster(monkeypatch, 4)
    change(site, OTHER)
    site.set_receivers(1)
    site.wait(10)
    site.fail(1, shop="HTTP 500")
    site.wait(30)
    for number in (2, 3, 4):
        restart(site, number, RIGHT)
    assert end_outage(site) == {OTHER: ["lost"], RIGHT: ["back"]}


@pytest.mark.parametrize("size", [1, 3])
def test_a_rolling_restart_corrects_a_path_as_a_reload_does(monkeypatch, size):
    site = AlertingCluster(monkeypatch, size + 1)
    site.refusing = {WRONG}
    change(site, WRONG)
    site.wait(30)
    site.fail(size + 1, shop="HTTP 500")
    site.set_receivers(size + 1)
    site.wait(70)
    for number in range(1, size + 1):
        restart(site, number, RIGHT)
    site.wait(100)
    assert site.received == {RIGHT: ["lost"]}


@pytest.mark.parametrize(("size", "pause_s"), [(1, 0), (4, 0), (4, 20), (4, 100)])
@pytest.mark.parametrize("works", [False, True])
def test_a_receiver_that_moves_to_another_host_gets_the_open_alert_once(monkeypatch, size, pause_s, works):
    site = start_outage(monkeypatch, size, OTHER, refusing=[] if works else [OTHER])
    change(site, ELSEWHERE, pause_s=pause_s)
    assert end_outage(site)[ELSEWHERE] == ["lost", "back"]


def test_a_receiver_that_a_rolling_restart_moves_gets_the_open_alert_once(monkeypatch):
    site = start_outage(monkeypatch, 3, WRONG, RIGHT, refusing=[WRONG])
    site.set_receivers(1)
    restart(site, 2, ELSEWHERE)
    restart(site, 3, ELSEWHERE)
    assert end_outage(site) == {RIGHT: ["lost"], ELSEWHERE: ["lost", "back"]}


@pytest.mark.parametrize("how", ["reload", "restart"])
@pytest.mark.parametrize("loss", ["kill", "stop"])
def test_a_moved_receiver_gets_the_hosts_that_are_still_lost(monkeypatch, how, loss):
    site = AlertingCluster(monkeypatch, 3, left_after_s={1: 30})
    for number in (2, 3):
        site.set_receivers(number)
    site.set_receivers(1, RIGHT)
    getattr(site, loss)(3)
    site.wait(70)
    if how == "reload":
        site.set_receivers(1, ELSEWHERE)
    else:
        restart(site, 1, ELSEWHERE)
    site.wait(100)
    site.revive(3)
    site.wait(100)
    assert site.received == {RIGHT: ["lost"], ELSEWHERE: ["lost", "back"]}


def test_a_receiver_on_another_host_has_full_budgets(monkeypatch):
    site = AlertingCluster(monkeypatch, 1)
    change(site, RIGHT)
    for _ in range(4):
        site.fail(1, shop="HTTP 500")
        end_outage(site)
        site.wait(200)  # the hold-down grows with each failure
    assert site.received[RIGHT].count("back") == 4
    change(site, ELSEWHERE)
    site.fail(1, shop="HTTP 500")
    site.wait(20)
    assert site.received[ELSEWHERE] == ["lost"]


@pytest.mark.parametrize(("size", "pause_s"), [(1, 0), (3, 0), (3, 40)])
@pytest.mark.parametrize("wrong", [WRONG, "http://chat.example:443/hook"])
def test_a_url_that_never_confirmed_the_alert_has_not_received_it(monkeypatch, size, pause_s, wrong):
    site = start_outage(monkeypatch, size, wrong, mute=[wrong])
    change(site, RIGHT, pause_s=pause_s)
    assert end_outage(site) == {RIGHT: ["lost", "back"]}


@pytest.mark.parametrize("size", [1, 3])
@pytest.mark.parametrize("former", MISTAKES)
def test_the_replacement_of_a_working_receiver_gets_only_the_recovery(monkeypatch, size, former):
    site = start_outage(monkeypatch, size, former)
    change(site, RIGHT)
    assert end_outage(site) == {former: ["lost"], RIGHT: ["back"]}


@pytest.mark.parametrize("size", [1, 3])
@pytest.mark.parametrize("urls", [(RIGHT, OTHER), (OTHER, RIGHT)])
def test_an_added_receiver_changes_nothing_for_another_on_its_host(monkeypatch, size, urls):
    site = start_outage(monkeypatch, size, RIGHT)
    change(site, *urls)
    assert end_outage(site) == {RIGHT: ["lost", "back"]}


@pytest.mark.parametrize("size", [1, 3])
@pytest.mark.parametrize("wrong", [WRONG, "https://chat.example:8443/hook"])
@pytest.mark.parametrize("urls", [(RIGHT, OTHER), (OTHER, RIGHT)])
def test_only_the_corrected_one_of_two_receivers_gets_the_open_alert(monkeypatch, size, wrong, urls):
    site = start_outage(monkeypatch, size, wrong, OTHER, refusing=[wrong])
    change(site, *urls)
    assert end_outage(site) == {RIGHT: ["lost", "back"], OTHER: ["lost", "back"]}


def test_a_corrected_receiver_hears_of_a_host_that_has_not_returned(monkeypatch):
    site = AlertingCluster(monkeypatch, 2, left_after_s={1: 30})
    site.refusing = {WRONG}
    change(site, WRONG)
    site.stop(2)
    site.wait(70)
    site.set_receivers(1, RIGHT)
    site.wait(60)
    assert site.received == {RIGHT: ["lost"]}


@pytest.mark.parametrize(
    ("edited", "expected"), [("sms.sh 456", ["back"]), ("mail.sh 123", ["lost", "back"])]
)
def test_only_another_script_gets_the_open_alert(monkeypatch, tmp_path, edited, expected):
    for name in ("sms.sh", "mail.sh"):
        (tmp_path / name).write_text("cat\n")
    site = start_outage(monkeypatch, 1, f"exec:sh {tmp_path}/sms.sh 123")
    change(site, f"exec:sh {tmp_path}/{edited}")
    assert end_outage(site)[f"exec:sh {tmp_path}/{edited}"] == expected

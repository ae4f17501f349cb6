"""When a node that chose its own IP moves to another."""

import pytest

from gossip.common.addressing import own_address
from gossip.common.addressing.listen import ListenRule
from gossip.process.address_choice import AddressChoice

LAN = "192.168.1.20"
VPN = "100.64.0.2"


@pytest.mark.parametrize(
    ("has_ip", "is_alone", "route", "expected"),
    [
        (True, True, VPN, VPN),
        (True, False, VPN, None),
        (True, True, LAN, None),
        (True, True, None, None),
        (False, False, VPN, VPN),
        (False, True, None, None),
    ],
    ids=["late VPN", "has peers", "same route", "no route", "lost its IP", "offline"],
)
def test_a_detected_ip_follows_the_route_only_if_it_is_useless(
    has_ip: bool, is_alone: bool, route: str | None, expected: str | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(own_address, "find_source_ip", lambda peers: LAN)
    choice = AddressChoice(ListenRule("", 5001), LAN, None, list)
    assert choice.find_better_ip(["seed:5001"], has_peers=True) is None
    monkeypatch.setattr(own_address, "is_own_ip", lambda ip: has_ip)
    monkeypatch.setattr(own_address, "find_source_ip", lambda peers: route)
    monkeypatch.setattr(own_address, "list_interface_ips", list)
    assert choice.find_better_ip(["seed:5001"], has_peers=not is_alone) == expected


def test_a_working_node_stays_after_a_restart_of_its_only_peer(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(own_address, "is_own_ip", lambda ip: True)
    monkeypatch.setattr(own_address, "find_source_ip", lambda peers: LAN)
    choice = AddressChoice(ListenRule("", 5001), LAN, None, list)
    assert choice.find_better_ip(["seed:5001"], has_peers=True) is None
    monkeypatch.setattr(own_address, "find_source_ip", lambda peers: VPN)
    polls = [
        choice.find_better_ip(["seed:5001"], has_peers=has_peers) for has_peers in (True, False, True, True)
    ]
    assert polls == [None, VPN, None, None]  # a move takes three polls in a row


def test_peers_that_return_together_with_a_better_ip_prove_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(own_address, "is_own_ip", lambda ip: True)
    choice = AddressChoice(ListenRule("", 5001), LAN, None, list)
    for route, has_peers, expected in ((LAN, True, None), (None, False, None), (VPN, True, VPN)):
        monkeypatch.setattr(own_address, "find_source_ip", lambda peers, route=route: route)
        assert choice.find_better_ip(["seed:5001"], has_peers=has_peers) == expected


@pytest.mark.parametrize(("ips", "expected"), [([VPN, LAN], None), ([], None), ([VPN], VPN)])
def test_a_node_on_an_interface_moves_only_when_its_ip_is_replaced(
    ips: list[str], expected: str | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ListenRule, "matching_ips", lambda rule: ips)
    choice = AddressChoice(ListenRule("wg0", 5001), LAN, None, list)
    assert choice.find_better_ip([], has_peers=False) == expected

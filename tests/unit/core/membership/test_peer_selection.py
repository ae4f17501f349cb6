"""Randomised round-robin selection of peers, with fairness between networks."""

from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossip.core.membership.peer_selection import PeerSelector
from gossip.core.wire.address import Address
from tests.support.core.harness import A, B, C, nth_address


def anybody(address: Address) -> bool:
    return True


def deal(selector: PeerSelector, live: list[Address], times: int) -> list[Address | None]:
    return [selector.select(live, anybody) for _ in range(times)]


@given(st.integers(1, 30), st.integers(0, 1000))
def test_every_live_member_is_dealt_once_before_any_is_dealt_twice(members: int, seed: int) -> None:
    selector, live = PeerSelector(Random(seed)), [nth_address(number) for number in range(members)]
    for _ in range(3):
        assert set(deal(selector, live, members)) == set(live)


def test_the_order_is_random_and_reshuffled_for_each_cycle() -> None:
    live = [nth_address(number) for number in range(20)]
    orders = []
    for seed in range(5):
        selector = PeerSelector(Random(seed))
        orders += [tuple(deal(selector, live, 20)) for _ in range(2)]
    assert len(set(orders)) == 10


def test_one_seed_gives_one_order() -> None:
    live = [nth_address(number) for number in range(20)]
    assert deal(PeerSelector(Random(7)), live, 60) == deal(PeerSelector(Random(7)), live, 60)


def test_nobody_is_dealt_when_nobody_is_live() -> None:
    assert PeerSelector(Random(1)).select([], anybody) is None


def test_departed_members_are_not_selected() -> None:
    selector = PeerSelector(Random(1))
    first = selector.select([A, B, C], anybody)
    left = [address for address in (A, B, C) if address != first]
    assert selector.select([left[0]], anybody) == left[0]
    assert selector.select([left[0]], anybody) == left[0]


def test_a_busy_member_is_passed_over_and_keeps_its_turn() -> None:
    selector, live = PeerSelector(Random(1)), [nth_address(number) for number in range(6)]
    busy = live[2]
    dealt = [selector.select(live, lambda address: address != busy) for _ in range(5)]
    assert set(dealt) == set(live) - {busy}
    assert selector.select(live, anybody) == busy


def test_nobody_is_dealt_while_all_are_busy_and_all_are_dealt_after() -> None:
    selector = PeerSelector(Random(1))
    assert selector.select([A, B, C], lambda address: False) is None
    assert set(deal(selector, [A, B, C], 3)) == {A, B, C}


def test_a_newcomer_is_dealt_in_the_permutation_under_way() -> None:
    for seed in range(20):
        selector, live = PeerSelector(Random(seed)), [nth_address(number) for number in range(10)]
        deal(selector, live, 5)
        selector.add(A)
        selector.add(A)
        assert deal(selector, [*live, A], 6).count(A) == 1


@given(st.integers(1, 30), st.integers(0, 1000))
def test_on_one_ip_too_each_is_dealt_once_before_any_is_dealt_twice(members: int, seed: int) -> None:
    selector, live = PeerSelector(Random(seed)), [Address(A.host, 5001 + at) for at in range(members)]
    for _ in range(3):
        assert set(deal(selector, live, members)) == set(live)


@pytest.mark.parametrize("flood", ["6.6.6.6", "2001:db8::%x"])
def test_one_host_with_very_many_members_takes_half_of_the_turns(flood: str) -> None:
    crowd = [Address(flood % at if "%" in flood else flood, at) for at in range(1, 900)]
    live = [*map(nth_address, range(10)), *crowd]
    dealt = deal(PeerSelector(Random(1)), live, 200)
    assert all(dealt.count(nth_address(at)) >= 8 for at in range(10))
    assert 90 <= len(set(dealt) & set(crowd)) <= 110


def test_a_host_with_many_members_is_still_asked_for_each() -> None:
    many = [Address(A.host, 5001 + at) for at in range(50)]
    assert set(many) < set(deal(PeerSelector(Random(1)), [*many, *map(nth_address, range(50))], 200))

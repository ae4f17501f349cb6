"""The token bucket per key."""

from gossip.core.rate_limit import RateLimit


def count_tokens(limit, key, now):
    return sum(limit.try_take(key, 10.0, now) for _ in range(20))


def test_a_burst_is_followed_by_one_token_per_interval_and_tokens_do_not_pile_up():
    limit = RateLimit(3)
    assert [count_tokens(limit, "a", now) for now in (0, 9.5, 10, 30, 1000)] == [3, 0, 1, 2, 3]


def test_each_key_has_its_own_bucket():
    limit = RateLimit(3)
    assert [count_tokens(limit, key, 0) for key in "aba"] == [3, 3, 0]


def test_only_full_buckets_expire():
    limit = RateLimit(3)
    count_tokens(limit, "empty", 0)
    limit.try_take("full again", 10.0, 0)
    limit.expire(10)
    assert list(limit._full_at) == ["empty"]
    assert count_tokens(limit, "empty", 10) == 1


def test_the_number_of_keys_is_bounded():
    limit = RateLimit(1)
    for key in range(10_000):
        limit.try_take(key, 10.0, 0)
    assert len(limit._full_at) == 8192

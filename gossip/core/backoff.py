"""Exponential back-off, for everything that retries.

Callers that count failures use `backoff_s`; callers that remember only their previous delay use
`next_backoff_s`. Nodes that may fail together should add jitter, so that they do not all retry at once.
"""

from random import Random

_DOUBLINGS_MAX = 60  # reaches any practical limit, and cannot overflow a float


def backoff_s(base_s: float, doublings: int, max_s: float) -> float:
    """Return `base_s` doubled `doublings` times, but at most `max_s`."""
    return min(max_s, base_s * 2.0 ** min(doublings, _DOUBLINGS_MAX))


def next_backoff_s(previous_s: float, base_s: float, max_s: float) -> float:
    """Return twice `previous_s`, at least `base_s` and at most `max_s`. Pass 0 for the first delay."""
    return min(max_s, max(base_s, 2 * previous_s))


def jitter(delay_s: float, spread: float, rng: Random) -> float:
    """Return a random delay that differs from `delay_s` by at most the fraction `spread`."""
    return delay_s * rng.uniform(1 - spread, 1 + spread)


def full_jitter(delay_s: float, rng: Random) -> float:
    """Return a random delay between 0 and `delay_s`, which spreads many clients of one server best."""
    return rng.uniform(0.0, delay_s)

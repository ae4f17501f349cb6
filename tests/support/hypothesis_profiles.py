"""Hypothesis profiles: how many examples the property tests try, and which."""

from hypothesis import HealthCheck, settings


def load_profiles() -> None:
    """Try the same examples each time, so that only a change can make a property fail.

    `--hypothesis-profile search` looks for new examples. A slow machine fails none.
    """
    patient = settings(deadline=None, suppress_health_check=[HealthCheck.too_slow])
    settings.register_profile("same", patient, derandomize=True, max_examples=40)
    settings.register_profile("search", patient, max_examples=2000)
    settings.load_profile("same")

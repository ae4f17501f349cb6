"""The plans of `tests/integration/lab/sim/test_honest_clusters.py`, with other random seeds."""

import pytest
from msgspec.structs import replace

from tests.integration.lab.sim.test_honest_clusters import PLANS
from tools.search.honest.generate import generate_plan
from tools.search.honest.properties import check_plan


@pytest.mark.parametrize("seed", [2, 3, 4])
@pytest.mark.parametrize("situation", PLANS)
def test_no_property_is_violated_with_other_seeds(situation, seed):
    """With one seed, a plan may pass by luck, even without the rule that it needs."""
    assert [violation.text for violation in check_plan(replace(PLANS[situation], random_seed=seed))] == []


@pytest.mark.parametrize("seed", [6024, 6041])
def test_retrying_the_only_seed_is_within_the_idle_budget(seed):
    assert check_plan(generate_plan(seed, range(5, 46))) == []

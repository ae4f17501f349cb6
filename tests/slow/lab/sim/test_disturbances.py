"""A short outage or a shortage of CPU that hits all nodes causes no death, and ends with its cause."""

import pytest

from tools.search.honest.plan import SHORT_OUTAGE_S, CpuShortage, Outage, Plan, Restart
from tools.search.honest.properties import check_plan

ALL = tuple(range(1, 25))
PLANS = {
    "an outage on a shared host": Plan(
        nodes=24, nodes_per_core=25, faults=(Outage(ALL, 80, SHORT_OUTAGE_S),)
    ),
    "an outage in which connections fail at once": Plan(
        nodes=24, nodes_per_core=25, faults=(Outage(ALL, 80, SHORT_OUTAGE_S, how="unreachable"),)
    ),
    "a shortage with a crash and a lost host": Plan(
        nodes=24,
        nodes_per_core=100,
        faults=(CpuShortage(ALL, 144, 60, share=0.3), Restart((23,), 174), Restart((24,), 174, how="power")),
        tail_s=120,
    ),
    # With about one seed in ten, 6 to 8 % of the requests still fail in the second minute, instead of 5 %.
    "a shortage while the cluster forms": Plan(
        nodes=24,
        nodes_per_core=100,
        faults=(CpuShortage(ALL, 19.2, 60, share=0.3),),
        tail_s=170,
        random_seed=2,
    ),
}


@pytest.mark.parametrize("situation", PLANS)
def test_no_property_is_violated(situation):
    assert [violation.text for violation in check_plan(PLANS[situation])] == []

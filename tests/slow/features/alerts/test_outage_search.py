"""In random outage scenarios, every alert is true and is sent once."""

import pytest

from gossip.features.alerts.incidents import IncidentTracker
from tests.support.alerts.outage_search import generate_steps, run_steps


@pytest.mark.parametrize("seed", [6, 58])
def test_a_random_scenario_causes_no_wrong_alert(seed: int) -> None:
    story = run_steps(seed, generate_steps(seed))
    assert story.alerts and not story.problems, "\n".join([*story.lines, *story.problems])


def test_the_search_detects_nodes_that_ignore_delivery_claims(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(IncidentTracker, "record_claim", lambda *_: 0.0)
    story = run_steps(1, [(0.0, "crash", (2, True)), (60.0, "boot", (2,))])
    assert any("got these alerts: ['lost', 'lost'" in problem for problem in story.problems)

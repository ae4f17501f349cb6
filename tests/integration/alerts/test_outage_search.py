"""Random stories of outages: people read what is true, and once."""

from __future__ import annotations

import pytest

from gossip.alerts.incidents import IncidentTracker
from tests.support.alerts.outage_search import generate_steps, run_steps


@pytest.mark.parametrize("seed", [6, 10])
def test_no_message_of_a_random_story_is_wrong(seed: int) -> None:
    story = run_steps(seed, generate_steps(seed))
    assert story.alerts and not story.problems, "\n".join([*story.lines, *story.problems])


def test_the_search_finds_nodes_that_do_not_hear_what_the_others_sent(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(IncidentTracker, "record_claim", lambda *_: None)
    story = run_steps(1, [(0.0, "crash", (2, True)), (60.0, "boot", (2,))])
    assert any("was told like this: ['lost', 'lost'" in problem for problem in story.problems)

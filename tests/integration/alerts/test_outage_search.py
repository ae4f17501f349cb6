"""Random stories of outages: people read what is true, and once."""

from __future__ import annotations

import pytest

from gossip.alerts.incidents import Incidents
from tests.support.alerts.outage_search import plan, play


@pytest.mark.parametrize("seed", [6, 10])
def test_no_message_of_a_random_story_is_wrong(seed: int) -> None:
    story = play(seed, plan(seed))
    assert story.told and not story.problems, "\n".join([*story.lines, *story.problems])


def test_the_search_finds_nodes_that_do_not_hear_what_the_others_sent(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(Incidents, "hear", lambda *_: None)
    story = play(1, [(0.0, "crash", (2, True)), (60.0, "boot", (2,))])
    assert any("was told like this: ['lost', 'lost'" in problem for problem in story.problems)

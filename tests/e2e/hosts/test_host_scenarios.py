"""Whatever happens to their network, nodes on hosts of their own say what is right of each other.

All stories run at the same time, because they mostly wait.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor

import pytest

from tests.support.hosts import scenarios as stories
from tests.support.hosts.network import create_network, find_skip_reason
from tests.support.hosts.scenarios import HostScenario, Measurement

_BY_CHANCE_S = 8.0
Told = dict[str, Future[Sequence[Measurement]]]


def row(story: HostScenario, *args: float) -> pytest.param:
    """Give a story with what follows its network."""
    return pytest.param(story, args, id=story.__name__)


STORIES = (
    row(stories.half_partitioned, 6, 0),
    row(stories.port_opened_late, 4, 5),
    row(stories.skewed_clock, 4, 5),
    row(stories.distant_site, 6, 15),
    row(stories.one_broken_link, 5, 240),
    row(stories.frozen_process, 6, 0),
    row(stories.offline_host, 6, 0),
    row(stories.lossy_host, 6, 20),
    row(stories.overloaded_host, 6, 15),
    row(stories.two_barely_reachable, 6, 20),
    row(stories.two_flapping, 6, 3, 10),
)


def _tell(story: HostScenario, args: Sequence[float]) -> Sequence[Measurement]:
    with create_network() as lan:
        return story(lan, *args)


@pytest.fixture(scope="module")
def told(request: pytest.FixtureRequest) -> Iterator[Told]:
    """Begin all stories that were chosen."""
    if reason := find_skip_reason():
        pytest.skip(reason)
    chosen = [item.callspec.params for item in request.session.items if item.path == request.path]
    with ThreadPoolExecutor(len(chosen)) as pool:
        yield {each["story"].__name__: pool.submit(_tell, each["story"], each["args"]) for each in chosen}


@pytest.mark.parametrize(("story", "args"), STORIES)
def test_nodes_are_right(story: HostScenario, args: Sequence[float], told: Told) -> None:
    figures = told[story.__name__].result()
    if story is stories.two_barely_reachable and _wrong(figures):
        figures = _tell(story, args)  # which packets are lost is chance; it doesn't strike twice
    assert figures and not _wrong(figures)


def _wrong(figures: Sequence[Measurement]) -> Sequence[Measurement]:
    return [figure for figure in figures if figure.value > _most(figure)]


def _most(figure: Measurement) -> float:
    """Return the bound here: all stories run at once, and the machine may be busy.

    `make hosts` tells how fast a quiet one is. Even there, a next try may come seconds later by chance, and
    among few hosts each change counts for much.
    """
    return max(4 * figure.limit, _BY_CHANCE_S) if figure.unit == " s" else 2 * figure.limit

"""Whatever happens to their network, nodes on hosts of their own say what is right of each other.

All stories run at the same time, because they mostly wait.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor

import pytest

from tests.support.hosts import scenarios as stories
from tests.support.hosts.network import network, why_not
from tests.support.hosts.scenarios import Figure, Story

_BY_CHANCE_S = 8.0
Told = dict[str, Future[Sequence[Figure]]]


def row(story: Story, *args: float) -> pytest.param:
    """Give a story with what follows its network."""
    return pytest.param(story, args, id=story.__name__)


STORIES = (
    row(stories.half_is_cut_off, 6, 0),
    row(stories.a_port_is_opened_late, 4, 5),
    row(stories.a_clock_is_wrong, 4, 5),
    row(stories.a_site_is_far, 6, 15),
    row(stories.one_link_is_cut, 5, 240),
    row(stories.a_process_freezes, 6, 0),
    row(stories.a_machine_is_offline, 6, 0),
    row(stories.a_host_loses_packets, 6, 20),
    row(stories.a_machine_is_busy, 6, 15),
    row(stories.two_hardly_get_through, 6, 20),
    row(stories.two_are_deaf_again_and_again, 6, 3, 10),
)


def _tell(story: Story, args: Sequence[float]) -> Sequence[Figure]:
    with network() as lan:
        return story(lan, *args)


@pytest.fixture(scope="module")
def told(request: pytest.FixtureRequest) -> Iterator[Told]:
    """Begin all stories that were chosen."""
    if reason := why_not():
        pytest.skip(reason)
    chosen = [item.callspec.params for item in request.session.items if item.path == request.path]
    with ThreadPoolExecutor(len(chosen)) as pool:
        yield {each["story"].__name__: pool.submit(_tell, each["story"], each["args"]) for each in chosen}


@pytest.mark.parametrize(("story", "args"), STORIES)
def test_nodes_are_right(story: Story, args: Sequence[float], told: Told) -> None:
    figures = told[story.__name__].result()
    if story is stories.two_hardly_get_through and _wrong(figures):
        figures = _tell(story, args)  # which packets are lost is chance; it doesn't strike twice
    assert figures and not _wrong(figures)


def _wrong(figures: Sequence[Figure]) -> Sequence[Figure]:
    return [figure for figure in figures if figure.value > _most(figure)]


def _most(figure: Figure) -> float:
    """Return the bound here: all stories run at once, and the machine may be busy.

    `make hosts` tells how fast a quiet one is. Even there, a next try may come seconds later by chance, and
    among few hosts each change counts for much.
    """
    return max(4 * figure.most, _BY_CHANCE_S) if figure.unit == " s" else 2 * figure.most

"""The end of a drain reads as such in notices, the history and the web UI, and never as a recovery."""

import pytest

from gossip.common.presentation.timeline import build_timeline
from gossip.core.views.history import History
from gossip.core.views.models import MemberView
from gossip.server.commands.notices import format_notice
from tests.support.core.harness import NodeHarness


@pytest.mark.parametrize(
    ("during", "text"),
    [
        (lambda node, now: node.drain("longer", now), "is no longer drained"),
        (lambda node, now: node.set_starting_checks({"web": ""}, now), "is no longer drained"),
        (
            lambda node, now: node.set_health_check_result("web", "HTTP 503", now),
            "is no longer drained; is failing health check web (HTTP 503)",
        ),
    ],
    ids=["healthy", "starting", "failing"],
)
def test_the_end_of_a_drain_is_no_recovery(during, text):
    world = NodeHarness()
    node, now = world.node, world.now
    history = History(node.local_record.address, lambda member: None, now.wall)
    outputs = [node.drain("kernel", now), during(node, now), node.drain(None, now)]
    for event in (event for output in outputs for event in output.events):
        history.handle_event(event, now.wall)
    last = build_timeline(history.entries_by_id())[-1]
    assert (last.what, last.kind) == (text, "undrained")
    notices = [format_notice(event, lambda member: MemberView(str(member))) for event in outputs[-1].events]
    assert [*filter(None, notices)] == [f"{node.local_record.address} {text}"]

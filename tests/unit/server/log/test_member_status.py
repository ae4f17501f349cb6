"""A death, a leave and a ban can be found in the log, and under their usual names in `gossipd events`."""

import pytest

from gossip.cli.event_help import explain_events
from gossip.core.events import MemberBlacklisted, to_json_fields
from gossip.core.wire.address import Address
from gossip.server.log.catalogue import find_unknown_events


@pytest.mark.parametrize(
    ("reason", "status"),
    [("refused", "dead"), ("timeout", "dead"), ("left", "left"), ("misbehaving", "misbehaving")],
)
def test_the_status_follows_from_the_reason(reason: str, status: str) -> None:
    fields = to_json_fields(MemberBlacklisted(Address("10.0.0.2", 7000), reason, 1.0))
    assert (fields["reason"], fields["status"]) == (reason, status)


@pytest.mark.parametrize(
    ("name", "event", "status"),
    [
        ("member_dead", "member_blacklisted", "dead"),
        ("member-failed", "member_blacklisted", "dead"),
        ("dead", "member_blacklisted", "dead"),
        ("MemberLeft", "member_blacklisted", "left"),
        ("member_misbehaving", "member_blacklisted", "misbehaving"),
        ("member_gone", "member_blacklisted", ""),
        ("member-join", "member_added", ""),
        ("member_rejoined", "member_forgiven", ""),
        ("member_flapping", "member_unsteady", ""),
        ("member_healthy", "member_well", ""),
        ("member_unhealthy", "member_ill", ""),
    ],
)
def test_a_usual_name_leads_to_the_event(name: str, event: str, status: str) -> None:
    condition = f' with "status":"{status}"' if status else ""
    assert explain_events(name) == [f"{name} is logged as {event}{condition}.", "", *explain_events(event)]
    (problem,) = find_unknown_events([name])
    assert f"did you mean {event}" in problem

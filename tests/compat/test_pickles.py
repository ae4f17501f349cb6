"""The latest release and today's library read each other's pickles, as workers on one queue do."""

import pickle

from gossip import Member
from gossip.core.views.selection import Policy, Service
from tests.compat.released_version import PREVIOUS, run_there

BUILD = """
from gossip import FailingCheck, Member, MemberJoined
from gossip.client.members import Tags
from gossip.core.views.selection import Availability, Impairment, Policy, Service, Tier

member = Member(
    "10.0.0.7:5001",
    tags=Tags(role="web"),
    failing=(FailingCheck("web", "HTTP 503"),),
    availability=Availability(problems=(Impairment(Tier.DRAINED),)),
    policy=Policy(fail_open=True, services=(Service("shop", (("role", "web"),)),)),
)
event = MemberJoined(member)
"""
EXCHANGE = """
import pickle
received = pickle.loads(bytes.fromhex(input())).member
assert (received.availability, received.policy) == (member.availability, member.policy)
print(pickle.dumps(event).hex())
"""


def test_the_release_reads_a_member_of_a_node_with_a_single_service():
    member = Member("10.0.0.7:5001", policy=Policy(services=(Service("primary", single=True),)))
    program = "import pickle; print(pickle.loads(bytes.fromhex(input())).address)"
    assert (
        run_there(PREVIOUS.commit, "-c", program, text=pickle.dumps(member).hex()).strip() == member.address
    )


def test_an_event_about_a_drained_member_is_read_in_both_directions():
    built = {}
    exec(BUILD, built)
    printed = run_there(PREVIOUS.commit, "-c", BUILD + EXCHANGE, text=pickle.dumps(built["event"]).hex())
    received = pickle.loads(bytes.fromhex(printed)).member
    for field in ("address", "tags", "failing", "availability", "policy"):
        assert getattr(received, field) == getattr(built["member"], field)

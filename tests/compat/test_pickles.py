"""Today's library reads what the latest release has pickled, such as a job that waited in a queue."""

import pickle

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
PRINT = "import pickle; print(pickle.dumps(event).hex())"


def test_an_event_about_a_drained_member_is_read():
    built = {}
    exec(BUILD, built)
    received = pickle.loads(bytes.fromhex(run_there(PREVIOUS.commit, "-c", BUILD + PRINT))).member
    for field in ("address", "tags", "failing", "availability", "policy"):
        assert getattr(received, field) == getattr(built["member"], field)

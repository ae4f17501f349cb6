"""The ring view follows log events, so it must know every event of the member state machine."""

import re

from gossip.core.states import TRANSITIONS
from tests.support.processes import ROOT

IGNORED = {
    "candidate_heard": "the ring shows no candidates, which a malicious member can invent",
    "candidate_refused": "the address never was on the ring",
}


def test_the_ring_handles_every_transition_or_has_a_reason_not_to():
    script = (ROOT / "gossip/features/web/static/state.js").read_text(encoding="utf-8")
    handled = re.findall(r"^  (\w+)[:(]", script.partition("const HANDLERS = {")[2], re.MULTILINE)
    events = {each.event.log_name for each in TRANSITIONS if each.event is not None}
    assert events - {*handled} == IGNORED.keys()

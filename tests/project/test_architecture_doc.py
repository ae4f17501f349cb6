"""ARCHITECTURE.md draws and lists the state machine of `gossip/core/states.py`."""

import re
from pathlib import Path

from gossip.core.states import CANDIDATES, DIED, MEMBERS, TOMBSTONES, TRANSITIONS, Evidence, MemberState

PAGE = (Path(__file__).resolve().parents[2] / "docs" / "internals" / "ARCHITECTURE.md").read_text()
SECTION = PAGE.partition("## Member states")[2].partition("\n## ")[0]
DRAWING = SECTION.partition("```mermaid")[2].partition("```")[0]
GROUPS = {
    "candidates": CANDIDATES,
    "members": MEMBERS,
    "died": DIED,
    "tombstones": TOMBSTONES,
    "retried": TOMBSTONES - {MemberState.BLOCKED},
}
UNDRAWN_EVIDENCE = {
    Evidence.ADDRESS_TAKEN,
    Evidence.CONNECT_FAILURE,
    Evidence.BLOCK,
    Evidence.UNBLOCK,
    Evidence.RETIRE,
    Evidence.NOT_ALLOWED,
}
ROWS = {(state, each.evidence, each.after): each.event for each in TRANSITIONS for state in each.before}


def expand(before, evidence, after):
    """Return the transitions that an arrow or a table row stands for."""
    states = [state for name in before.split(", ") for state in GROUPS.get(name) or [MemberState[name]]]
    causes = [Evidence(name.replace(" ", "_")) for name in evidence.split(", ")]
    return [(state, cause, MemberState[after]) for state in states for cause in causes]


def test_the_drawing_has_every_change_of_state_that_needs_no_operator():
    arrows = re.findall(r"(\w+) -- (.+) --> (\w+)", DRAWING)
    drawn = {transition for arrow in arrows for transition in expand(*arrow)}
    assert drawn <= ROWS.keys()
    omitted = {row for row in ROWS if row[1] is Evidence.CONTRADICTION and row[0] not in MEMBERS}
    assert drawn | omitted >= {row for row in ROWS if row[1] not in UNDRAWN_EVIDENCE and row[0] is not row[2]}


def test_the_groups_have_their_states():
    listed = re.findall(r"^- (\w+): (.+)$", SECTION, re.MULTILINE)
    assert {group: {MemberState[name] for name in names.split(", ")} for group, names in listed} == GROUPS


def test_the_tables_have_every_state_and_every_transition_with_its_event():
    assert re.findall(r"^\| ([A-Z]+) \|[^|]+\|[^|]+\|$", SECTION, re.MULTILINE) == [
        each.name for each in MemberState
    ]
    rows = re.findall(r"^\| ([^|]+) \| ([^|]+) \| ([A-Z]+) \| `?(\w*)`? ?\|$", SECTION, re.MULTILINE)
    listed = {transition: event for *row, event in rows for transition in expand(*row)}
    assert listed == {row: event.log_name if event else "" for row, event in ROWS.items()}

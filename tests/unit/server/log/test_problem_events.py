"""Every warning and error is declared to open a problem, or to be momentary."""

from gossip.server.log.catalogue import CATALOGUE
from gossip.server.problems.listing import TOPICS
from tests.support.log.problem_events import MOMENTARY_EVENTS, PROBLEM_EVENTS

WARNINGS = {name for name, spec in CATALOGUE.items() if spec.level in ("warning", "error")}
HOW_TO_DECLARE = """\
{name} is a warning or an error. Add one line to tests/support/log/problem_events.py:
- If nothing is left to repair after the event, to MOMENTARY_EVENTS:  "{name}": "why not",
- If its cause can last, to PROBLEM_EVENTS:  "{name}": ("KIND",),
  and make `status` list KIND until the cause ends. Detect it in gossip/server/problems/tracker.py, which
  gets the events of `Daemon.emit`, or in `Feature.problems`, and word it in
  gossip/server/problems/own_problems.py. A new KIND also goes into `OWN_TOPICS` there,
  CASES (tests/integration/server/problems/test_problems.py) and docs/TROUBLESHOOTING.md."""


def test_every_warning_opens_a_problem_or_is_momentary() -> None:
    undeclared = sorted(WARNINGS - PROBLEM_EVENTS.keys() - MOMENTARY_EVENTS.keys())
    assert not undeclared, "\n".join(HOW_TO_DECLARE.format(name=name) for name in undeclared)


def test_every_declared_kind_exists() -> None:
    assert {kind for kinds in PROBLEM_EVENTS.values() for kind in kinds} <= TOPICS.keys()


def test_only_warnings_are_declared_and_each_once() -> None:
    assert not PROBLEM_EVENTS.keys() & MOMENTARY_EVENTS.keys()
    assert not (PROBLEM_EVENTS.keys() | MOMENTARY_EVENTS.keys()) - WARNINGS

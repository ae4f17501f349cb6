"""Whether a client may replace its member list with a node's."""

import pytest

from gossip.common.control.waiting import why_waiting


@pytest.mark.parametrize(
    ("incomplete", "waiting", "known", "waits"),
    [
        (None, "alone", {"a"}, True),
        (None, "alone", None, True),
        (None, "alone", set(), False),
        ("probing", "probing", set(), True),
        (None, None, {"a"}, False),
    ],
)
def test_a_client_with_something_to_lose_waits_while_the_node_says_so(incomplete, waiting, known, waits):
    assert bool(why_waiting({"incomplete": incomplete, "waiting": waiting}, known)) is waits

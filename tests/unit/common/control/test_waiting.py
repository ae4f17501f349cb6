"""Whether a client may replace its member list with a node's."""

import pytest

from gossip.common.control.waiting import why_waiting


def reply(*others, age_s=1, source="caller", **fields):
    own = {"address": "own", "started": 1000, "timestamp": 1000, "age_s": age_s}
    rows = [own, *({"address": each, "learned_from": source} for each in others)]
    return {"picture": {"rows": rows}, "incomplete": None, **fields}


@pytest.mark.parametrize(
    ("answer", "known", "waits"),
    [
        (reply(waiting="alone"), {"a"}, True),
        (reply(waiting="alone"), None, True),
        (reply(waiting="alone"), set(), False),
        (reply(waiting=None), {"a"}, False),
        (reply("a"), {"a", "b"}, True),
        (reply("a", "b"), {"a", "b"}, False),
        (reply(age_s=30), {"a"}, False),
        (reply("a"), None, True),
        (reply("a", source="join"), None, False),
        (reply("a", incomplete="probing"), {"a"}, True),
    ],
)
def test_a_client_follows_the_node_or_guesses_for_an_older_one(answer, known, waits):
    assert bool(why_waiting(answer, known)) is waits

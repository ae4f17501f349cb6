"""`gossipd events` finds events by ordinary words."""

import pytest

from gossip.cli.event_help import explain_events
from gossip.server.log.catalogue import CATALOGUE
from gossip.server.log.event_topics import TOPICS, Topic, find_topic


@pytest.mark.parametrize(
    ("word", "event"),
    [
        ("death", "member_blacklisted"),
        ("alert", "people_told"),
        ("Alerts", "people_not_told"),
        ("liar", "own_entry_refuted"),
        ("lies", "strike_given"),
        ("partition", "cut_off"),
        ("join", "member_added"),
        ("failed join", "join_failed"),
        ("lost logs", "spool_dropped"),
        ("sinks", "shipping_failed"),
        ("secret", "tls_refused"),
        ("retire", "member_retired"),
    ],
)
def test_a_word_of_a_topic_explains_its_events(word: str, event: str) -> None:
    assert "\n".join(explain_events(event)) in "\n".join(explain_events(word))


@pytest.mark.parametrize(
    ("word", "event"),
    [("certificates", "tls_certificate"), ("CRL", "tls_crl_expired"), ("hook", "hook_failed")],
)
def test_any_other_word_lists_the_events_that_mention_it(word: str, event: str) -> None:
    heading, *lines = explain_events(word)
    assert heading == f"Events that mention {word}:"
    assert event in [line.split()[0] for line in lines]


@pytest.mark.parametrize("word", ["", "s", "(", "join_faild", "zebra"])
def test_an_unknown_word_is_an_error(word: str) -> None:
    with pytest.raises(ValueError, match="no such event"):
        explain_events(word)


@pytest.mark.parametrize("topic", TOPICS, ids=lambda topic: topic.question)
def test_a_topic_can_be_found_and_names_real_events(topic: Topic) -> None:
    assert find_topic(topic.words) == topic
    assert set(topic.events.split()) <= set(CATALOGUE)

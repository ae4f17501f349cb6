"""`--check-config` names the checks whose results may surprise."""

import pytest

from gossip.common.config.loader import load_settings
from gossip.server.check_config import check_settings


def list_notes(*checks):
    settings = load_settings("/dev/null", [f"checks.c{n}={each}" for n, each in enumerate(checks)])
    return [line for line in check_settings(settings) if line.startswith("note: ")]


@pytest.mark.parametrize(
    ("check", "words"),
    [
        ("exec:true", "exit status 1 is a failure"),
        ("exec:env /usr/lib/nagios/plugins/is-primary", "exit status 1 is only a warning"),
        ("tcp://127.0.0.1:5432", "a frozen server"),
        ("http://127.0.0.1/#header=x-forwarded-proto:HTTPS", "a redirect to HTTPS passes"),
    ],
)
def test_one_note_names_all_checks_to_which_a_rule_applies(check, words):
    (note,) = list_notes(check, "http://127.0.0.1/health", check)
    assert note.startswith("note: checks.c0, checks.c2: ") and words in note


@pytest.mark.parametrize("declared", ["warn_exit=0", "warn_exit=1", "sets_tags={writes=5432}"])
def test_a_declared_meaning_needs_no_note(declared):
    assert list_notes(f'{{run="exec:true", {declared}}}') == []

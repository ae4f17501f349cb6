"""A difference from the latest release is accepted only if it is listed, with its upgrade step."""

import tomllib

import pytest

from tests.compat.differences import LISTED, Difference, assert_listed, find_missing_steps
from tests.compat.released_version import PREVIOUS
from tests.support.processes import ROOT

CHANGELOG = f"""# Changelog

## Unreleased

### Changed

- Logs are private.

### Upgrading

#### Logs

- Add the reader to the
  log's group.

## {PREVIOUS.version}, long ago

### Upgrading

Restart each node.
"""
MODE = Difference("Add the reader to the log's group", ["files: [log] has mode *", "other: unrelated"])


def test_each_listed_difference_has_its_upgrade_step():
    assert not find_missing_steps(LISTED, (ROOT / "CHANGELOG.md").read_text())


def test_a_listed_difference_is_accepted():
    assert_listed("files", ["[log] has mode 0640"], [MODE], CHANGELOG)


@pytest.mark.parametrize("words", ["", "Logs are private", "Restart each node"])
def test_the_step_must_be_in_the_upgrading_section_since_the_baseline(words):
    with pytest.raises(AssertionError, match="no such upgrade step"):
        assert_listed("files", ["[log] has mode 0640"], [Difference(words, MODE.lines)], CHANGELOG)


def test_a_listed_difference_must_occur():
    with pytest.raises(AssertionError, match="do not occur"):
        assert_listed("files", [], [MODE], CHANGELOG)


def test_an_unlisted_difference_is_printed_as_an_entry():
    with pytest.raises(AssertionError) as failure:
        assert_listed("files", ["[log] has mode 0640", 'the "spool" is gone'], [MODE], CHANGELOG)
    (entry,) = tomllib.loads(str(failure.value).partition("\n\n")[2])["difference"]
    assert entry["lines"] == ['files: the "spool" is gone']

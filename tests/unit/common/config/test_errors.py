"""One run reports every error, without errors that merely follow from others."""

import pytest

from gossip.common.config import loader, setting_types
from gossip.common.config.errors import PROBLEMS_MAX, ConfigError
from gossip.common.config.loader import load_settings, validate_setting


@pytest.fixture
def problems_in(tmp_path):
    def load(*texts):
        for number, text in enumerate(texts):
            (tmp_path / f"{number}.toml").write_text(text)
        with pytest.raises(ConfigError) as caught:
            load_settings(tmp_path)
        return caught.value.problems

    return load


def test_all_keys_items_and_conflicts_are_reported(problems_in):
    problems = problems_in(
        'node = {nmae = "a", state = 77, join = ["a:b", "c:d"]}\nchecks.a = {run = "x", evry = 1}',
        'tags.a = "${UNSET_IN_TEST:?}"\nlog = {retry_base_s = 50, retry_max_s = 1}',
    )
    expected = ["nmae", "77", '"a:b":', '"c:d":', "run:", 'key "evry"', "UNSET_IN_TEST", "at least"]
    assert all(part in problem for part, problem in zip(expected, problems, strict=True))


@pytest.mark.parametrize(
    "text",
    [
        'node = {listen = "0.0.0.0:5001", advertise = "x"}',
        'node.data_dir = 1\nlog.sinks = ["tcp://h:1"]',
        'log = {retry_base_s = 50, retry_max_s = "x"}',
    ],
)
def test_an_invalid_value_causes_no_conflict(text, problems_in):
    assert len(problems_in(text)) == 1


def test_a_syntax_error_hides_only_the_conflicts(problems_in):
    syntax, value = problems_in("[node", 'node = {listen = "0.0.0.0:5001", state = 77}')
    assert "0.toml" in syntax and "77" in value


def test_the_number_of_errors_is_limited(problems_in):
    problems = problems_in("\n".join(f"node.x{number} = 1" for number in range(5000)))
    assert problems[PROBLEMS_MAX:] == [f"stopped after {PROBLEMS_MAX} errors"]


@pytest.mark.parametrize(
    "line",
    ['log.sinks = ["%s"]', 'log.levels = "%s"', 'gossip.interval_s = "%s"', 'checks.a.affects = ["%s"]'],
)
def test_a_length_is_checked_before_any_pattern(line, problems_in, monkeypatch):
    monkeypatch.delattr(loader, "Expansion")
    monkeypatch.delattr(setting_types.SettingType, "parse")
    (problem,) = problems_in(line % ("a" + " " * 200_000 + "b"))
    assert problem.endswith("expected at most 16,384 characters, not 200,002")


def test_a_list_of_addresses_may_be_one_long_string():
    assert len(validate_setting("gossip.allow", "10.0.0.0/8," * 5000)) == 5000


@pytest.mark.parametrize(
    ("text", "size"),
    [("10MB", 10**7), ("1.1 mb", 1_100_000), ("10M", 10 << 20), ("64k", 65_536), ("5kB", 5000)],
)
@pytest.mark.parametrize("key", ["log.rotate_max_bytes", "streams.read_bytes_a_second"])
def test_sizes_have_decimal_and_binary_units(key, text, size):
    assert validate_setting(key, text) == size


def test_an_unknown_unit_gets_the_list_of_units():
    with pytest.raises(ConfigError, match="the units are B, kB, MB, GB, KiB, MiB and GiB"):
        validate_setting("log.rotate_max_bytes", "1 block")

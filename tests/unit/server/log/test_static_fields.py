"""`[log.fields]`: its sources, its validation, and the lines that carry it."""

import json
from pathlib import Path

import pytest

from gossip.cli.main import main
from gossip.common.config.loader import ConfigError, load_settings, validate_setting
from gossip.common.config.setting_types import COMMON_FIELDS
from gossip.core.redaction import format_setting, redact_setting
from gossip.core.settings import LogSettings
from gossip.server.log.daemon_events import ControlOpened
from gossip.server.log.logger import create_event_log
from tests.support.log.recording_sink import RecordingSink
from tools.reference.event_schema import COMMON_FIELD_DOCS


def test_later_sources_add_replace_and_remove_fields(tmp_path: Path) -> None:
    file = tmp_path / "gossipd.toml"
    file.write_text('[log.fields]\nenv = "prod"\nversion = 1.10\nrack = "a"\nteam = "db"\n')
    sets = ["log.fields.env=test", "log.fields.rack=", "log.fields.k8s.pod=7", "log.fields={ canary = true }"]
    expected = {"env": "test", "version": "1.10", "team": "db", "k8s.pod": "7", "canary": "true"}
    assert load_settings(file, sets).log.fields == expected


def test_the_displayed_value_is_valid_input() -> None:
    fields = {"k8s.pod": 'a "b"', "env": "prod"}
    assert load_settings(None, [f"log.fields={format_setting(fields)}"]).log.fields == fields
    assert redact_setting(fields) == ('k8s.pod=a "b"', "env=prod")  # as `set --json` shows it to `doctor`
    assert validate_setting("log.fields", ['k8s.pod=a "b"', "env=prod"]) == fields


@pytest.mark.parametrize(
    ("assignment", "problem"),
    [
        ("log.fields=prod", "expected a table of strings"),
        ("log.fields.level=x", '"level": this name is reserved'),
        ("log.fields.self=x", '"self": this name is reserved'),
        ("log.fields._event=x", "expected a letter"),
        ("log.fields={ env = [1] }", '"env": expected a quoted string'),
        ("log.format=text", 'expected "json" or "console"'),
    ],
)
def test_invalid_values_are_refused(assignment: str, problem: str) -> None:
    with pytest.raises(ConfigError, match=problem):
        load_settings(None, [assignment])


def test_every_common_field_is_reserved() -> None:
    assert tuple(COMMON_FIELD_DOCS) == COMMON_FIELDS


def test_events_and_reports_of_drops_carry_the_fields() -> None:
    sink = RecordingSink()
    create_event_log(sink, LogSettings(fields={"env": "prod"})).bind("n").emit(ControlOpened("/x"))
    assert list(sink.read()[0]) == ["ts", "level", "event", "node", "id", "env", "socket"]
    assert sink.render_dropped is not None
    assert sink.read()[0]["env"] == json.loads(sink.render_dropped(3))["env"] == "prod"


def test_an_events_own_field_wins_with_a_warning(capsys: pytest.CaptureFixture[str]) -> None:
    sink = RecordingSink()
    create_event_log(sink, LogSettings(fields={"socket": "static"})).bind("n").emit(ControlOpened("/x"))
    assert sink.read()[0]["socket"] == "/x"
    assert main(["--check-config", "--set", "log.fields.socket=static"]) == 0
    assert "warning: log.fields.socket: events such as control_opened" in capsys.readouterr().out

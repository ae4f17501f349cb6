"""The catalogue of events: it is complete and documented, and the log matches its schema."""

import json
import re
from functools import cache
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from jsonschema import Draft202012Validator

from gossip.cli.main import main
from gossip.common.config import reference
from gossip.core.events import Event
from gossip.core.membership.feed import HostChange
from gossip.core.settings import LEVELS, MODULES
from gossip.core.wire.address import Address
from gossip.server.log.catalogue import CATALOGUE, EventSpec
from gossip.server.log.event_docs import _EVENT_FIELD_DOCS, FIELD_DOCS, MODULE_DOCS, fields_of
from gossip.server.log.logger import EventLog
from tests.support.log.line_schema import schema_violation
from tools.reference.event_schema import SCHEMA_FILE, build_event_schema, build_schema, render_schema

ALL = [pytest.param(kind, id=name) for name, kind in CATALOGUE.items()]


def test_every_event_is_in_the_catalogue() -> None:
    declared = {event for event in Event.__subclasses__() if event.__module__.startswith("gossip.")}
    assert {kind.event for kind in CATALOGUE.values()} == declared - {HostChange}  # it is never logged


@pytest.mark.parametrize("kind", ALL)
def test_an_event_is_documented_and_its_fields_are_of_known_types(kind: EventSpec) -> None:
    assert kind.event.__doc__ and not kind.event.__doc__.startswith(f"{kind.event.__name__}("), (
        f"{kind.event.__name__}: say what happened, in its docstring"
    )
    properties = build_event_schema(kind)["properties"]
    assert [name for name in kind.event.__struct_encode_fields__ if name not in properties] == []
    assert not {"ts", "level", "event", "node", "id", "repeated", "self"} & set(
        kind.event.__struct_encode_fields__
    )
    assert (kind.level in LEVELS, kind.module in MODULES) == (True, True)


@pytest.mark.parametrize("kind", ALL)
def test_repeat_keys_use_only_required_fields(kind: EventSpec) -> None:
    always = {name for name, _, is_optional in fields_of(kind.event) if not is_optional}
    assert set(kind.repeats) <= always


def test_every_description_is_used() -> None:
    used = {(kind.name, name) for kind in CATALOGUE.values() for name in kind.event.__struct_encode_fields__}
    assert set(FIELD_DOCS) == {name for _, name in used}
    assert set(_EVENT_FIELD_DOCS) <= {f"{event}.{name}" for event, name in used}
    assert set(MODULE_DOCS) == set(MODULES) == {kind.module for kind in CATALOGUE.values()}


def test_the_schema_is_up_to_date() -> None:
    assert render_schema() == SCHEMA_FILE.read_text("utf-8"), "run `make docs`"
    Draft202012Validator.check_schema(json.loads(render_schema()))


def test_the_command_events_explains_each_event(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["events"]) == 0
    listed = re.findall(r"^  (\w+) {2,}\S", capsys.readouterr().out, re.MULTILINE)
    assert sorted(listed) == sorted(CATALOGUE)
    for module in MODULES:
        assert main(["events", module]) == 0
        shown = re.findall(r"^(\w+)\n  \S", capsys.readouterr().out, re.MULTILINE)
        assert shown == [kind.name for kind in CATALOGUE.values() if kind.module == module]
    assert main(["events", "clock_jumped"]) == 0
    assert capsys.readouterr().out.endswith(
        "  timestamp     when the node set this state (whole number, Unix seconds)\n"
    )


def test_the_command_events_suggests_a_name(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit, match="2"):
        main(["events", "member_ad"])
    assert (
        capsys.readouterr().err == "gossipd: no such event or module: member_ad; did you mean member_added?\n"
    )


def test_an_unknown_type_of_a_field_is_refused() -> None:
    class Odd(Event, name="odd"):
        """Something odd."""

        name: complex

    kind = CATALOGUE["node_stopped"]._replace(event=Odd, name="odd")
    with pytest.raises(TypeError, match=r"Odd\.name: .*complex"):
        build_event_schema(kind)


ADDRESSES = st.builds(
    Address, st.sampled_from(["10.0.0.2", "127.0.0.1", "::1", "2001:db8::7"]), st.integers(1, 65_535)
)
VALUES: dict[Any, st.SearchStrategy[Any]] = {
    Address: ADDRESSES,
    object: st.integers() | st.booleans() | st.text("ab") | st.tuples(st.text("ab")),
    float: st.floats(0, 1e9),
    str: st.text(st.characters(exclude_categories=["Cs"]), max_size=20),
}


@cache
def events_of(kind: EventSpec) -> st.SearchStrategy[Event]:
    """Make events from the types of their fields."""
    fields = zip(kind.event.__struct_fields__, fields_of(kind.event), strict=True)
    values = {attribute: (VALUES.get(hint, st.from_type(hint)), may) for attribute, (_, hint, may) in fields}
    return st.builds(
        kind.event, **{name: st.none() | some if may else some for name, (some, may) in values.items()}
    )


class Lines:
    """Keeps lines in place of a writer."""

    def __init__(self) -> None:
        self.lines: list[bytes] = []
        self.render_dropped = None

    def write(self, line: bytes) -> None:
        self.lines.append(line)


@settings(max_examples=10)  # of each kind
@given(data=st.data())
@pytest.mark.parametrize("kind", ALL)
def test_any_event_of_these_types_keeps_to_the_schema(kind: EventSpec, data: Any) -> None:
    sink = Lines()
    log = EventLog(sink, "debug").bind("127.0.0.1:5001")
    log.emit(data.draw(events_of(kind)))
    assert schema_violation(sink.lines[0]) is None


def test_the_reference_of_settings_names_every_module() -> None:
    text = reference.find_excerpt("log.levels")
    assert all(re.search(rf"\b{module}\b", text) for module in MODULES)


def line(**changed: object) -> bytes:
    event = {"ts": "2026-11-23T02:21:59.711244Z", "level": "info", "event": "node_stopped", "node": "n"}
    event |= {"id": "n/19abc/7", "round": 3, "exit_status": 0, **changed}
    return json.dumps({key: value for key, value in event.items() if value is not None}).encode()


def test_the_schema_rejects_missing_unknown_and_mistyped_fields() -> None:
    assert schema_violation(line()) is None
    for changed in (
        {"round": None},
        {"node": None},
        {"id": "n/7"},
        {"exit_status": "0"},
        {"more": 1},
        {"level": "warning"},
        {"repeated": 2},
        {"ts": "2026-11-23 02:21:59"},
        {"event": "node_paused"},
    ):
        assert schema_violation(line(**changed)) is not None, changed


def test_the_schema_chooses_an_event_by_its_name() -> None:
    whole = build_schema()
    assert [one["$ref"] for one in whole["oneOf"]] == [f"#/$defs/{name}" for name in CATALOGUE]
    assert all(whole["$defs"][name]["properties"]["event"] == {"const": name} for name in CATALOGUE)

"""The generated pages are up to date, and have every item that the code has."""

from __future__ import annotations

import inspect
import re
from types import ModuleType
from typing import get_args, get_type_hints

import pytest
from msgspec.structs import replace
from prometheus_client import generate_latest

import gossip
from gossip import aio, testing
from gossip.common.config import checks
from gossip.common.config.hooks import HEALTH_EVENTS, MEMBER_EVENTS
from gossip.common.config.loader import SETTINGS
from gossip.common.config.reference import parse_sections
from gossip.core.settings import CheckSettings
from gossip.core.sink_schemes import SCHEMES
from gossip.features.hooks.invocation import HookEvent
from gossip.features.http.metrics import EventMetrics, build_registry
from gossip.server.log.catalogue import CATALOGUE
from tests.support.fake_node import FakeNodeApi
from tests.support.metrics import FakeShipping, make_state_metrics
from tools.reference import events, library, metrics, settings
from tools.reference.markdown import DOCS_DIR


def section(generator: ModuleType, heading: str) -> str:
    """Return the text between a heading of a page and the next heading."""
    page = generator.PAGE_FILE.read_text("utf-8")
    (text,) = re.findall(rf"^#+ {re.escape(heading)}\n(.*?)(?=^#+ |\Z)", page, re.MULTILINE | re.DOTALL)
    return text


def row_names(text: str) -> set[str]:
    """Return the first word of each row in the tables of `text`."""
    return set(re.findall(r"^\| `(\w+)", text, re.MULTILINE))


def words(text: str) -> list[str]:
    """Return the words of a text, without the targets of links and the paths of pages."""
    text = re.sub(r"\]\([^)]*\)|docs/(?:internals/)?", " ", text.replace("gossipd.py", "gossipd"))
    return re.findall(r"[^\W_]+", text.replace("| Name | Description |", ""))


@pytest.mark.parametrize("generator", [settings, events, metrics, library])
def test_the_page_is_up_to_date(generator: ModuleType) -> None:
    assert generator.render_page() == generator.PAGE_FILE.read_text("utf-8"), "run `make docs`"


@pytest.mark.parametrize("name", ["SETTINGS", "EVENTS", "METRICS", "API", "COMMANDS"])
def test_no_page_sends_the_reader_to_a_command(name: str) -> None:
    page = (DOCS_DIR / f"{name}.md").read_text("utf-8")
    assert re.findall(r"`gossipd(?:\.py|\s+settings|\s+events)[^`]*`|`[^`\n]* --help`", page) == []


def test_every_setting_has_its_default_and_every_word_of_its_description() -> None:
    page = " ".join(words(settings.PAGE_FILE.read_text("utf-8")))
    found = []
    for part in parse_sections():
        assert " ".join(words(part.comment)) in page
        for name, comment, text in part.settings():
            found.append(key := f"{part.name}.{name}")
            assert f"Default: `{text.splitlines()[-1].partition(' = ')[2]}`" in section(settings, key)
            assert " ".join(words(comment)) in page, key
    assert found == list(SETTINGS)


def test_every_hook_variable_is_listed() -> None:
    member = replace(FakeNodeApi().members()[0], tags={"zone": "eu"})
    names = {
        name.replace("SERF_", "GOSSIPD_")
        for event in (*MEMBER_EVENTS, *HEALTH_EVENTS, "user", "query")
        for name in HookEvent(member, event, member).variables
    }
    assert row_names(section(settings, "Hook variables")) == names


def test_every_sink_and_sink_option_is_listed() -> None:
    assert row_names(section(settings, "Sink options")) == set().union(
        *(row.options for row in SCHEMES.values())
    )
    kinds = re.findall(r'`"([\w+]+)', section(settings, "log.sinks"))
    assert set(kinds) == set(SCHEMES)


def test_every_check_option_is_listed_with_its_range() -> None:
    text = section(settings, "Check options")
    hints = get_type_hints(CheckSettings, include_extras=True)
    assert row_names(text) == {
        *get_args(get_type_hints(checks.CheckSpec)["kind"]),
        *checks._URL_OPTIONS,
        *hints,
    }
    for name, hint in hints.items():
        for bounds in getattr(hint, "__metadata__", ()):
            assert re.search(rf"^\| `{name}` .* {bounds.low:g} to {bounds.high:g} ", text, re.MULTILINE)


def test_every_event_has_its_fields_and_its_whole_description() -> None:
    for name, spec in CATALOGUE.items():
        text = section(events, name)
        named = re.findall(r"`(\w+)`", "".join(re.findall(r"^\[Recurring fields\].*", text, re.MULTILINE)))
        assert set(named) <= row_names(section(events, "Recurring fields"))
        assert sorted([*row_names(text), *named]) == sorted(spec.event.__struct_encode_fields__)
        assert " ".join(words(spec.event.__doc__)) in " ".join(words(text))


def test_every_metric_has_its_type_and_labels() -> None:
    registry = build_registry(EventMetrics(), make_state_metrics(FakeNodeApi(), FakeShipping()))
    scrape = generate_latest(registry).decode()
    text = section(metrics, "All metrics")
    types = dict(re.findall(r"^# TYPE (\w+) (\w+)", scrape, re.MULTILINE))
    rows = re.findall(r"^\| `(\w+)` \| (\w+) \| (.*?) \|", text, re.MULTILINE)
    assert {name: kind for name, kind, _ in rows} == {
        name: kind for name, kind in types.items() if name.startswith("gossipd_")
    }
    assert [name for name in types if f"`{name}`" not in text] == []
    for name, _, listed in rows:
        for series in re.findall(rf"^{name}(?:_count)?{{(.*)}}", scrape, re.MULTILINE):
            assert set(re.findall(r'(\w+)="', series)) <= set(re.findall(r"`(\w+)`", listed)), name


@pytest.mark.parametrize("module", [gossip, aio, testing])
def test_every_public_name_and_method_is_documented(module: ModuleType) -> None:
    page = library.PAGE_FILE.read_text("utf-8")
    for name in set(module.__all__) - {"aio"}:
        cls, heading = getattr(module, name), f"{module.__name__}.{name}"
        text = section(library, heading)
        assert " ".join(words(inspect.getdoc(cls).partition(">>>")[0])) in " ".join(words(text))
        for key, _ in inspect.getmembers(cls, lambda each: callable(each) or isinstance(each, property)):
            if not (key.startswith("_") or hasattr(Exception, key) or key in library.INTERNAL.get(name, ())):
                assert f"#### {heading}.{key}\n" in page or f"[`{key}`]" in text, f"{heading}.{key}"


def test_signatures_are_those_of_the_source() -> None:
    signature = "def wait_for(count: int, /, *, timeout_s: float = 30.0, **tags: str) -> list[Member]\n"
    assert f"\n{signature}" in section(library, "gossip.Cluster.wait_for")
    assert f"\nasync {signature}" in section(library, "gossip.aio.Cluster.wait_for")

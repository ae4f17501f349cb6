"""The generated pages are up to date, and have every item that the code has."""

import inspect
import re
from types import ModuleType
from typing import Literal, get_args, get_origin, get_type_hints

import pytest
from msgspec.structs import replace
from prometheus_client import generate_latest

import gossip
from gossip import aio, testing
from gossip.common.config import checks
from gossip.common.config.hooks import HEALTH_EVENTS, MEMBER_EVENTS
from gossip.common.config.loader import SETTINGS
from gossip.common.config.reference import parse_sections
from gossip.core.settings import OPEN_TABLES, CheckSettings, Settings
from gossip.core.sink_schemes import SCHEMES
from gossip.features.hooks.invocation import HookEvent
from gossip.features.http.metrics import EventMetrics, build_registry
from gossip.server.log.catalogue import CATALOGUE
from gossip.server.log.event_docs import describe_field, describe_type, fields_of
from gossip.server.log.event_topics import TOPICS
from tests.support.fake_node import FakeNodeApi
from tests.support.metrics import FakeShipping, make_state_metrics
from tools.reference import events, library, metrics, settings


def section(generator: ModuleType, heading: str) -> str:
    """Return the text between a heading of a page and the next heading."""
    page = generator.PAGE_FILE.read_text("utf-8")
    (text,) = re.findall(rf"^#+ {re.escape(heading)}\n(.*?)(?=^#+ |\Z)", page, re.MULTILINE | re.DOTALL)
    return text


def item_names(text: str) -> set[str]:
    """Return the first word of each item in the lists of `text`."""
    return set(re.findall(r"^- `(\w+)", text, re.MULTILINE))


def words(text: str) -> list[str]:
    """Return the words of a text, without the targets of links and the paths of pages."""
    text = re.sub(r"\]\([^)]*\)|docs/(?:internals/)?", " ", text.replace("gossipd.py", "gossipd"))
    return re.findall(r"[^\W_]+", text)


@pytest.mark.parametrize("generator", [settings, events, metrics, library])
def test_the_page_is_up_to_date(generator: ModuleType) -> None:
    assert generator.render_page() == generator.PAGE_FILE.read_text("utf-8"), "run `make docs`"


def test_every_setting_has_its_default_and_meaning_and_says_if_it_needs_a_restart() -> None:
    found = []
    for part in parse_sections():
        for name, comment, text in part.settings():
            found.append(key := f"{part.name}.{name}")
            entry = section(settings, key)
            assert entry.startswith(f"\nDefault `{text.splitlines()[-1].partition(' = ')[2]}`")
            meaning = re.split(r"\.\s", comment)[0]
            assert set(words(meaning)) - {"in", "seconds"} <= set(words(entry)), key
            assert ("restart*" in entry or "Needs a restart" in entry) == ("Needs a restart" in comment), key
    assert found == list(SETTINGS)


def test_every_setting_has_the_bounds_and_choices_of_its_type() -> None:
    for part, struct in get_type_hints(Settings).items():
        if part in OPEN_TABLES:
            continue
        for name, hint in get_type_hints(struct, include_extras=True).items():
            entry = section(settings, f"{part}.{name}")
            numbers = {float(number) for number in re.findall(r"\d+(?:\.\d+)?", entry)}
            for bounds in getattr(hint, "__metadata__", ()):
                assert not hasattr(bounds, "low") or {bounds.low, bounds.high} <= numbers, (part, name)
            if get_origin(hint) is Literal:
                assert [each for each in get_args(hint) if f'"{each}"' not in entry] == []


def test_the_paragraphs_that_the_generator_keeps_still_exist() -> None:
    for key, phrases in settings._KEPT_WHOLE.items():
        missing = [phrase for phrase in phrases if phrase not in section(settings, key)]
        assert not missing, f"{key} was reworded; update _KEPT_WHOLE"


def test_every_hook_variable_is_listed() -> None:
    member = replace(FakeNodeApi().members()[0], tags={"zone": "eu"})
    names = {
        name.replace("SERF_", "GOSSIPD_")
        for event in (*MEMBER_EVENTS, *HEALTH_EVENTS, "user", "query")
        for name in HookEvent(member, event, member).variables
    }
    assert item_names(section(settings, "Hook variables")) == names


def test_every_sink_and_sink_option_is_listed() -> None:
    assert item_names(section(settings, "Sink options")) == set().union(
        *(row.options for row in SCHEMES.values())
    )
    kinds = re.findall(r'`"([\w+]+)', section(settings, "log.sinks"))
    assert set(kinds) == set(SCHEMES)


def test_every_check_option_is_listed_with_its_range() -> None:
    text = section(settings, "Check options")
    hints = get_type_hints(CheckSettings, include_extras=True)
    assert item_names(text) == {
        *get_args(get_type_hints(checks.CheckSpec)["kind"]),
        *checks._URL_OPTIONS,
        *hints,
    }
    for name, hint in hints.items():
        for bounds in getattr(hint, "__metadata__", ()):
            assert re.search(rf"^- `{name}`: .* {bounds.low:g} to {bounds.high:g} ", text, re.MULTILINE)


def test_every_event_has_its_summary_its_fields_and_their_values() -> None:
    for name, spec in CATALOGUE.items():
        text = section(events, name)
        assert " ".join(words(inspect.getdoc(spec.event).partition("\n\n")[0])) in " ".join(words(text))
        for field, hint, _ in fields_of(spec.event):
            assert f"`{field}`" in text
            values = re.findall(r"`\w+`", describe_field(name, field) + describe_type(field, hint))
            assert [each for each in values if each not in text + section(events, "Common fields")] == []


def test_every_question_links_to_its_events() -> None:
    table = section(events, "Finding an event")
    for topic in TOPICS:
        (row,) = [line for line in table.splitlines() if topic.question in line]
        assert re.findall(r"\(#(\w+)\)", row) == topic.events.split()


def test_every_metric_has_its_type_and_labels() -> None:
    registry = build_registry(EventMetrics(), make_state_metrics(FakeNodeApi(), FakeShipping()))
    scrape = generate_latest(registry).decode()
    text = metrics.PAGE_FILE.read_text("utf-8").partition("## All metrics")[2]
    types = dict(re.findall(r"^# TYPE (\w+) (\w+)", scrape, re.MULTILINE))
    rows = [
        (name, heading.split()[0].lower().removesuffix("s"), labels)
        for heading in re.findall(r"^### (.*)", text, re.MULTILINE)
        for name, labels in re.findall(r"^- `(\w+)`( \(.*?\))?: ", section(metrics, heading), re.MULTILINE)
    ]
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
                assert f"#### {heading}.{key}\n" in page or f"`{key}`" in text, f"{heading}.{key}"


def test_signatures_are_those_of_the_source() -> None:
    signature = "`wait_for(count, /, *, timeout_s=30.0, **tags) -> list[Member]`"
    assert signature in section(library, "gossip.Cluster.wait_for")
    assert "`await start() -> Self`" in section(library, "gossip.aio.Cluster.start")


def test_an_awaited_method_without_an_entry_has_the_signature_of_the_blocking_method() -> None:
    page = library.PAGE_FILE.read_text("utf-8")
    for name, method in inspect.getmembers(aio.Cluster, inspect.iscoroutinefunction):
        if not name.startswith("_") and f"#### gossip.aio.Cluster.{name}\n" not in page:
            assert inspect.signature(method) == inspect.signature(getattr(gossip.Cluster, name)), name

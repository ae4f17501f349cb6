"""User input has documented size limits, and takes linear time up to those limits."""

import json
from collections.abc import Sequence
from pathlib import Path

import pytest

from gossip.common.config.loader import ConfigError, load_settings
from gossip.ops.follow.templates import Template, TemplateError, strip_managed_blocks


def listing(file: Path, **lists: Sequence[str]) -> Path:
    """Write a settings file with these lists."""
    tables = (
        f"[{key.split('__')[0]}]\n{key.split('__')[1]} = {json.dumps(each)}" for key, each in lists.items()
    )
    file.write_text("\n".join(tables))
    return file


def test_the_maximum_number_of_addresses_and_networks_loads_quickly(tmp_path: Path) -> None:
    """Each address is looked up in all networks; a linear search would take an hour."""
    join = [f"10.{i >> 8}.{i & 255}.9:5001" for i in range(20_000)]
    allow = [f"10.{i >> 8}.{i & 255}.0/24" for i in reversed(range(20_000))]
    file = listing(tmp_path / "s.toml", node__join=join, gossip__allow=allow)
    assert load_settings(file).node.join == tuple(join)
    with pytest.raises(ConfigError, match=r"expected 10\.0\.0\.9:5001, in node.join, to be in gossip.allow"):
        load_settings(listing(file, node__join=join, gossip__allow=allow[:-1]))


def test_too_many_tags_are_rejected_quickly(tmp_path: Path) -> None:
    (tmp_path / "s.toml").write_text("[tags]\n" + "\n".join(f't{i} = "x"' for i in range(20_000)))
    with pytest.raises(ConfigError, match="expected at most 512 bytes for all tags, not 168889"):
        load_settings(tmp_path / "s.toml")


@pytest.mark.parametrize(
    ("key", "items", "problem"),
    [
        ("node__join", ["a:1"] * 20_001, "expected a list of at most 20,000, not 20,001"),
        ("hooks__run", ["true"] * 101, "expected a list of at most 100, not 101"),
        ("log__sinks", ["stdout"] * 101, "expected a list of at most 100, not 101"),
        ("hooks__run", ["member-join," * 9999], "expected at most 16,384 characters, not 119,988"),
    ],
)
def test_the_error_names_the_limit(key: str, items: Sequence[str], problem: str, tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match=problem):
        load_settings(listing(tmp_path / "s.toml", **{key: items}))


def test_a_hosts_file_may_have_any_number_of_markers() -> None:
    begin, end = "# gossipd: begin\n", "# gossipd: end\n"
    assert strip_managed_blocks(begin * 99_999) == begin * 99_999
    assert strip_managed_blocks((begin + "10.0.0.1 x\n" + end + "y\n") * 99_999) == "y\n" * 99_999


@pytest.mark.parametrize(
    "text", ["{% if 1 %}" * 150 + "{% endif %}" * 150, "{{ " + "(" * 99_999, "{{ x }}" * 2001, " \n"]
)
def test_a_template_that_jinja_cannot_compile_is_rejected(text: str, tmp_path: Path) -> None:
    (tmp_path / "t.j2").write_text(text)
    with pytest.raises(TemplateError, match=r"t\.j2: "):
        Template(str(tmp_path / "t.j2"), {}).check()

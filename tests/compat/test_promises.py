"""What the released versions offer to programs and people is still there, and means the same."""

from __future__ import annotations

import json
import tomllib

import pytest

from gossip.common.config.loader import get_setting_value, load_settings
from tests.compat.promises import Offer, broken, offered
from tests.compat.released_version import ALL_RELEASED, FOLDER, Released, unpack

PROMISED: Offer = json.loads((FOLDER / "promises.json").read_text())


@pytest.fixture(scope="module")
def today() -> Offer:
    return offered()


@pytest.mark.parametrize("kind", PROMISED)
def test_what_was_released_is_still_offered(today: Offer, kind: str) -> None:
    gone = "\n".join(broken(PROMISED[kind], today[kind], kind))
    assert not gone, f"programs rely on this; add to it, but change nothing:\n{gone}"


def test_what_is_gone_or_different_is_found() -> None:
    promised = {"a": {"x": ["string", "null"]}, "b": {"y": "1", "z": []}}
    assert not [*broken(promised, {"a": {"x": ["string"], "new": "2"}, "b": {"y": "1", "z": ["number"]}})]
    now = {"a": {"x": ["number"]}, "b": {"y": "2"}}
    assert [*broken(promised, now, "all")] == [
        "all a x: promised string or null; now number",
        "all b y: promised 1; now 2",
        "all b z: promised, and gone",
    ]


def test_each_setting_is_accepted_and_has_its_value() -> None:
    path = FOLDER / "settings.toml"
    settings = load_settings(path)
    for section, values in tomllib.loads(path.read_text()).items():
        for name, value in values.items():
            found = get_setting_value(settings, f"{section}.{name}")
            meant = tuple(value) if isinstance(value, list) else value
            assert found == meant, f"{section}.{name} = {value} was a valid setting; now it means {found}"


@pytest.mark.parametrize("released", ALL_RELEASED, ids=lambda kind: kind.commit)
def test_the_file_that_gossipd_settings_printed_is_accepted(released: type[Released]) -> None:
    (reference,) = unpack(released.commit).glob("gossip/**/config/reference.toml")
    load_settings(reference)

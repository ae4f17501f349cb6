"""What the latest release offers is still there and means the same, apart from the listed differences."""

import json
import tomllib

import pytest

from gossip.common.config.loader import get_setting_value, load_settings
from tests.compat.differences import assert_listed
from tests.compat.promises import Offer, broken, offered
from tests.compat.released_version import FOLDER, PREVIOUS, unpack

PROMISED: Offer = json.loads((FOLDER / "promises.json").read_text())


@pytest.fixture(scope="module")
def today() -> Offer:
    return offered()


@pytest.mark.parametrize("kind", [kind for kind in PROMISED if kind != "snapshot"])
def test_what_was_released_is_still_offered(today: Offer, kind: str) -> None:
    assert_listed(f"contract {kind}", map(str.lstrip, broken(PROMISED[kind], today[kind])))


def test_the_snapshot_keeps_its_fields(today: Offer) -> None:
    """No upgrade step excuses a change in stored data."""
    assert not [*broken(PROMISED["snapshot"], today["snapshot"])]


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
    changes = []
    for section, values in tomllib.loads(path.read_text()).items():
        for name, value in values.items():
            found = get_setting_value(settings, f"{section}.{name}")
            meant = tuple(value) if isinstance(value, list) else value
            if found != meant:
                changes.append(f"{section}.{name} = {value} now means {found}")
    assert_listed("settings", changes)


def test_the_file_that_gossipd_settings_printed_is_accepted() -> None:
    reference = unpack(PREVIOUS.commit) / "gossip/common/config/reference.toml"
    load_settings(reference)

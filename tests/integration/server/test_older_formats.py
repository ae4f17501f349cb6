"""The files `.starting` and `.abandoned` of version 0.14.0 are imported once."""

import json
import shutil
from time import time

import pytest

from gossip.core.snapshot import CheckState
from gossip.server.older_formats import CHECK_STATE_SUFFIXES
from tests.support.peers import ON_LOOPBACK, free_addresses

pytestmark = ON_LOOPBACK
STATE = CheckState(
    frozenset(["web", "db"]), {"10.0.0.3:5001": frozenset(["00112233aabbccdd"])}, awaited=frozenset()
)


@pytest.fixture
def address(start, tmp_path):
    """Return the address of a stopped node whose data directory is as 0.14.0 leaves it."""
    (address,) = free_addresses(1)
    began = time()
    node = start(address, name="lb", data_dir=str(tmp_path))
    node.daemon.check_state = None
    node.shut_down()
    (tmp_path / f"{address.file_name}.starting").write_text(f"{began - 1}\ndb\nweb")
    (tmp_path / f"{address.file_name}.abandoned").write_text(json.dumps(STATE.abandoned, default=list))
    return address


def list_suffixes(directory):
    return sorted(path.suffix for path in directory.iterdir() if path.is_file())


@pytest.mark.parametrize("host", ["127.0.0.1", "127.0.0.2"])
def test_the_state_survives_a_move_and_a_crash_just_after_the_import(start, tmp_path, address, host):
    for _ in range(2):
        node = start(address._replace(host=host), name="lb", data_dir=str(tmp_path))
        node.vanish()
        assert node.daemon.check_state == STATE


def test_a_clone_sets_the_files_aside(start, tmp_path, address):
    image = shutil.copytree(tmp_path, tmp_path / "image")
    node = start(address._replace(host="127.0.0.2"), name="clone", data_dir=str(image))
    assert node.daemon.check_state == CheckState(awaited=frozenset())
    assert list_suffixes(image / "copied-1") == [".abandoned", ".json", ".starting"]


@pytest.mark.parametrize("content", [b"", b"\0\xff", b"[]", b'{"nowhere": []}'])
@pytest.mark.parametrize(("damaged", "intact"), [("starting", "abandoned"), ("abandoned", "starting")])
def test_a_damaged_file_counts_as_empty(start, tmp_path, address, damaged, intact, content):
    (tmp_path / f"{address.file_name}.{damaged}").write_bytes(content)
    node = start(address, name="lb", data_dir=str(tmp_path))
    assert node.daemon.check_state == CheckState(**{intact: getattr(STATE, intact)}, awaited=frozenset())


def test_the_files_are_deleted_once_the_snapshot_has_their_state(start, tmp_path, address):
    for kept in ([".abandoned", ".starting"], []):
        node = start(address, name="lb", data_dir=str(tmp_path))
        assert node.daemon.check_state == STATE
        assert [each for each in list_suffixes(tmp_path) if each in CHECK_STATE_SUFFIXES] == kept
        node.shut_down()

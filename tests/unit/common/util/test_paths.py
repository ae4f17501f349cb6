"""A file that cannot be examined is not taken for a missing file."""

import stat
from pathlib import Path

import pytest

from gossip.common.config.data_dir import find_abandoned_spools
from gossip.common.util.paths import read_file_mode
from gossip.core.wire.address import Address
from gossip.server.snapshot_file import find_snapshot
from tests.support.faulty_disk import fail_to_examine

OWN, FORMER = Address("10.0.0.1", 5001), Address("10.0.0.2", 5001)


def test_only_a_missing_file_has_no_mode(tmp_path: Path) -> None:
    file = tmp_path / "file"
    file.touch()
    assert stat.S_ISREG(read_file_mode(file))
    assert read_file_mode(tmp_path / "missing") == read_file_mode(file / "below") == 0
    with fail_to_examine(file), pytest.raises(OSError, match="Input/output"):
        read_file_mode(file)


def test_a_disk_error_does_not_select_the_snapshot_of_another_address(tmp_path: Path) -> None:
    for address in (OWN, FORMER):
        (tmp_path / f"{address.file_name}.json").touch()
    with fail_to_examine(tmp_path / f"{OWN.file_name}.json"), pytest.raises(OSError, match="Input/output"):
        find_snapshot(tmp_path, OWN)


def test_a_disk_error_does_not_make_a_spool_look_abandoned(tmp_path: Path) -> None:
    (tmp_path / f"{FORMER.file_name}.spool").mkdir()
    with fail_to_examine(tmp_path / f"{FORMER.file_name}.json"), pytest.raises(OSError, match="Input/output"):
        find_abandoned_spools(tmp_path, OWN)

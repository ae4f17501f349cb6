"""After a rollback, a node refuses the data of a later format, and leaves it to the release that wrote it."""

import json
import re

import pytest

from tests.support.processes import HOST, Node, Process, free_ports, settings


def raise_snapshot_version(data):
    (path,) = data.glob("*.json")
    path.write_bytes(b'{"format":"gossipd snapshot","version":3,"blake3":"00"}\n\x00\xff')
    return "format version 3"


def raise_spool_version(data):
    (path,) = data.rglob("*.offset")
    path.write_text(json.dumps({"sink": "collector", "version": 2, "position": "a/7"}))
    return "format version 2"


def read_files(directory):
    return {path: path.read_bytes() for path in directory.rglob("*") if path.is_file()}


@pytest.mark.parametrize(
    ("raise_version", "spool_dir", "later_host"),
    [
        (raise_snapshot_version, "", HOST),
        (raise_snapshot_version, "", "127.0.0.2"),
        (raise_spool_version, "", HOST),
        (raise_spool_version, "", "127.0.0.2"),
        (raise_spool_version, "data/spool", HOST),
    ],
)
def test_a_start_and_check_config_refuse_a_newer_format(
    spawn, tmp_path, raise_version, spool_dir, later_host
):
    port, collector = free_ports(2)
    options = settings(
        node__data_dir="data", log__spool_dir=spool_dir, log__sinks=f"syslog+udp://{HOST}:{collector}"
    )
    node = spawn(Node, port, *options)
    node.ask("drain")
    assert node.stop() == 0
    found = raise_version(tmp_path / "data")
    before = read_files(tmp_path / "data")

    for mode in ("--no-shell", "--check-config"):
        refused = spawn(Process, mode, "--listen", f"{later_host}:{port}", *options)
        assert refused.wait_exit() != 0
        assert re.search(f"data/.* has {found}, .*install the later release", refused.stderr)
        assert read_files(tmp_path / "data") == before


def test_a_missing_address_is_no_fault_of_the_data_directory(spawn):
    refused = spawn(Process, "--check-config", "--listen", "0.0.0.0:5001", *settings(node__data_dir="data"))
    assert refused.wait_exit() != 0
    assert "node.advertise" in refused.stderr
    assert "node.data_dir" not in refused.stderr

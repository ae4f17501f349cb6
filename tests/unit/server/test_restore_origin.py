"""The traits that a node reads from its host."""

from pathlib import Path

import pytest
from gevent import socket

from gossip.core.settings import NodeSettings
from gossip.server import restore


@pytest.fixture
def machine_id(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Path:
    """The machine ID file of a host that is no container."""
    monkeypatch.setattr(restore, "_MACHINE_ID", tmp_path / "machine-id")
    monkeypatch.setattr(restore, "_CONTAINER_FILES", (str(tmp_path / "container"),))
    monkeypatch.delenv("KUBERNETES_SERVICE_HOST", raising=False)
    (tmp_path / "machine-id").write_text("a" * 32 + "\n")
    return tmp_path / "machine-id"


def test_the_machine_id_is_recorded_only_as_a_digest(machine_id: Path) -> None:
    first = restore.read_origin(NodeSettings()).machine_id
    machine_id.write_text("b" * 32)
    assert len({None, "a" * 32, first, restore.read_origin(NodeSettings()).machine_id}) == 4


@pytest.mark.parametrize("text", ["", "uninitialized\n"])
def test_a_placeholder_is_no_machine_id(machine_id: Path, text: str) -> None:
    machine_id.write_text(text)
    origin = restore.read_origin(NodeSettings())
    assert (origin.machine_id, origin.hostname) == (None, None)


def test_the_hostname_counts_without_its_domain_and_not_in_a_container(
    machine_id: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def recorded(hostname: str) -> str | None:
        monkeypatch.setattr(socket, "gethostname", lambda: hostname)
        return restore.read_origin(NodeSettings()).hostname

    assert recorded("one") == recorded("ONE.example.com") != recorded("two")
    assert recorded("localhost.localdomain") is None
    machine_id.with_name("container").touch()
    assert recorded("one") is restore.read_origin(NodeSettings()).machine_id is None

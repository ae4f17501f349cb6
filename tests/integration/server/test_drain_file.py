"""A drain survives the restart of its own node, with or without a data directory, and of no other."""

import json
from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from pathlib import Path

import pytest
from msgspec.structs import replace

from gossip.common.util.lifeline import ProgramState
from gossip.core.settings import NodeSettings, Settings
from gossip.core.wire.health_tags import FailingCheck
from gossip.server.commands.registry import run_command
from gossip.server.daemon import Daemon
from gossip.server.drain_file import DrainFile
from gossip.server.log.daemon_events import DrainResumed
from gossip.server.restore import read_origin
from tests.support.daemons import RecordingLog
from tests.support.isolation import STATE_HOME
from tests.support.polling import wait_until
from tests.support.processes import HOST, free_ports


@pytest.fixture
def node() -> NodeSettings:
    return NodeSettings(listen=f"{HOST}:{free_ports(1)[0]}", name="web-1", shutdown_s=60.0)


@contextmanager
def running(node: NodeSettings, log: RecordingLog | None = None, **options: bool) -> Iterator[Daemon]:
    settings = Settings(node=node)
    daemon = Daemon(settings, log or RecordingLog(), drain_file=DrainFile(settings, **options))
    daemon.has_fixed_port = options.get("has_fixed_port", True)
    daemon.program = None if daemon.has_fixed_port else ProgramState.RUNNING
    first_record = daemon.driver.node.local_record
    daemon.start()
    try:
        assert daemon.driver.node.local_record.health_failure == first_record.health_failure
        yield daemon
    finally:
        daemon.shut_down()


def restart(node: NodeSettings, command: str = "") -> str | None:
    """Run a node and a command, and return the reason for the drain with which the node started."""
    with running(node) as daemon:
        drained = daemon.members()[0].drained
        assert daemon.save_drain() == ""  # waits for what the start does in the background
        if command:
            result = run_command(daemon, command)
            assert result.ok and not result.unsaved
        return drained


def list_files() -> list[Path]:
    return list(STATE_HOME.glob("gossipd/*"))


@pytest.mark.parametrize("name", ["web-1", ""])
def test_a_drain_lasts_until_undrain(node: NodeSettings, name: str) -> None:
    node = replace(node, name=name)
    restart(node)
    assert not STATE_HOME.exists()
    restart(node, "drain new disk")
    assert [path.stat().st_mode & 0o777 for path in list_files()] == [0o600]
    with running(node, log := RecordingLog()):
        assert [event.drained for event in log.of_type(DrainResumed)] == ["new disk"]
    assert restart(node, "undrain") == "new disk"
    assert list_files() == []
    assert restart(node) is None


def test_no_other_node_resumes_the_drain(node: NodeSettings) -> None:
    restart(node, "drain")
    other_port = f"{HOST}:{free_ports(1)[0]}"
    for change in (
        {"name": "web-2"},
        {"name": ""},
        {"cluster": "staging"},
        {"listen": other_port},
    ):
        assert restart(replace(node, **change), "undrain") is None
    with running(node, has_fixed_port=False) as program:
        assert program.members()[0].drained is None
    assert restart(node) == ""


@pytest.mark.parametrize(
    ("secrets", "is_own"), [(["a"], True), (["b", "a"], True), ([], True), (["b"], False)]
)
def test_a_node_with_other_secrets_is_in_another_cluster(node, secrets, is_own) -> None:
    drain = FailingCheck("", 1, "disk")
    assert DrainFile(Settings(node=node)).store(node.name, ["a"], drain, is_name_shared=False) == ""
    assert DrainFile(Settings(node=node)).restore(node.name, secrets, None) == (
        None,
        drain if is_own else None,
    )


def run_program(name: str, *seeds: str, **more: str) -> AbstractContextManager[Daemon]:
    node = NodeSettings(listen=f"{HOST}:{free_ports(1)[0]}", name=name, join=seeds, shutdown_s=60.0)
    return running(replace(node, **more), has_fixed_port=False)


def test_a_program_on_any_port_keeps_its_drain_by_its_name() -> None:
    with run_program("w1") as program:
        assert run_command(program, "drain disk").unsaved == ""
        with run_program("w1") as namesake:
            assert namesake.members()[0].drained is None
    with run_program("w2") as other:
        assert other.members()[0].drained is None
    with run_program("w1") as program:
        assert program.members()[0].drained == "disk"
        run_command(program, "undrain")
    assert list_files() == []


@pytest.mark.parametrize("is_replaced", [True, False])
@pytest.mark.parametrize("has_dir", [False, True])
def test_a_drain_ends_with_a_program_that_a_namesake_has_replaced(tmp_path, has_dir, is_replaced) -> None:
    data_dir = str(tmp_path) if has_dir else ""
    with ExitStack() as later, run_program("w", data_dir=data_dir) as old:
        run_command(old, "drain")
        new = later.enter_context(run_program("w", str(old.address)))
        if not is_replaced:  # both are drained, as before a reboot
            run_command(new, "drain")
        wait_until(lambda: [each.drained for each in old.members()[1:]] == [None if is_replaced else ""])
    with run_program("w", data_dir=data_dir) as again:
        assert again.members()[0].drained == (None if is_replaced else "")


def test_a_program_with_a_fixed_port_keeps_its_drain_beside_a_namesake(node):
    with ExitStack() as later, running(node) as drained:
        drained.program = ProgramState.RUNNING
        run_command(drained, "drain")
        later.enter_context(run_program(node.name, str(drained.address)))
        wait_until(lambda: len(drained.members()) == 2)
    with running(node) as again:
        assert again.members()[0].drained == ""


def test_undrain_removes_the_drain_of_a_namesake_only_once_that_has_ended() -> None:
    with ExitStack() as later:
        with run_program("w") as old:
            run_command(old, "drain")
            new = later.enter_context(run_program("w"))
            run_command(new, "undrain")
        assert len(list_files()) == 1
        run_command(new, "undrain")
        assert list_files() == []


@pytest.mark.parametrize("name", ["w", ""])
def test_a_program_on_any_port_needs_a_name_of_its_own(name: str) -> None:
    with run_program(name) as first, run_program(name, str(first.address)) as second:
        wait_until(lambda: len(second.members()) == 2)
        assert "give it a `name`" in run_command(second, "drain").unsaved
    assert list_files() == []


def test_a_data_directory_takes_the_drain_over_and_keeps_it_alone(node: NodeSettings, tmp_path: Path) -> None:
    restart(node, "drain disk")
    with_dir = replace(node, data_dir=str(tmp_path / "first"))
    assert restart(with_dir) == restart(with_dir, "drain disk") == "disk"
    assert list_files() == []
    assert restart(replace(node, data_dir=str(tmp_path / "second"))) is None
    assert restart(with_dir, "undrain") == "disk"
    assert restart(with_dir) is None


@pytest.mark.parametrize(
    ("in_snapshot", "fields", "expected"),
    [
        ("drain disk", {"reason": "disk", "is_copy": True}, "disk"),
        ("undrain", {"reason": "disk", "is_copy": True}, None),
        ("undrain", {"reason": "disk", "is_copy": False}, "disk"),  # the snapshot could not be saved
        ("drain disk", {"reason": None, "is_copy": False}, None),  # undrained without the directory
    ],
)
def test_a_file_that_0_17_0_wrote_beside_a_snapshot_is_read_once(
    node, tmp_path, in_snapshot, fields, expected
):
    with_dir = replace(node, data_dir=str(tmp_path / "data"))
    restart(with_dir, in_snapshot)
    restart(node, "drain")
    (path,) = list_files()
    directory = read_origin(with_dir).directory
    path.write_text(json.dumps({"since": 1, "data_dir": directory, "listen": node.listen, **fields}))
    assert restart(replace(node, data_dir=str(tmp_path / "other"))) is None
    assert restart(with_dir) == expected
    assert list_files() == []
    assert restart(with_dir) == expected


def test_a_damaged_file_is_still_a_drain(node: NodeSettings) -> None:
    restart(node, "drain disk")
    list_files()[0].write_bytes(b'{"since": "\xff')
    assert restart(node, "undrain") == ""
    assert restart(node) is None


def test_drain_warns_only_if_nothing_can_store_it(
    node: NodeSettings, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "file").touch()
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "file"))
    with running(node) as daemon:
        assert "set node.data_dir" in run_command(daemon, "drain").unsaved
        assert daemon.members()[0].drained == ""
        assert run_command(daemon, "undrain").unsaved == ""
    node = replace(node, data_dir=str(tmp_path / "data"))
    restart(node, "drain disk")
    assert restart(node, "undrain") == "disk"

"""A drain survives the restart of its own node, with or without a data directory, and of no other."""

from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from pathlib import Path

import pytest
from msgspec.structs import replace

from gossip.core.settings import NodeSettings, Settings
from gossip.server.commands.registry import run_command
from gossip.server.daemon import Daemon
from gossip.server.drain_file import DrainFile
from gossip.server.log.daemon_events import DrainResumed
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
    other_ip = node.listen.replace(HOST, "127.0.0.2")
    for change in (
        {"name": "web-2"},
        {"name": ""},
        {"cluster": "staging", "listen": other_ip},
        {"listen": other_port},
    ):
        assert restart(replace(node, **change), "undrain") is None
    with running(node, has_fixed_port=False) as program:
        assert program.members()[0].drained is None
    assert restart(node) == ""


@pytest.mark.parametrize(("before", "after"), [("", "prod"), ("prod", ""), ("prod", "live")])
def test_a_drain_outlasts_a_change_of_the_cluster_name(node: NodeSettings, before: str, after: str) -> None:
    restart(replace(node, cluster=before), "drain disk")
    assert restart(replace(node, cluster=after), "undrain") == "disk"
    assert list_files() == []


def run_program(name: str, *seeds: str) -> AbstractContextManager[Daemon]:
    node = NodeSettings(listen=f"{HOST}:{free_ports(1)[0]}", name=name, join=seeds, shutdown_s=60.0)
    return running(node, has_fixed_port=False)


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


def test_a_drain_ends_with_a_program_that_a_namesake_has_replaced() -> None:
    with ExitStack() as later, run_program("w") as old:
        run_command(old, "drain")
        later.enter_context(run_program("w", str(old.address)))
        wait_until(lambda: len(old.members()) == 2)
    assert list_files() == []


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


@pytest.mark.parametrize("has_dir_at_undrain", [False, True])
@pytest.mark.parametrize("has_dir_between", [False, True])
@pytest.mark.parametrize("has_dir_at_drain", [False, True])
def test_a_data_directory_may_come_and_go(
    node: NodeSettings,
    tmp_path: Path,
    has_dir_at_drain: bool,
    has_dir_between: bool,
    has_dir_at_undrain: bool,
) -> None:
    nodes = {False: node, True: replace(node, data_dir=str(tmp_path))}
    restart(nodes[True])
    restart(nodes[has_dir_at_drain], "drain disk")
    assert restart(nodes[has_dir_between]) == "disk"
    assert restart(nodes[has_dir_at_undrain], "undrain") == "disk"
    assert [restart(nodes[has_dir]) for has_dir in (False, True, True, False)] == [None] * 4
    assert list_files() == []


def test_an_undrain_that_only_the_snapshot_knows_of_counts(node: NodeSettings, tmp_path: Path) -> None:
    node = replace(node, data_dir=str(tmp_path))
    restart(node, "drain")
    (path,) = list_files()
    outdated = path.read_bytes()
    restart(node, "undrain")
    path.write_bytes(outdated)  # as after a rollback to a release without the file
    assert restart(node) is None
    assert list_files() == []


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

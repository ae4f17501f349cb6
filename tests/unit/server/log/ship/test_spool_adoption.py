"""When a node's address changes, its unsent events move to the new spool, even if that is not empty."""

from pathlib import Path

from gossip.common.config.sinks import parse_sink
from gossip.core.wire.address import Address
from gossip.server.log.ship.spool import (
    REFUSED_SUFFIX,
    SinkOffset,
    Spool,
    SpoolPosition,
    adopt_former_spools,
    offset_path,
    save_offset,
)
from tests.support.log.spool import MIB, never, numbered_lines, read_all

OWN, FORMER, EARLIER, OTHER_PORT = (
    Address(*each) for each in (("10.0.0.3", 5001), ("10.0.0.2", 5001), ("fd00::1", 5001), ("10.0.0.2", 5002))
)
SINKS = [parse_sink(f"tcp://{host}:1") for host in ("one", "two")]


def folder_of(home: Path, node: Address) -> Path:
    return home / f"{node.file_name}.spool"


def fill(home: Path, node: Address, start: int, stop: int) -> Spool:
    """Write lines into the spool of a node, which stays open."""
    spool = Spool(folder_of(home, node), MIB)
    spool.put(numbered_lines(start, stop), never)
    return spool


def close(spool: Spool) -> None:
    spool.close()
    spool.release()


def taken(home: Path) -> list[int]:
    adopt_former_spools(folder_of(home, OWN), OWN, MIB, SINKS)
    spool = Spool(folder_of(home, OWN), MIB)
    found = read_all(spool)
    close(spool)
    return found


def test_spools_of_former_addresses_are_adopted_but_not_those_of_other_nodes(tmp_path: Path) -> None:
    stopped = Address("10.0.0.3", 5003)
    for node, start in ((stopped, 0), (FORMER, 100), (EARLIER, 200), (OTHER_PORT, 300)):
        close(fill(tmp_path, node, start, start + 100))
    folder_of(tmp_path, stopped).with_suffix(".json").touch()
    assert sorted(taken(tmp_path)) == [*range(100, 400)]
    assert {*tmp_path.glob("*.spool")} == {folder_of(tmp_path, node) for node in (OWN, stopped)}
    assert sorted(taken(tmp_path)) == [*range(100, 400)]


def test_only_unsent_events_are_appended_to_an_existing_spool(tmp_path: Path) -> None:
    former = fill(tmp_path, FORMER, 0, 100)
    for sink, line in zip(SINKS, (40, 70), strict=True):
        save_offset(
            offset_path(former.directory, sink), SinkOffset(sink.name, *SpoolPosition(63 * line, line))
        )
    close(former)
    close(fill(tmp_path, OWN, 100, 110))
    assert taken(tmp_path) == [*range(100, 110), *range(40, 100)]


def test_a_sink_without_an_offset_needs_all_events(tmp_path: Path) -> None:
    former = fill(tmp_path, FORMER, 0, 100)
    save_offset(
        offset_path(former.directory, SINKS[0]), SinkOffset(SINKS[0].name, *SpoolPosition(63 * 100, 100))
    )
    close(former)
    close(fill(tmp_path, OWN, 100, 110))
    assert taken(tmp_path) == [*range(100, 110), *range(100)]


def test_refused_events_move_with_the_node(tmp_path: Path) -> None:
    for node, line in ((FORMER, b"1\n"), (OWN, b"0\n")):
        close(fill(tmp_path, node, 0, 1))
        (folder_of(tmp_path, node) / f"sink{REFUSED_SUFFIX}").write_bytes(line)
    taken(tmp_path)
    assert (folder_of(tmp_path, OWN) / f"sink{REFUSED_SUFFIX}").read_bytes() == b"0\n1\n"


def test_the_spool_of_a_node_that_runs_is_left_alone(tmp_path: Path) -> None:
    running = fill(tmp_path, FORMER, 0, 10)
    assert taken(tmp_path) == []
    assert read_all(running) == [*range(10)]
    close(running)


def test_the_spool_of_a_stopped_node_that_still_has_its_snapshot_is_not_adopted(tmp_path: Path) -> None:
    close(fill(tmp_path, FORMER, 0, 100))
    (tmp_path / f"{FORMER.file_name}.json").touch()
    assert taken(tmp_path) == []

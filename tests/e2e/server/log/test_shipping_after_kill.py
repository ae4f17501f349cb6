"""After `kill -9`, the next start ships the spooled events, and no line is partial."""

import json
import os
from contextlib import suppress
from pathlib import Path

import pytest

from tests.support.log.failing_collector import FailingCollector, running_collector
from tests.support.polling import wait_until
from tests.support.processes import HeadlessNode, Process, free_ports, settings, starting


def spooled(folder: Path) -> list[str]:
    """Return the whole lines of a spool."""
    data = b"".join(path.read_bytes() for path in sorted(folder.glob("events-*")))
    return data[: data.rfind(b"\n") + 1].decode("ascii").splitlines()


def has_all(collector: FailingCollector, lines: list[str]) -> bool:
    return set(lines) <= {json.dumps(event, separators=(",", ":")) for event in collector.accepted}


@pytest.mark.root
def test_events_delivered_from_a_full_disk_are_not_reported_lost_after_a_kill(
    disk: Path, tmp_path: Path
) -> None:
    (port,) = free_ports(1)
    with running_collector() as collector, starting(tmp_path) as start:
        options = settings(
            gossip__interval_s=0.02,
            log__level="debug",
            log__sinks=collector.url,
            log__batch_wait_s=0.01,
            log__spool_dir=disk / "spool",
            node__join=f"127.0.0.1:{port + 1}",
        )
        node = start(HeadlessNode, port, *options)
        wait_until(lambda: len(collector.accepted) > 20, "events")
        taken = len(collector.accepted)
        # The spool deletes a delivered segment to write the next one. If the filler took that block in
        # between, no event could be spooled again. So the segment and the offset file keep one block each.
        space = os.statvfs(disk)
        fill_bytes = (space.f_blocks - 2) * space.f_frsize
        with (disk / "fill").open("wb", buffering=0) as file:

            def has_more_of_a_full_disk() -> bool:
                with suppress(OSError):
                    while file.tell() < fill_bytes:
                        file.write(bytes(space.f_frsize))
                return len(collector.accepted) > taken + 30

            wait_until(has_more_of_a_full_disk, "events from a full disk")
            node.kill()
        (disk / "fill").unlink()
        node = start(HeadlessNode, port, *options)
        wait_until(
            lambda: any(event["id"].endswith("/9") for event in collector.accepted[taken:]), "new events"
        )
        assert node.stop() == 0
    assert [event for event in collector.accepted if event["event"] == "spool_dropped"] == []


def test_a_killed_node_ships_the_rest_after_its_next_start(tmp_path: Path) -> None:
    (port,) = free_ports(1)
    with running_collector("half", "500", "reset") as collector, starting(tmp_path) as start:
        options = settings(
            gossip__interval_s=0.02,
            log__level="debug",
            log__sinks=collector.url,
            log__batch_wait_s=0.05,
            log__batch_max_events=20,
            log__retry_max_s=0.1,
            log__retry_base_s=0.1,
            node__join=f"127.0.0.1:{port + 1}",
            node__data_dir=tmp_path / "data",
        )
        folder = tmp_path / "data" / f"127.0.0.1_{port}.spool"
        node = start(HeadlessNode, port, *options)
        wait_until(lambda: len(collector.accepted) > 20, "events")
        other = start(Process, *settings(log__sinks=collector.url, log__spool_dir=folder))
        assert other.wait_exit() == 1 and "another process ships from it" in other.stderr
        collector.faults = ["500", "closed"] * 500
        shipped = len(spooled(folder))
        wait_until(lambda: len(spooled(folder)) > shipped + 10, "a backlog")
        node.kill()
        assert not has_all(collector, spooled(folder))
        collector.faults = []
        kept = spooled(folder)
        node = start(HeadlessNode, port, *options)
        wait_until(lambda: has_all(collector, kept), "all that the spool had")
        assert node.stop() == 0
        wait_until(lambda: has_all(collector, spooled(folder)), "the end, too")
        assert collector.accepted[-1]["event"] == "node_stopped"
    assert not node.stdout  # with sinks, "" disables log.file

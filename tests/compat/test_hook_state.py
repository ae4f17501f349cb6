"""The runs of hooks that a release left queued take place after an upgrade.

`released/hooks-0.12.0.json` is the snapshot that `stop_with_queued_runs` got from 0.12.0. Never replace it
with one that later code wrote.
"""

import json
import shutil
from contextlib import closing

import msgspec

from gossip.core.states import Cause
from gossip.core.wire.address import Address
from gossip.features.hooks.state import SavedReports, index_by_key
from gossip.server.snapshot_store import SnapshotStore
from tests.compat.released_version import FOLDER, PREVIOUS
from tests.support.core import changes
from tests.support.hooked_node import HookedNode
from tests.support.polling import wait_until
from tests.support.processes import HOST, LONG_TIMEOUTS, Node, free_ports, settings

HOOK = "query,member-join,member-failed,member-update,member-drained,member-healthy=sh hook"
RECORD_RUN = '[ "$GOSSIPD_EVENT" = query ] || echo "$GOSSIPD_EVENT $(cut -f1)" >>runs\n'
OBSERVER = ("--name", "lb-1", *settings(node__data_dir="data", hooks__run=json.dumps([HOOK])))
PEERS = ("dead", "tagged", "drained", "steady")
QUEUED = ["member-drained drained", "member-failed dead", "member-update tagged"]
DRAINED = {"drained": "", "unhealthy_reason": "drained"}
SAVED_PORTS = range(7001, 7006)  # of the observer and its peers, in the committed snapshot


def read_runs(home):
    return sorted((home / "runs").read_text().splitlines())


def stop_with_queued_runs(spawn, home, released, ports):
    """Stop a node of a release while the runs in `QUEUED` wait behind a slow one. Its peers keep running."""
    (home / "hook").touch()
    observer = spawn(released, ports[0], *OBSERVER, *settings(hooks__timeout_s=600), *LONG_TIMEOUTS)
    observer.wait_event("control_opened")
    dead, tagged, drained, _ = (
        spawn(released, port, "--name", name, "--join", observer.address)
        for name, port in zip(PEERS, ports[1:], strict=True)
    )
    observer.wait_event("hook_finished", len(PEERS), on="member-join")
    (home / "hook").write_text("touch started; sleep 600")
    observer.ask("drain")
    wait_until((home / "started").exists, "the slow run")
    tagged.ask("tags rack=r7")
    drained.ask("drain")
    dead.kill()
    observer.wait_event("member_described", member=tagged.address, tags={"rack": "r7"})
    observer.wait_event("member_ill", member=drained.address)
    observer.wait_event("member_blacklisted", member=dead.address)
    assert observer.stop() == 0


def test_an_upgraded_node_makes_up_for_the_queued_runs(spawn, tmp_path):
    ports = free_ports(1 + len(PEERS))
    stop_with_queued_runs(spawn, tmp_path, PREVIOUS, ports)
    (tmp_path / "hook").write_text(RECORD_RUN)
    observer = spawn(Node, ports[0], *OBSERVER, *LONG_TIMEOUTS)
    observer.wait_event("hook_finished", len(QUEUED))
    observer.ask("ask end --timeout 60")  # marks the end of the queue
    observer.wait_event("hook_finished", on="query:end")
    assert read_runs(tmp_path) == QUEUED


def test_the_snapshot_of_0_12_0_causes_its_queued_runs(tmp_path, monkeypatch):
    own, dead, tagged, drained, steady = (Address(HOST, port) for port in SAVED_PORTS)
    store = SnapshotStore(str(tmp_path), own)
    shutil.copy(FOLDER / "hooks-0.12.0.json", store.path)
    snapshot = store.load()
    store.close()

    monkeypatch.chdir(tmp_path)
    (tmp_path / "hook").write_text(RECORD_RUN)
    node = HookedNode(tmp_path)
    node.address = own
    node.members = {
        own: changes.view_of(own, name="lb-1", **DRAINED),
        tagged: changes.view_of(tagged, name="tagged", tags={"rack": "r7"}),
        drained: changes.view_of(drained, name="drained", **DRAINED),
        steady: changes.view_of(steady, name="steady"),
    }
    node.tombstones[dead] = changes.departed(dead, "refused").after
    node.saves.append(msgspec.json.encode(snapshot.hook_state))
    with closing(node.run(HOOK)) as hooks:
        for peer in (tagged, drained, steady):
            node.publish(peer, Cause.ANSWERED)
        node.wait(len(QUEUED))
        hooks.answer_query(own, "end", "")
    assert read_runs(tmp_path) == QUEUED


def test_the_fields_that_the_snapshot_omits_keep_their_names():
    reported = {"description": ["db-1", 7, {}], "health": ["unhealthy", ["pg"], ["shop"]], "restarts": 2}
    host = {"address": [HOST, 7002], "name": "db-1", "by_hook": {"key": reported}}
    saved = {"own": host | {"is_reaped": True, "is_missing": True}, "hosts": {}, "is_partitioned": True}
    decoded = msgspec.convert(saved, SavedReports)
    assert json.loads(msgspec.json.encode(decoded)) == saved
    health = decoded.own.by_hook["key"].health
    assert (health.checks, health.affects) == (("pg",), ("shop",))


def test_repeated_and_non_ascii_hooks_keep_the_keys_of_0_12_0():
    assert [*index_by_key(["echo é", "echo é"])] == ["aacf1630", "c543683a"]

"""Hooks, user events and queries between real processes."""

import json
import re
import signal
import time
from pathlib import Path

import pytest

from gossip.core.wire.address import Address
from gossip.core.wire.signing import encode_base64, sign_line
from gossip.server.net.queries import QueryError, send_query
from gossip.server.net.signatures import Ed25519
from tests.support.doc_samples import sample
from tests.support.processes import ALL_PULLS, HeadlessNode, Node, Spawn, free_ports, settings

HOOKS = [
    "user:deploy=cat",
    "query:who=printenv SERF_SELF_NAME",
    "member-join,member-leave,member-failed=printenv GOSSIPD_MEMBER_NAME",
]


def forged_query(sender: str, to: str) -> bytes:
    """Return a query that claims to come from `sender` but is signed with an unknown key."""
    signatures = Ed25519()
    secret = signatures.new_secret()
    key = encode_base64(signatures.public_key(secret))
    line = f"#question {sender} {int(1000 * time.time())} who {to} - {key}"
    return sign_line(line.encode("ascii"), "", secret, signatures)


def test_events_reach_all_nodes_and_all_answer_queries(spawn: Spawn, tmp_path: Path) -> None:
    ports = free_ports(3)

    def start(number: int) -> Node:
        join = f"127.0.0.1:{ports[0]}"
        own = settings(node__name=f"web-{number}", node__data_dir=tmp_path / str(number))
        obeys = settings(hooks__run=json.dumps(HOOKS), hooks__accept_from="127.0.0.1")
        node: Node = spawn(Node, ports[number], "--join", join, *own, *obeys, *ALL_PULLS)
        return node

    nodes = [start(number) for number in range(3)]
    for node in nodes:
        node.wait_event("hook_finished", 2, on="member-join")

    for sender in (nodes[1].address, f"127.0.0.1:{free_ports(1)[0]}"):
        with pytest.raises(QueryError, match="it refused the query"):
            send_query(Address.parse(nodes[0].address), forged_query(sender, nodes[0].address), 20.0, None)

    assert nodes[0].ask("event deploy v 42") == ["sent deploy to all members"]
    for node in nodes:
        node.wait_event("hook_finished", on="user:deploy", member=nodes[0].address, output="…")
        assert "v 42" not in node.log()
    assert sorted(nodes[1].ask("ask who")) == ["web-0: web-0", "web-1: web-1", "web-2: web-2"]
    assert len(nodes[0].wait_event("hook_finished", on="query:who")) == 1, "a forged question ran a hook"

    nodes[2].kill()
    for node in nodes[:2]:
        node.wait_event("hook_finished", on="member-failed", output="web-2")
    assert nodes[1].stop() == 0
    nodes[0].wait_event("hook_finished", on="member-leave", output="web-1")
    again = start(1)
    nodes[0].wait_event("hook_finished", 3, on="member-join")
    again.wait_event("pull_finished", peer=nodes[0].address)
    assert not again.events("hook_finished", on="member-join"), "it knows the others from before"


# State that a node may inherit, and an encoding that cannot represent every name.
SHELL = 'exec 9>lock; ulimit -Sn 900; trap "" INT; exec "$@"'
ASCII = ["env", "LC_ALL=C", "PYTHONUTF8=0", "PYTHONCOERCECLOCALE=0"]
LOOK = "ulimit -n; ls /proc/$$/fd; grep SigIgn /proc/$$/status; echo $GOSSIPD_MEMBER_NAME"


@pytest.mark.portable
def test_a_program_gets_what_a_shell_would_give_it_in_any_locale(spawn: Spawn) -> None:
    first, second = free_ports(2)
    hook = settings(hooks__run=json.dumps([f"member-join=sh -c '{LOOK}'"]))
    node = spawn(HeadlessNode, first, *hook, prefix=[*ASCII, "sh", "-c", SHELL, "sh"])
    node.wait_event("control_opened")
    spawn(HeadlessNode, second, "--join", node.address, "--name", "東京")
    (ran,) = node.wait_event("hook_finished")
    *limit_and_descriptors, _, ignored, name = re.split(r"\\[nt]", ran["output"])
    assert (limit_and_descriptors, name) == (["900", "0", "1", "2"], r"\u6771\u4eac")
    assert int(ignored, 16) & 1 << signal.SIGINT - 1 == 0


def test_the_manuals_hook_acts_only_for_one_role(spawn: Spawn, tmp_path: Path) -> None:
    script = tmp_path / "hook"
    script.write_text(sample("sh", "HOOKS.md"))
    own_port, *ports = free_ports(3)
    node = spawn(HeadlessNode, own_port, *settings(hooks__run=f"member-join=sh {script}"))
    node.wait_event("control_opened")
    for port, role in zip(ports, ("web", "db"), strict=True):
        spawn(HeadlessNode, port, "--join", node.address, "--name", f"{role}-1", "--tag", f"role={role}")
    runs = node.wait_event("hook_finished", 2)
    assert {run["output"] for run in runs if run.get("output")} == {"member-join: db-1"}

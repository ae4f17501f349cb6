"""An answer that exceeds the limit is marked, from the hook to the shell and the library."""

import json

from gossip import Cluster
from gossip.core.user_messages import MAX_ANSWER_BYTES
from tests.support.processes import LONG_TIMEOUTS, Node, Spawn, free_ports, settings

HOOKS = [f"query:fits=printf %{MAX_ANSWER_BYTES}s x", f"query:long=printf %{MAX_ANSWER_BYTES + 1}s x"]


def test_only_a_truncated_answer_is_marked(spawn: Spawn) -> None:
    options = [*settings(hooks__run=json.dumps(HOOKS), hooks__accept_from="127.0.0.1"), *LONG_TIMEOUTS]
    first, second = free_ports(2)
    node = spawn(Node, first, *options)
    spawn(Node, second, "--join", node.address, *options)
    node.wait_event("member_added")
    with Cluster.attach(node.address) as cluster:
        for name, is_truncated in (("fits", False), ("long", True)):
            answers = [(len(each.text), each.is_truncated) for each in cluster.ask(name, timeout_s=60)]
            assert answers == [(MAX_ANSWER_BYTES, is_truncated)] * 2
            assert "".join(node.ask(f"ask {name} --timeout 60")).count("(truncated: ") == 2 * is_truncated

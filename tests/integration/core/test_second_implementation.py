"""docs/internals/PROTOCOL.md is enough to take part: a node written from it alone lives among real ones."""

import time
from contextlib import closing
from pathlib import Path

from gossip.core.settings import StreamSettings
from tests.support.core.second_implementation import SecondNode
from tests.support.polling import wait_until
from tests.support.processes import HOST, LONG_TIMEOUTS, Node, free_ports, settings, starting


def test_a_second_implementation_joins_keeps_a_stream_and_has_its_record_accepted(tmp_path: Path) -> None:
    *ports, port = free_ports(4)
    own, seed = f"{HOST}:{port}", f"{HOST}:{ports[0]}"
    with starting(tmp_path) as start, closing(SecondNode(own, "prod")) as second:
        nodes = [
            start(Node, each, *settings(node__cluster="prod"), *LONG_TIMEOUTS, "--join", seed)
            for each in ports
        ]
        for node in nodes:
            node.wait_event("member_added", count=2)

        for address in second.meet(seed):
            second.meet(address)
        second.open_stream(seed)
        assert second.records.keys() == {own, *(node.address for node in nodes)}
        for node in nodes:
            node.wait_event("member_added", member=own, state=0)

        second.announce(7)
        for node in nodes:
            node.wait_event("state_changed", member=own, state=7)

        dialled = next(stream for stream, peer in second.streams.items() if peer == seed)
        opened = time.monotonic()
        wait_until(lambda: time.monotonic() > opened + 2 * StreamSettings().silent_s, "time")
        nodes[2].type(b"state 5\n")
        wait_until(lambda: " 5 here " in second.records[nodes[2].address], lambda: str(second.records))
        assert dialled in second.streams
        for node in nodes:
            assert not node.events("member_suspected", member=own)
            wait_until(lambda node=node: second.pull(node.address)[:2] == ["#cluster prod", "#same"], "#same")

        second.announce(7, leaving=True)
        for node in nodes:
            node.wait_event("member_blacklisted", member=own, reason="left")

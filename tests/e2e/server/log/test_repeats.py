"""A real node that is flooded with one fault logs a few lines, and one line that counts the rest."""

import socket
from pathlib import Path

from gossip.server.net.stream import REFUSAL_PREFIX
from tests.support.processes import HOST, HeadlessNode, free_ports, settings, starting

CALLS = 40


def ask_for_a_stream(hello: bytes, port: int) -> None:
    """Send an invalid hello until the node reads it. If it arrives late, the node replies with its table."""
    for _ in range(100):
        with socket.socket() as sock:
            sock.settimeout(60)
            # As nodes do: the connection is accepted only once the first line has arrived.
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_DEFER_ACCEPT, 1)
            sock.connect((HOST, port))
            sock.sendall(hello + b"\n")
            try:
                if sock.recv(65_536).startswith(REFUSAL_PREFIX):
                    return
            except ConnectionResetError:
                pass  # the table went unread
    raise AssertionError("the node heard none of a hundred first lines")


def test_a_flood_of_refused_clients_is_logged_in_a_few_lines_and_fully_counted(tmp_path: Path) -> None:
    with starting(tmp_path) as start:
        node = start(HeadlessNode, free_ports(1)[0], *settings(log__repeat_window_s=3600))
        node.wait_event("listener_started")
        for _ in range(CALLS):
            ask_for_a_stream(b"#stream nonsense", node.port)
        unsigned = f"#stream {HOST}:9 {node.address} 1 {'0' * 64} {'0' * 128}"
        ask_for_a_stream(unsigned.encode(), node.port)
        node.wait_event("caller_refused", reason="bad_signature")  # so the earlier ones were handled too
        assert node.stop() == 0
        refused = node.events("caller_refused", reason="bad_hello")
        assert [event.get("repeated", 1) for event in refused] == [1, 1, 1, 1, 1, CALLS - 5]
        events = node.events()
    assert events[-1]["event"] == "node_stopped", "what was held back is told of before the end"
    assert [int(event["id"].rpartition("/")[2]) for event in events] == list(range(1, len(events) + 1))
    assert {event["id"].rpartition("/")[0] for event in events} == {events[0]["id"].rpartition("/")[0]}
    assert events[0]["id"].startswith(f"{node.address}/")

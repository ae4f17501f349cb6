"""The listener under overload: too few descriptors or client slots, and many slow readers of a long table."""

import errno
import os
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import pytest

from gossip.core.settings import ListenerSettings
from gossip.core.wire.address import Address
from gossip.server.net.listener import Listener
from gossip.server.net.server import open_listening_socket
from tests.support.daemons import running_listener
from tests.support.peers import ON_LOOPBACK, connect_client, in_thread, read_to_end
from tests.support.polling import wait_until
from tests.support.processes import HeadlessNode, answers, free_ports, starting
from tests.unit.server.net.test_listener import HUGE, LARGE, SLOW, TABLE, is_answered

pytestmark = ON_LOOPBACK


class Exhausted:
    """A listening socket whose first few accepts fail for lack of descriptors."""

    def __init__(self, sock: Any, times: int) -> None:
        self._sock = sock
        self.times = times

    def __getattr__(self, name: str) -> Any:
        return getattr(self._sock, name)

    def _accept(self) -> Any:
        if self.times:
            self.times -= 1
            raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))
        return self._sock._accept()


def test_descriptor_exhaustion_is_reported_and_the_client_is_served_later() -> None:
    reported: list[OSError] = []
    sock = open_listening_socket("127.0.0.1", 0, 16)
    with Listener(sock, SLOW, lambda *_: LARGE, pytest.fail, reported.append) as listener:
        listener.start()
        address = Address("127.0.0.1", listener.server_port)
        with connect_client(address):
            wait_until(lambda: listener.client_counts[0] == 1, "the caller held longest")
            scarce = listener.socket = Exhausted(listener.socket, times=3)
            assert is_answered(address, LARGE)
            assert scarce.times == 0
        assert [error.errno for error in reported] == [errno.EMFILE] * 3
        listener.close_clients()


def test_long_table_is_sent_whole_among_many_clients() -> None:
    settings = ListenerSettings(answer_timeout_s=30, send_buffer_bytes=8192)
    with running_listener(lambda *_: LARGE, settings) as address:
        crowd = [connect_client(address, receive_buffer=4096) for _ in range(400)]
        assert is_answered(address, LARGE)
        late = crowd[-1]
        assert in_thread(read_to_end, late) == LARGE
        for sock in crowd:
            sock.close()
        assert is_answered(address, LARGE)


def test_lingering_clients_are_evicted_before_one_that_still_reads() -> None:
    answers = [LARGE] * 40 + [HUGE]
    few = ListenerSettings(max_callers=10, answer_timeout_s=30)
    with running_listener(lambda *_: answers.pop(), few) as address, ExitStack() as stack:
        reading = stack.enter_context(connect_client(address, b"#hello\n", receive_buffer=4096))
        wait_until(lambda: len(answers) == 40, "the first reply")
        through = [stack.enter_context(connect_client(address)) for _ in range(40)]
        wait_until(lambda: not answers, "all callers")
        assert [in_thread(read_to_end, sock) for sock in (reading, *through)] == [HUGE] + [LARGE] * 40


def test_evicted_client_is_not_reset() -> None:
    with running_listener(lambda *_: TABLE, ListenerSettings(max_callers=2)) as address, ExitStack() as stack:
        clients = [stack.enter_context(connect_client(address, b"GET / HTTP/1.1\r\n\r\n")) for _ in range(40)]
        assert is_answered(address, TABLE)
        assert [in_thread(read_to_end, sock) for sock in clients[:38]] == [TABLE] * 38


def test_finished_client_occupies_only_its_own_slot() -> None:
    few = ListenerSettings(max_callers=2, answer_timeout_s=30)
    with running_listener(lambda *_: HUGE, few) as address, ExitStack() as stack:
        one, other = (stack.enter_context(connect_client(address, receive_buffer=4096)) for _ in range(2))
        assert in_thread(read_to_end, other) == HUGE
        assert in_thread(read_to_end, one) == HUGE


def test_node_with_few_descriptors_evicts_the_oldest_clients(tmp_path: Path) -> None:
    (port,) = free_ports(1)
    few = ("sh", "-c", 'ulimit -n 200; exec "$@"', "sh")
    with starting(tmp_path) as start, ExitStack() as stack:
        node = start(HeadlessNode, port, prefix=few)
        wait_until(lambda: answers(port), node.log)
        held = [stack.enter_context(closing(connect_client(Address("127.0.0.1", port)))) for _ in range(300)]
        wait_until(lambda: answers(port), node.log)
        assert all(read_to_end(sock).startswith(b"127.0.0.1:") for sock in held)
        assert node.stop() == 0
        assert not node.events("greenlet_crashed") + node.events("hub_error")

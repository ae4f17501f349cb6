"""The limits of the control socket: programs are refused with a reason, and the operator still gets in."""

from contextlib import ExitStack, closing

import pytest

from gossip.common.control.client import ClientRefusedError, require_subscription
from gossip.common.control.sockets import connect
from gossip.features.shell.remote import GeventControlClient
from gossip.server.control import admission
from gossip.server.control.admission import RESERVED_SLOTS, RESERVED_SUBSCRIBERS_MAX
from tests.support.control_socket import DEADLINE_S, to_gevent_socket
from tests.support.polling import wait_until

FOLLOW = b'{"do":"follow","id":1,"json":true}\n'


@pytest.fixture
def operator(serve):
    """Yield a function that connects as gossipd's own commands do."""
    with ExitStack() as opened:
        yield lambda served: opened.enter_context(
            closing(GeventControlClient(to_gevent_socket(connect(served.path)), DEADLINE_S))
        )


def test_the_default_serves_hundreds_of_subscribers(serve):
    served = serve()
    assert all(served.connect_raw().request(FOLLOW)["ok"] for _ in range(200))


def test_the_operator_has_a_bounded_reserve(serve, operator):
    served = serve(max_clients=1)
    assert served.connect_raw().request(FOLLOW)["ok"]
    commands = [operator(served) for _ in range(RESERVED_SLOTS)]
    assert all(each.request(do="run", line="status")["ok"] for each in commands)
    with pytest.raises(ClientRefusedError, match=r"control\.max_clients is 1"):
        operator(served)
    commands[0].close()
    wait_until(lambda: len(served.server._clients) == RESERVED_SLOTS)
    assert served.connect_raw().hello["is"] == "problem"
    assert operator(served).request(do="run", line="status")["ok"]


def test_subscribers_cannot_fill_the_reserve(serve, operator):
    served = serve(max_clients=1)
    served.connect_raw()
    for _ in range(RESERVED_SUBSCRIBERS_MAX):
        shell = operator(served)
        require_subscription(shell.request(do="follow"))
        require_subscription(shell.request(do="trace", address="127.0.0.1:5002"))
    refused = operator(served)
    with pytest.raises(ClientRefusedError, match=r"refused the subscription: .*control\.max_clients is 1"):
        require_subscription(refused.request(do="follow"))
    assert refused.read(DEADLINE_S) is None
    assert operator(served).request(do="run", line="status")["ok"]


def test_a_low_limit_on_open_files_is_named(serve, operator, monkeypatch):
    monkeypatch.setattr(admission, "open_files_limit", lambda: 64)
    served = serve()
    assert all(served.connect_raw().request(FOLLOW)["ok"] for _ in range(16))
    assert "limit of 64 open files allows 16" in served.connect_raw().hello["problem"]
    assert operator(served).request(do="run", line="status")["ok"]


def test_waiting_programs_hold_few_descriptors(serve, operator, monkeypatch):
    monkeypatch.setattr(admission, "_FIRST_DATA_WAIT_S", 600.0)
    monkeypatch.setattr(admission, "_WAITING_MAX", 1)
    served = serve(max_clients=1)
    served.connect_raw()
    with closing(to_gevent_socket(connect(served.path))) as program:
        program.settimeout(DEADLINE_S)
        assert operator(served).request(do="run", line="status")["ok"]
        assert b"too many clients" in program.recv(1000)

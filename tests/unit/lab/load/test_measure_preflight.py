"""The preflight finds why a node does not answer a silent client, however short the test."""

from random import Random

import pytest
from gevent.event import Event

from gossip.core.wire.reply import RequestFailure
from gossip.lab.load import measure
from gossip.lab.load.clients import LoadContext
from gossip.lab.load.options import parse_options
from gossip.lab.load.summary import Baseline
from gossip.lab.load.tally import RequestError
from gossip.lab.load.target import TargetError


@pytest.fixture
def run(monkeypatch):
    """Return a function that runs the preflight against a node with these responses to each request."""
    now = 0.0
    monkeypatch.setattr(measure, "monotonic", lambda: now)
    monkeypatch.setattr(measure, "_WAIT_S", 0.2)
    monkeypatch.setattr(measure, "speaks_http", lambda *_: False)

    def start(silent, ask):
        def exchange(_, request):
            nonlocal now
            response = ask if request else silent
            if response == "hang":
                Event().wait()
            if isinstance(response, str):
                raise RequestError(RequestFailure(response))
            now += response
            return b"127.0.0.1:5001,1795400821,8\n"

        monkeypatch.setattr(LoadContext, "exchange", exchange)
        options = parse_options(["127.0.0.1:5001", "--duration-s", "0.1"])
        return measure.run_preflight(options, LoadContext(options.target, 10.0, Random()), Event())

    return start


@pytest.mark.parametrize("silent", ["hang", "timeout", "tls_required"])
def test_a_missing_secret_is_named(run, silent):
    with pytest.raises(TargetError, match=r"\(tls_required\).*--secret FILE"):
        run(silent, "tls_required")


@pytest.mark.parametrize(
    ("silent", "ask", "expected"),
    [
        (0.001, None, Baseline(0.001)),  # no second request
        (0.25, 0.001, Baseline(0.25, waits_for_hello=True)),
        (0.25, 0.25, Baseline(0.25)),  # a distant node
        ("hang", 0.001, Baseline(None, waits_for_hello=True)),
        ("hang", "hang", Baseline()),
    ],
)
def test_a_wait_for_the_clients_first_bytes_is_observed(run, silent, ask, expected):
    assert run(silent, ask) == expected

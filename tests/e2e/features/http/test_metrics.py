"""A node's metrics count its responses, and stay apart from those of the program that starts it."""

from urllib.error import HTTPError
from urllib.request import urlopen

import pytest

from tests.support.metrics import parse_samples
from tests.support.processes import DEADLINE_S, HOST, Node, free_ports, settings


def test_each_response_is_counted_once(spawn):
    port, http = free_ports(2)
    spawn(Node, port, *settings(http__listen=f"{HOST}:{http}")).ask("status")
    for path in ("/missing", "/page/missing"):
        with pytest.raises(HTTPError) as refusal:
            urlopen(f"http://{HOST}:{http}{path}", timeout=DEADLINE_S)
        refusal.value.close()
    urlopen(f"http://{HOST}:{http}/healthz", timeout=DEADLINE_S).close()
    with urlopen(f"http://{HOST}:{http}/metrics", timeout=DEADLINE_S) as response:
        samples = parse_samples(response.read().decode())
    assert samples['gossipd_http_answers_total{code="404"}'] == 2
    assert samples['gossipd_http_answers_total{code="200"}'] == 1


def test_the_multiprocess_directory_is_left_to_the_program_and_its_hooks(spawn, tmp_path, monkeypatch):
    directory = tmp_path / "metrics"
    directory.mkdir()
    monkeypatch.setenv("PROMETHEUS_MULTIPROC_DIR", str(directory))
    port, http = free_ports(2)
    options = settings(http__listen=f"{HOST}:{http}", hooks__run="query=printenv PROMETHEUS_MULTIPROC_DIR")
    node = spawn(Node, port, *options)
    assert str(directory) in node.ask("ask where")[0]
    with urlopen(f"http://{HOST}:{http}/metrics", timeout=DEADLINE_S) as response:
        assert b"gossipd_http_answers_total" in response.read()
    assert not [*directory.iterdir()]

"""A node's metrics stay apart from those of the program that starts it."""

from urllib.request import urlopen

from tests.support.processes import DEADLINE_S, HOST, Node, free_ports, settings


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

"""Real nodes without a data directory stay drained."""

from pathlib import Path

import pytest

from gossip import Cluster
from tests.support.isolation import STATE_HOME
from tests.support.polling import wait_until
from tests.support.processes import HOST, Node, Spawn, free_ports


def test_a_drain_survives_a_reload_of_the_name_and_a_crash(spawn: Spawn, tmp_path: Path) -> None:
    config = tmp_path / "node.toml"
    config.write_text('node.name = "old"')
    (port,) = free_ports(1)
    node = spawn(Node, port, "--config", str(config))
    node.ask("drain new disk")
    (before,) = STATE_HOME.glob("gossipd/*")
    config.write_text('node.name = "new"')
    node.ask("reload")
    wait_until(lambda: not before.exists())
    node.kill()
    spawn(Node, port, "--config", str(config)).wait_event("drain_resumed", drained="new disk")


@pytest.mark.parametrize("is_range", [False, True])
def test_a_named_program_stays_drained_on_any_port(is_range: bool) -> None:
    (port,) = free_ports(1)
    listen = f"{HOST}:{port}-{port + 1}" if is_range else f"{HOST}:{port}"
    with Cluster(name="w1", listen=listen) as worker:
        worker.session.run_command("drain")
    with Cluster(name="w1", listen=listen) as worker:
        assert worker.me.ill and not worker.oldest()

"""Whether a real worker leads, depending on its seeds and its checks."""

import socket

import pytest

from gossip import Cluster
from tests.support.polling import wait_until
from tests.support.processes import DEADLINE_S, HOST, Node, free_ports


def test_a_worker_takes_nothing_until_its_seed_is_up() -> None:
    seed = f"{HOST}:{free_ports(1)[0]}"
    with Cluster(seed, tags={"role": "worker"}, join_s=0.1) as worker:
        moves = worker.moves(["key"], role="worker")
        assert worker.oldest(role="worker") != worker.me != worker.owner("key", role="worker")
        with Cluster(listen=seed):
            move = moves.take(DEADLINE_S)
            assert move is not None and (move.before, move.owner) == (None, worker.me)
            assert worker.oldest(role="worker") == worker.me


@pytest.mark.parametrize("listen", ["127.0.0.1", ""])
@pytest.mark.parametrize("host", ["127.0.0.1", "localhost"])
@pytest.mark.parametrize("count", [1, 2])
def test_a_worker_that_is_its_own_seed_leads_alone(listen: str, host: str, count: int) -> None:
    ports = free_ports(count)
    seeds = [f"{host}:{port}" for port in ports]
    with Cluster(seeds, listen=f"{listen}:{ports[0]}", join_s=DEADLINE_S) as first:
        assert first.oldest() == first.me


def test_a_program_that_asks_once_outwaits_a_silent_seed() -> None:
    with socket.create_server((HOST, 0)) as silent:
        own = f"{HOST}:{free_ports(1)[0]}"
        with Cluster([own, f"{HOST}:{silent.getsockname()[1]}"], listen=own) as worker:
            assert worker.oldest() == worker.me


def test_a_worker_waits_until_its_daemon_has_joined(caplog: pytest.LogCaptureFixture) -> None:
    seed = f"{HOST}:{free_ports(1)[0]}"
    with Cluster(seed, join_s=0) as daemon, Cluster(daemon.address, tags={"role": "w"}) as worker:
        worker.wait_for(2, timeout_s=DEADLINE_S)
        assert any(
            text.startswith((f"{worker.address} has not joined", f"{worker.address} is continuing"))
            for text in caplog.messages
        )
        answer = worker.ask("load", to=worker.owner("key", role="w"))
        assert (answer.text, answer.problem) == ("", "no member is in service")
        with Cluster(listen=seed):
            wait_until(lambda: worker.oldest(role="w") == worker.me)


def test_an_attached_program_is_told_if_its_node_restarts_without_a_seed(spawn, caplog):
    seed_port, port = free_ports(2)
    seed = spawn(Node, seed_port)
    node = spawn(Node, port, "--join", seed.address)
    node.wait_event("member_added")
    with Cluster.attach(node.address) as worker:
        wait_until(lambda: worker.oldest(), "the join")
        assert seed.stop() == node.stop() == 0
        spawn(Node, port, "--join", seed.address)
        wait_until(lambda: "neither leads nor owns keys" in caplog.text, lambda: caplog.text)
        assert not worker.oldest()


def test_workers_with_one_list_of_seeds_have_one_leader() -> None:
    seeds = [f"{HOST}:{port}" for port in free_ports(3)]
    with (
        Cluster([*seeds, "worker.invalid:5001"], listen=seeds[0], join_s=DEADLINE_S) as first,
        Cluster([*seeds, "worker.invalid:5001"], listen=seeds[1], join_s=DEADLINE_S) as second,
    ):
        assert set(second.owners("key")) == {first.me, second.me}
        wait_until(lambda: first.owners("key") == second.owners("key"))
        assert first.oldest() == second.oldest()


def test_a_program_that_asks_once_waits_for_its_first_check() -> None:
    with Cluster(settings={"checks": {"app": {"run": "exec:sleep 1"}}}, join_s=DEADLINE_S) as worker:
        assert worker.oldest() == worker.me


def test_a_program_whose_check_fails_starts_without_leading() -> None:
    with socket.socket() as closed:
        closed.bind((HOST, 0))
        checks = {"app": {"run": f"http://{HOST}:{closed.getsockname()[1]}/"}}
        with Cluster(settings={"checks": checks}, join_s=DEADLINE_S) as worker:
            assert worker.me.ill and worker.oldest() != worker.me

"""Adversarial nodes over real sockets: their alias addresses, and where they refuse to attack."""

import socket

from msgspec.structs import replace

from gossip.core import events as ev
from gossip.core.settings import NodeSettings, Settings
from gossip.core.wire.address import Address
from gossip.server.daemon import Daemon
from tests.support.daemons import RecordingLog, StartDaemon
from tests.support.peers import ON_LOOPBACK, connect_client, free_addresses, in_thread, read_to_end
from tests.support.polling import wait_until

pytestmark = ON_LOOPBACK


def table_at(address: Address) -> list[str]:
    """Return the addresses that a table lists."""

    def read() -> bytes:
        with connect_client(address) as sock:
            return read_to_end(sock)

    return [line.partition(b",")[0].decode() for line in in_thread(read).splitlines() if line[:1] != b"#"]


def refuses(address: Address) -> bool:
    try:
        connect_client(address).close()
    except ConnectionRefusedError:
        return True
    return False


def test_a_liar_answers_at_its_aliases_until_it_is_honest_again(start: StartDaemon) -> None:
    (own,) = free_addresses(1)
    liar = start(own)
    assert liar.daemon.set_adversary("frame") is None
    aliases = [own._replace(port=own.port + at) for at in range(1, 5)]
    skipped = {fact["alias"] for fact in liar.log.named("alias_skipped")}
    opened = [alias for alias in aliases if str(alias) not in skipped]
    assert opened
    for alias in opened:
        assert table_at(alias) == [str(own), *map(str, aliases)]
    liar.daemon.set_adversary("forge")
    assert all(refuses(alias) for alias in opened)
    liar.daemon.set_adversary("frame")
    assert table_at(opened[0])
    liar.shut_down()
    assert all(refuses(alias) for alias in [own, *opened])
    liar.daemon.set_adversary(None)  # which closes the aliases again
    assert all(refuses(alias) for alias in [own, *opened])


def test_a_port_in_use_is_skipped_and_logged(start: StartDaemon) -> None:
    (own,) = free_addresses(1)
    taken = own._replace(port=own.port + 1)
    with socket.socket() as held:
        held.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)  # an earlier test may have used the port
        held.bind((taken.host, taken.port))
        held.listen()
        liar = start(own)
        liar.daemon.set_adversary("frame")
        facts = liar.log.named("alias_skipped")
        assert facts[0] == {"alias": str(taken), "reason": "Address already in use"}
        assert str(taken) in table_at(own)


def test_aliases_are_admitted_first_hand_and_gone_when_it_is_honest(start: StartDaemon) -> None:
    own, other = free_addresses(2)
    liar, honest = start(own), start(other, own)
    wait_until(lambda: own in honest.states(), "the liar as a member")
    liar.daemon.set_adversary("frame")
    wait_until(lambda: len(honest.states()) > 3, "an alias as a member")
    liar.daemon.set_adversary(None)
    wait_until(lambda: set(honest.states()) == {own, other}, "the end of the aliases")
    assert {event.reason for event in honest.log.of_type(ev.MemberBlacklisted)} == {"refused"}


def test_a_stopping_node_opens_no_alias(start: StartDaemon) -> None:
    (own,) = free_addresses(1)
    liar = start(own)
    liar.daemon.stop()
    liar.daemon.set_adversary("frame")
    assert refuses(own._replace(port=own.port + 1)) or liar.log.named("alias_skipped")


def test_a_node_beyond_loopback_refuses_all_attacks_but_garbage() -> None:
    node = NodeSettings(listen="0.0.0.0:5001", advertise="10.0.0.7:5001")
    daemon = Daemon(Settings(node=node), RecordingLog())
    refused = "a node.listen on loopback for forge, not 0.0.0.0:5001, or adversary.allow_remote = true"
    assert daemon.set_adversary("forge") == refused
    assert daemon.status().strategy is None
    assert daemon.set_adversary("garbage") is None
    assert daemon.status().strategy == "garbage"
    assert daemon.set_adversary("frame") is not None
    assert daemon.status().strategy == "garbage"
    assert daemon.set_adversary(None) is None
    assert daemon.status().strategy is None
    permitted = Settings(node=node, adversary=replace(Settings().adversary, allow_remote=True))
    assert Daemon(permitted, RecordingLog()).set_adversary("forge") is None

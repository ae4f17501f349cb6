"""The ports that tests listen on."""

from tests.support import ports


def test_every_port_of_the_range_is_used_before_ports_repeat(monkeypatch):
    monkeypatch.setattr(ports, "_next", ports._PORTS.stop)
    reserved = [ports.reserve_ports().start for _ in ports._PORTS]
    assert sorted(reserved) == list(ports._PORTS)

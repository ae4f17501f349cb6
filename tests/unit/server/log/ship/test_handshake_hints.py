"""A TLS handshake that the collector ends gets the causes that are likely for that kind of ending."""

from contextlib import closing, suppress

import pytest
from gevent import ssl

from gossip.common.config.sinks import parse_sink
from gossip.server.log.ship import tcp
from gossip.server.log.ship.delivery import explain_failure
from tests.support.log.tcp_collector import Collector
from tests.support.processes import HOST
from tests.support.tls import named_ca


def explain_handshake(handle, options=""):
    collector = Collector()
    collector.handle = handle
    sink = parse_sink(f"syslog+tls://{HOST}:{collector.server.server_port}{options}")
    with closing(collector.server), pytest.raises(OSError) as caught:
        tcp.connect(sink)
    return explain_failure(caught.value, sink)


def test_a_collector_that_closes_at_once_may_be_full():
    reason = explain_handshake(lambda sock: None)
    assert "full or restarting" in reason and "cert=FILE" not in reason


def test_a_tls_1_2_collector_may_require_a_certificate(tmp_path):
    named_ca("Ours").cert_pem.write_to_path(tmp_path / "ca.pem")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    context.verify_mode = ssl.CERT_REQUIRED
    with named_ca("Ours").issue_cert(HOST).private_key_and_cert_chain_pem.tempfile() as path:
        context.load_cert_chain(path)

    def refuse(sock):
        with suppress(OSError):
            context.wrap_socket(sock, server_side=True).close()

    reason = explain_handshake(refuse, f"?ca={tmp_path}/ca.pem")
    assert "add the option &cert=FILE" in reason and "full" not in reason

"""HTTPS as deployed: a real node talks to a real HAProxy on port 443 that selects sites by SNI."""

import socket
from contextlib import closing, suppress
from pathlib import Path

import pytest

from tests.e2e.features.test_haproxy import HAPROXY
from tests.support.hosts.network import find_skip_reason
from tests.support.polling import wait_until
from tests.support.processes import GOSSIPD, RUNTIME, HeadlessNode, Spawn, settings
from tests.support.tls import named_ca

SITE = "localhost"
# `log` writes into a socket; %[…] are HAProxy's.
CONFIG = """
global
    log {log} format raw local0
defaults
    mode http
    log global
    log-format "%HM %HP %ST"
    timeout connect 5s
    timeout client 60s
    timeout server 60s
frontend www
    bind 127.0.0.1:443 ssl crt {pem}
    http-request return status 200 if {{ hdr(host) -i {site} }}
    http-request return status 421
"""
# In its own network namespace, any user may listen on port 443. Everything ends with the node.
BESIDE_HAPROXY = f"""
ip link set lo up
{HAPROXY} -D -f "$1"
shift
{" ".join(GOSSIPD)} notify --test --set "notify.urls=https://{SITE}/chat" >&2
exec "$@"
"""


def test_alerts_health_checks_and_logs_reach_a_site_over_https(
    spawn: Spawn, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    if HAPROXY is None:
        pytest.skip("haproxy is missing; on Debian: apt-get install haproxy")
    if reason := find_skip_reason():
        pytest.skip(reason)
    pem, ca, config = (tmp_path / name for name in ("site.pem", "ca.pem", "haproxy.cfg"))
    named_ca("Ours").cert_pem.write_to_path(ca)
    named_ca("Ours").issue_cert(SITE).private_key_and_cert_chain_pem.write_to_path(pem)
    monkeypatch.setenv("SSL_CERT_FILE", str(ca))
    log = Path(RUNTIME.name) / "haproxy.log"
    config.write_text(CONFIG.format(log=log, pem=pem, site=SITE))
    asked = set[str]()
    with closing(socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)) as received:
        received.bind(str(log))
        received.setblocking(False)
        alone = ("unshare", "--map-root-user", "--net", "--pid", "--fork", "--kill-child")
        node: HeadlessNode = spawn(
            HeadlessNode,
            5001,
            *settings(checks__web=f"https://{SITE}/health", health__every_s=0.5),
            *settings(log__sinks=f"https://{SITE}/logs", log__spool_dir=tmp_path / "spool"),
            prefix=(*alone, "sh", "-ec", BESIDE_HAPROXY, "sh", str(config)),
        )

        def asked_for_all() -> bool:
            assert node.popen.poll() is None, node.stderr
            with suppress(BlockingIOError):
                asked.update(received.recv(1000).decode().splitlines())
            return len(asked) >= 3

        wait_until(asked_for_all, lambda: f"{asked}; {node.stderr}")
    assert asked == {"POST /chat 200", "GET /health 200", "POST /logs 200"}

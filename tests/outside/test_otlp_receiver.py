"""A real OTLP collector, Rotel, understands both encodings: it forwards every event unchanged."""

import subprocess
from pathlib import Path

import pytest

from gossip.server.log.ship import otlp
from gossip.server.log.ship.event_header import parse_timestamp_ns
from tests.outside.programs import CACHE_DIR, conda, fetch_once
from tests.support.log.collectors import sample_events, send_all, shipping_logs
from tests.support.log.otlp import attributes, decode, records
from tests.support.log.web_collector import web_collectors
from tests.support.polling import wait_until
from tests.support.processes import HOST, free_ports

ROTEL = "rotel==0.0.1a15"


@pytest.mark.parametrize("encoding", [otlp.JSON, otlp.PROTOBUF])
def test_every_event_passes_through_a_collector(encoding: str, tmp_path: Path) -> None:
    home = CACHE_DIR / "rotel"
    python = conda("python=3.13", "python")  # the last one with a wheel; the agent links its library
    install = [python, "-m", "pip", "install", "--quiet", "--no-deps", "--target", home, ROTEL]
    program = fetch_once(home / "rotel" / "rotel-agent", install)
    events = sample_events()
    http_port, grpc_port = free_ports(2)
    with web_collectors() as serve, shipping_logs() as ship:
        backend = serve()
        options = [
            f"--otlp-http-endpoint={HOST}:{http_port}",
            f"--otlp-grpc-endpoint={HOST}:{grpc_port}",
            f"--otlp-exporter-endpoint=http://{backend.address}",
            "--otlp-exporter-protocol=http",
        ]

        def forwarded() -> list:
            return [
                record for each in backend.requests for record in records(decode(each.body, otlp.PROTOBUF))
            ]

        environment = {"LD_LIBRARY_PATH": str(python.parents[1] / "lib")}
        with subprocess.Popen([program, "start", *options], env=environment) as collector:
            try:
                send_all(ship(tmp_path, f"otlp+http://{HOST}:{http_port}?type={encoding}"), events)
                wait_until(lambda: len(forwarded()) == len(events), "all forwarded")
            finally:
                collector.kill()
    by_id = {attributes(record.attributes)["id"]: record for record in forwarded()}
    for event in events:
        record = by_id[event["id"]]
        assert (record.time_unix_nano, record.severity_text) == (
            parse_timestamp_ns(event.pop("ts")),
            event.pop("level"),
        )
        if "status" in event:  # Datadog would take that for the level
            event |= {"level": record.severity_text, "msg": f"{event['event']}: {event['status']}"}
        assert attributes(record.attributes) == {
            name: each for name, each in event.items() if each is not None
        }

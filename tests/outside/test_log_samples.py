"""Every sample in config/collectors/ is loaded by its own program, if that program is to be had."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from tests.e2e.log.test_loki import alerts, panels
from tests.outside.programs import conda, debian, vendor
from tests.support.log.collectors import SAMPLES

# How to find the program, and the command that checks the sample.
CHECKS = {
    "rsyslog.conf": (debian, "rsyslogd -N1 -f"),
    "prometheus.yml": (debian, "promtool check config"),
    "compose.yml": (debian, "promtool check config"),
    "gossipd.rules.yml": (debian, "promtool check rules"),
    "gossipd.rules.test.yml": (debian, "promtool test rules"),
    "vector.toml": (vendor, "vector validate --no-environment"),
    "logstash.conf": (vendor, "logstash --config.test_and_exit -f"),
    "loki.yaml": (vendor, "loki -verify-config -config.file"),
}
LOKI_QUERIES = {"loki.rules.yml": alerts, "loki-dashboard.json": panels}
# test_log_collectors.py runs these with OpenSearch and Fluent Bit.
RUN_ELSEWHERE = {"elasticsearch.json", "fluent-bit.conf", "fluent-bit-parsers.conf"}
# Grafana has no command that checks a dashboard. test_prometheus_grafana.py sends its queries to Prometheus.
QUERIED_ELSEWHERE = {"grafana-dashboard.json"}


def test_no_sample_is_forgotten() -> None:
    assert {path.name for path in SAMPLES.iterdir()} == {
        *CHECKS,
        *LOKI_QUERIES,
        *RUN_ELSEWHERE,
        *QUERIED_ELSEWHERE,
    }


def run(*command: str | Path, text: str = "") -> None:
    done = subprocess.run(command, input=text, capture_output=True, text=True, timeout=300, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.parametrize("sample", CHECKS)
def test_the_program_accepts_its_sample(sample: str) -> None:
    find, command = CHECKS[sample]
    program, *options = command.split()
    run(find(program), *options, SAMPLES / sample)


@pytest.mark.parametrize("sample", LOKI_QUERIES)
def test_lokis_engine_parses_the_queries(sample: str) -> None:
    for query in LOKI_QUERIES[sample]().values():
        run(conda("loki-logcli", "logcli"), "fmt", text=query)

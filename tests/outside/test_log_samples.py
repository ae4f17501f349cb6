"""Every sample in config/collectors/ is loaded by its own program, if that program is to be had."""

import json
import re
import subprocess
from pathlib import Path

import pytest

from tests.e2e.server.log.test_loki import alerts, panels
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
# test_log_collectors.py runs these with OpenSearch, Fluent Bit and Fluentd.
RUN_ELSEWHERE = {"elasticsearch.json", "fluent-bit.conf", "fluent-bit-parsers.conf", "fluentd.conf"}
# Grafana has no command that checks a dashboard. test_prometheus_grafana.py sends its queries to Prometheus.
QUERIED_ELSEWHERE = {"grafana-dashboard.json"}


def test_no_sample_is_forgotten() -> None:
    assert {path.name for path in SAMPLES.iterdir()} == {
        *CHECKS,
        *LOKI_QUERIES,
        *RUN_ELSEWHERE,
        *QUERIED_ELSEWHERE,
    }


def run(*command: str | Path, text: str = "") -> str:
    done = subprocess.run(command, input=text, capture_output=True, text=True, timeout=300, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.mark.parametrize("sample", CHECKS)
def test_the_program_accepts_its_sample(sample: str) -> None:
    find, command = CHECKS[sample]
    program, *options = command.split()
    run(find(program), *options, SAMPLES / sample)


@pytest.mark.parametrize("sample", LOKI_QUERIES)
def test_lokis_engine_parses_the_queries(sample: str) -> None:
    for query in LOKI_QUERIES[sample]().values():
        run(conda("loki-logcli", "logcli"), "fmt", text=query)


# The two methods of Logstash's Event that the sample uses, for fields at the top level.
LOGSTASH_EVENT = """
require "json"
event = JSON.parse(STDIN.read)
def event.remove(field) = delete(field)
def event.set(field, value) = store(field[/\\A\\[([^\\[\\]]+)\\]\\z/, 1] || raise(field), value)
"""


@pytest.mark.parametrize(
    ("tags", "expected"),
    [({"role": "web", "a.b[m]": "1"}, {"tags.role": "web", "tags.a.b(m)": "1"}), ({}, {})],
)
def test_the_logstash_filter_restores_a_members_tags(tags: dict[str, str], expected: dict[str, str]) -> None:
    """Logstash wraps the object in a list when it renames `tags`; see `initFailTag` in its Event.java."""
    (code,) = re.findall(r"code => '([^']*)'", (SAMPLES / "logstash.conf").read_text("utf-8"))
    script = f"{LOGSTASH_EVENT}{code}\nputs JSON.generate(event)"
    assert (
        json.loads(run(conda("ruby", "ruby"), "-e", script, text=json.dumps({"_tags": [tags]}))) == expected
    )

"""The samples for collectors keep acknowledged events, route their alerts and stay on loopback."""

import re

import pytest
import yaml

from tests.support.log.collectors import SAMPLES


def test_loki_flushes_alerts_and_listens_only_on_loopback() -> None:
    sample = yaml.safe_load((SAMPLES / "loki.yaml").read_text("utf-8"))
    assert sample["ingester"]["wal"]["flush_on_shutdown"] is True
    assert sample["ruler"]["alertmanager_url"]
    listeners = {sample["server"][f"{protocol}_listen_address"] for protocol in ("http", "grpc")}
    assert listeners == {sample["common"]["instance_addr"]} == {"127.0.0.1"}


@pytest.mark.parametrize("name", ["prometheus.yml", "compose.yml"])
def test_prometheus_has_an_alertmanager_to_uncomment(name: str) -> None:
    text = (SAMPLES / name).read_text("utf-8")
    enabled = re.sub(r"# alerting:\n(#.*\n)+", lambda block: block[0].replace("# ", ""), text)
    assert yaml.safe_load(enabled)["alerting"]["alertmanagers"][0]["static_configs"][0]["targets"]


def test_fluent_bit_retries_without_a_limit() -> None:
    _, output = (SAMPLES / "fluent-bit.conf").read_text("utf-8").split("[OUTPUT]")
    assert re.search(r"(?m)^ +retry_limit +false$", output)


def test_fluent_bit_creates_its_directory() -> None:
    _, output = (SAMPLES / "fluent-bit.conf").read_text("utf-8").split("[OUTPUT]")
    assert re.search(r"(?m)^ +mkdir +true$", output)


@pytest.mark.parametrize("name", sorted(path.name for path in SAMPLES.iterdir()))
def test_a_sample_says_how_to_create_each_directory_that_it_writes_to(name: str) -> None:
    text = (SAMPLES / name).read_text("utf-8")
    prepared = " ".join(re.findall(r"prepare: +sudo install -d (.*)", text)).split()
    assert set(re.findall(r"/var/\w+/[\w-]+", text)) <= set(prepared)

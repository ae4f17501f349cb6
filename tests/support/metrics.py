"""Helpers that build a fake node's metrics, scrape them and compare scrapes."""

from datetime import UTC, datetime

from msgspec.structs import replace
from prometheus_client import generate_latest
from prometheus_client.parser import text_string_to_metric_families

from gossip.common.presentation.service_report import ServiceReport
from gossip.core.settings import LiveSettings, NodeSettings, Settings
from gossip.features.http.metrics import EventMetrics, StateMetrics, build_registry
from gossip.server.net.tls.certificates import Certificate
from tests.support.fake_node import FakeNodeApi

CA = Certificate(
    "CN=Root", "CN=Root", frozenset(), (), False, *(datetime.fromtimestamp(at, UTC) for at in (1.3e9, 1.6e9))
)


class FakeShipping:
    name, lag_s, lag_bytes, lag_events = "collector", 2.5, 300, 3
    sent, retries, dropped, refused = 40, 5, 6, 7


def settings_with_seeds(*names: str, interval_s: float = 3.0) -> LiveSettings:
    """Return default settings with `names` as `node.join`."""
    settings = Settings(node=NodeSettings(join=names))
    return LiveSettings(replace(settings, gossip=replace(settings.gossip, interval_s=interval_s)))


def make_state_metrics(
    node: FakeNodeApi, *shipping: FakeShipping, is_ready: bool = True, dropped: int = 0
) -> StateMetrics:
    """Return the state metrics of a fake node, with one check, one service and a certificate expiry."""
    settings = Settings(checks={"web": "exec:true"})
    return StateMetrics(
        node,
        lambda: settings,
        lambda: is_ready,
        lambda: dropped,
        lambda: shipping,
        lambda: 1.5e9,
        certificate_start=lambda: 1.4e9,
        issuers=lambda: [CA],
        services=lambda: [ServiceReport("shop", "", 1, 1, "", [None, None])],
    )


def scrape(counters: EventMetrics, sources: StateMetrics) -> dict[str, float]:
    """Return what a scrape would find, by series: `name{label="value"}`, labels in alphabetical order."""
    return parse_samples(generate_latest(build_registry(counters, sources)).decode())


def parse_samples(text: str) -> dict[str, float]:
    """Parse Prometheus text into values by series, asserting that no series occurs twice."""
    found: dict[str, float] = {}
    for family in text_string_to_metric_families(text):
        for sample in family.samples:
            labels = ",".join(f'{name}="{value}"' for name, value in sorted(sample.labels.items()))
            series = f"{sample.name}{{{labels}}}" if labels else sample.name
            assert series not in found, f"{series} is there twice"
            found[series] = sample.value
    return found


def metric_deltas(after: dict[str, float], before: dict[str, float]) -> dict[str, float]:
    """Return the non-zero changes of gossipd's own series, asserting that the set of series is unchanged.

    Times of death are omitted, because the fake node reports a constant age and so they drift.
    """
    assert after.keys() == before.keys()
    ours = {series: after[series] - before[series] for series in after if series.startswith("gossipd_")}
    return {series: grown for series, grown in ours.items() if grown and "_since_" not in series}

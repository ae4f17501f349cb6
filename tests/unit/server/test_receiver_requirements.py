"""What `--check-config` accepts and refuses in receivers and their proxies."""

import os

import pytest

from gossip.common.config.loader import load_settings
from gossip.common.config.receivers import parse_receiver
from gossip.server.requirements import find_runtime_faults


@pytest.mark.parametrize("key", ["notify.urls", "log.sinks"])
@pytest.mark.parametrize(
    ("proxy", "exempt", "faults"),
    [("socks5://p:1", "", 1), ("https://p:1", "", 1), ("socks5://p:1", "h", 0), ("http://p:1", "", 0)],
)
def test_an_unusable_proxy_is_a_fault(monkeypatch, key, proxy, exempt, faults):
    for name in [each for each in os.environ if each.lower().endswith("_proxy")]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("all_proxy", proxy)
    monkeypatch.setenv("no_proxy", exempt)
    settings = load_settings(sets=[f"{key}=https://h/in", "log.spool_dir=spool"])
    assert sum("all_proxy" in each for each in find_runtime_faults(settings)) == faults


def test_a_header_without_a_value_is_omitted():
    assert parse_receiver("https://h/in#header=X-Token:&header=A:b").headers == (("A", "b"),)

"""`node.listen` as a port, an interface or a network, from every source."""

import os
from pathlib import Path

import pytest

from gossip.cli.main import main
from gossip.client.addresses import bind_candidates
from gossip.common.addressing import own_address
from gossip.common.config.loader import load_config, load_settings
from tests.support.config_helpers import error_of


@pytest.mark.parametrize(
    ("listen", "advertise", "expected"),
    [
        (":5002", "", ("0.0.0.0:5002", "10.0.0.7:5002")),
        ("*:5002", "", ("0.0.0.0:5002", "10.0.0.7:5002")),
        (":5002", "192.0.2.1:80", ("0.0.0.0:5002", "192.0.2.1:80")),
        (":5002", "[fd00::1]:80", ("[::]:5002", "[fd00::1]:80")),
        ("wg0", "", ("127.0.0.9:5001", "")),
        ("wg0:5002", "192.0.2.1:80", ("127.0.0.9:5002", "192.0.2.1:80")),
        ("127.0.0.8/29", "", ("127.0.0.9:5001", "")),
        ("127.0.0.9/29:5002", "", ("127.0.0.9:5002", "")),
    ],
)
def test_every_source_gives_the_same_addresses(
    listen: str, advertise: str, expected: tuple[str, str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(own_address, "find_source_ip", lambda peers: "10.0.0.7")
    monkeypatch.setattr(
        own_address, "list_interface_ips", lambda: [("lo", "127.0.0.1"), ("wg0", "127.0.0.9")]
    )
    monkeypatch.setattr("gossip.common.addressing.listen._is_bindable", lambda ip: True)
    file = tmp_path / "a.toml"
    file.write_text(f'node = {{listen = "{listen}", advertise = "{advertise}"}}')
    options = {"node.listen": ("--listen", listen), "node.advertise": ("--advertise", advertise)}
    for settings in (
        load_settings(file),
        load_settings(os.devnull, [f"node.listen={listen}", f"node.advertise={advertise}"]),
        load_settings(os.devnull, [], options),
    ):
        assert (settings.node.listen, settings.node.advertise) == expected
    assert next(bind_candidates({"listen": listen, "advertise": advertise}, False, 60)) == expected


@pytest.mark.parametrize("listen", ["wg0:0", ":x", "10.0.0.0/33", "example.org:5001", ""])
def test_an_invalid_rule_is_an_error(listen: str) -> None:
    assert ": expected " in error_of(os.devnull, [f"node.listen={listen}"])


def test_a_warning_about_the_choice_of_the_ip_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(own_address, "detect_own_ip", lambda seeds, warn: warn("no answer") or "10.0.0.7")
    assert load_config(os.devnull, ["node.listen=:5001"]).warnings == ["no answer"]


def test_check_config_does_not_wait_for_an_interface(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["--check-config", "--listen", "missing0"]) == 0
    out = capsys.readouterr().out
    assert "node.listen = missing0:5001  # --listen" in out
    assert "warning: node.listen: this host has no interface missing0" in out

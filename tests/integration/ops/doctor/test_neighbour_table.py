"""`doctor` compares the limits of the kernel's neighbour tables with the number of members."""

import os

import pytest

from gossip.common.config.loader import load_settings
from gossip.core.wire.address import Address
from gossip.ops.doctor import command, neighbour_table

IPV4 = [Address(f"10.0.{number // 200}.{number % 200 + 1}", 5001) for number in range(600)]
IPV6 = [Address(f"2001:db8::{number + 1}", 5001) for number in range(600)]


@pytest.fixture(autouse=True)
def isolated(monkeypatch, tmp_path):
    monkeypatch.setattr(neighbour_table, "_SYSCTL_DIR", tmp_path)
    monkeypatch.setattr(command, "_contact_peers", lambda *_: [])


def set_limits(family_dir, soft, hard):
    directory = family_dir / "neigh/default"
    directory.mkdir(parents=True, exist_ok=True)
    (directory / "gc_thresh2").write_text(f"{soft}\n")
    (directory / "gc_thresh3").write_text(f"{hard}\n")


def examine(members):
    findings = command.examine(load_settings(), command.RunningNodeStatus(os.getpid(), members))
    return [each for each in findings if "neighbour table" in each.message]


@pytest.mark.parametrize(("family", "members"), [("ipv4", IPV4), ("ipv6", IPV6)])
def test_a_small_table_is_reported_until_the_advice_is_followed(tmp_path, family, members):
    set_limits(tmp_path / "ipv4", 512, 1024)
    set_limits(tmp_path / "ipv6", 512, 1024)
    (finding,) = examine(members)
    assert finding.severity == "note"
    assert finding.message.endswith("gc_thresh2 = 512 and gc_thresh3 = 1024")
    prefix = f"net.{family}.neigh.default"
    assert f"`sysctl {prefix}.gc_thresh2=1200 {prefix}.gc_thresh3=2400`" in finding.remedy
    set_limits(tmp_path / family, 1200, 2400)
    assert not examine(members)


def test_the_advice_lowers_no_limit(tmp_path):
    set_limits(tmp_path / "ipv4", 512, 9000)
    assert "gc_thresh3=9000" in examine(IPV4)[0].remedy


def test_members_at_one_ip_count_once(tmp_path):
    set_limits(tmp_path / "ipv4", 512, 1024)
    assert not examine([Address("10.0.0.1", port) for port in range(5001, 7000)])


def test_a_container_assumes_the_default_limits(tmp_path):
    (tmp_path / "ipv4/neigh").mkdir(parents=True)
    assert not examine(IPV4[:500])
    assert "unreadable here" in examine(IPV4)[0].message


def test_other_systems_get_no_advice():
    assert not examine(IPV4)

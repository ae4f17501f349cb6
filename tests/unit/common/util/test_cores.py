"""The default number of processes follows the CPU affinity and the cgroup's quota."""

import argparse
import os

import pytest

from gossip.common.util.cores import count_usable_cores
from gossip.lab.load.options import parse_options
from gossip.lab.sim import workers


@pytest.mark.parametrize(
    ("cgroup", "files", "cores"),
    [
        ("0::/", {}, 8),
        ("0::/", {"cpu.max": "10 100"}, 1),
        ("0::/", {"cpu.max": "1600 100"}, 8),
        ("0::/a/b", {"a/cpu.max": "250 100", "a/b/cpu.max": "max 100"}, 3),
        ("1:cpu:/", {"cpu/cpu.cfs_quota_us": "-1", "cpu/cpu.cfs_period_us": "100"}, 8),
        ("2:pids:/\n1:cpu:/docker/a", {"cpu/cpu.cfs_quota_us": "200", "cpu/cpu.cfs_period_us": "100"}, 2),
    ],
)
def test_the_lowest_limit_counts(tmp_path, monkeypatch, cgroup, files, cores):
    monkeypatch.setattr(os, "process_cpu_count", lambda: 8)
    texts = {"proc/self/cgroup": cgroup} | {f"sys/fs/cgroup/{name}": text for name, text in files.items()}
    for name, text in texts.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(f"{text}\n")
    assert count_usable_cores(tmp_path) == cores


def test_load_and_sim_use_only_their_cores(monkeypatch):
    monkeypatch.setattr(os, "process_cpu_count", lambda: 1)
    sim = argparse.ArgumentParser()
    workers.add_arguments(sim)
    assert sim.parse_args([]).jobs == parse_options(["--spawn"]).processes == 1

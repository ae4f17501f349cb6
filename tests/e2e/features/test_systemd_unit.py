"""The systemd unit passes `systemd-analyze`, and its commands and timeouts are right."""

import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from gossip.common.config.secret_file import format_secrets, generate_secret
from gossip.common.config.sinks import parse_sink
from gossip.core.wire.address import Address
from gossip.features.alerts.incidents import Incident
from tests.support import launch
from tests.support.processes import GOSSIPD, ROOT, HeadlessNode, free_ports, settings, starting

UNIT = ROOT / "config" / "gossipd.service"
EXPOSURE_MAX = 1.7  # systemd-analyze's score: 0 is fully sandboxed, 10 not at all

needs_systemd = pytest.mark.skipif(
    shutil.which("systemd-analyze") is None, reason="systemd-analyze is missing; apt-get install systemd"
)


def values(key: str) -> list[str]:
    return re.findall(rf"^{key}=(.*)$", UNIT.read_text(), re.MULTILINE)


def here(folder: Path) -> Path:
    """Copy the unit with this host's paths, because the paths that it names must exist."""
    text = UNIT.read_text().replace("/opt/gossipd/.venv/bin/python", sys.executable)
    found = folder / UNIT.name
    found.write_text(text.replace("/opt/gossipd/", f"{ROOT}/"))
    return found


def analyze(*args: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(["systemd-analyze", *args], capture_output=True, text=True, timeout=60, check=False)


@needs_systemd
def test_systemd_finds_nothing_wrong(tmp_path: Path) -> None:
    done = analyze("verify", "--man=no", str(here(tmp_path)))
    assert (done.returncode, done.stdout, done.stderr) == (0, "", "")


@needs_systemd
def test_exposure_score_is_low(tmp_path: Path) -> None:
    done = analyze("security", "--offline=true", "--no-pager", str(here(tmp_path)))
    if "unrecognized option" in done.stderr:
        pytest.skip("systemd is older than 250, and cannot tell of a file")
    (level,) = re.findall(r"Overall exposure level for \S+: ([\d.]+)", done.stdout)
    assert float(level) <= EXPOSURE_MAX


def test_reload_asks_the_running_node_and_reopens_its_log(tmp_path: Path) -> None:
    def read_arguments(key):
        (line,) = values(key)
        return shlex.split(re.sub("/(etc|var/lib|run)/gossipd", ".", line))[2:]

    file, log = tmp_path / "gossipd.toml", tmp_path / "extra.log"
    file.write_text(f'[log]\nsinks = ["stdout", "file:{log}"]\n')
    reload = [*GOSSIPD, *read_arguments("ExecReload")]
    with starting(tmp_path) as start:
        node = start(HeadlessNode, free_ports(1)[0], *read_arguments("ExecStart"))
        node.wait_event("control_opened")
        assert launch.run(reload, cwd=tmp_path).returncode == 0
        log.rename(tmp_path / "rotated.log")
        file.write_text("[log]\nmisspelt = 1\n")
        assert launch.run(reload, cwd=tmp_path).returncode == 1
        assert "misspelt" in launch.run([*reload[:-1], "status"], cwd=tmp_path).stdout
        assert node.stop() == 0
    assert "reload_refused" in log.read_text()


def test_it_is_restarted_unless_its_settings_are_wrong_and_has_time_to_stop() -> None:
    assert (values("Type"), values("Restart")) == (["notify"], ["on-failure"])
    assert values("RestartPreventExitStatus") == ["2"]
    assert int(values("TimeoutStopSec")[0]) > 5  # node.shutdown_s
    assert int(values("WatchdogSec")[0]) > 10  # the stall time that makes a node unhealthy


def test_crashed_node_restarts_before_an_alert_is_sent() -> None:
    crash = Incident(Address("10.0.0.1", 5001), "", is_silent=False, began_at=0.0, since=0.0, detected_at=0.0)
    assert crash.alert_at > int(values("RestartSec")[0]) + 5, "to start and to join takes a while, too"


def test_a_stop_spares_what_a_hook_has_left_running_and_hooks_can_list_interfaces() -> None:
    assert values("KillMode") == ["process"]
    assert "AF_NETLINK" in values("RestrictAddressFamilies")[0].split()


def test_health_checks_see_the_processes_of_other_users_and_their_owners() -> None:
    assert values("ProtectProc") == values("PrivateUsers") == []


def test_several_checks_may_start_two_threads_per_core_of_a_large_host() -> None:
    assert int(values("TasksMax")[0]) >= 4 * 2 * 256


def test_it_may_write_where_our_messages_suggest_a_log_file() -> None:
    with pytest.raises(ValueError, match="such as file:/var/log/gossipd/"):
        parse_sink("file:")
    assert values("LogsDirectory") == ["gossipd"]


DENY = """
import ctypes, os, sys
set_mdwe, refuse_exec_gain = 65, 1
if ctypes.CDLL(None).prctl(set_mdwe, refuse_exec_gain, 0, 0, 0):
    sys.exit(77)
os.execv(sys.argv[1], sys.argv[1:])
"""


@pytest.mark.parametrize("has_secret", [False, True])
def test_it_runs_where_memory_cannot_be_both_written_and_executed(tmp_path: Path, has_secret: bool) -> None:
    """As the unit says of MemoryDenyWriteExecute, which the kernel can do, too (from Linux 6.3 on)."""
    denying = [sys.executable, "-c", DENY]
    if subprocess.run([*denying, sys.executable, "-c", ""], check=False).returncode == 77:
        pytest.skip("the kernel cannot deny that")
    with starting(tmp_path) as start:
        http = settings(http__listen=f":{free_ports(1)[0]}")
        secret = tmp_path / "cluster.secret"
        secret.write_text(format_secrets([generate_secret()]), "utf-8")
        by_tls = ("--secret", str(secret)) if has_secret else ()
        node = start(HeadlessNode, free_ports(1)[0], *http, *by_tls, prefix=denying)
        node.wait_event("http_opened")
        assert node.stop() == 0

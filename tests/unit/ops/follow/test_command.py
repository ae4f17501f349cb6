"""`gossipd follow`: when it writes the file and runs the command, with scripted and real nodes."""

import os
import signal
import subprocess
import sys
from collections import Counter
from contextlib import suppress
from itertools import count
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from gossip.core.text import escape_for_chat
from gossip.ops.follow import command as follow
from gossip.ops.follow import exec_command as follow_command
from gossip.ops.follow.command import FollowError
from gossip.ops.follow.exec_command import ExecError, run_command
from gossip.ops.follow.output_file import write_file
from tests.support.alerts.simulated_cluster import AlertingCluster
from tests.support.follow_bench import OWN, THREE, TWO, Bench, EndOfScript, ScriptedConnection, look
from tests.support.hosts.network import find_skip_reason
from tests.support.polling import wait_until
from tests.support.processes import ROOT, HeadlessNode, Process, Spawn, free_ports, settings


@pytest.fixture
def bench(tmp_path: Path) -> Bench:
    return Bench(tmp_path)


@pytest.fixture
def clock(monkeypatch):
    """Stop the clock of the command's back-off. A test sets the time in `clock[0]`."""
    now = [0.0]
    monkeypatch.setattr(follow_command, "monotonic", lambda: now[0])
    return now


def failing_bench(folder, *args):
    """Return a Bench whose command fails until the file `fixed` exists."""
    return Bench(folder, "--exec", f"sh -c 'echo x >> {folder}/runs; test -e {folder}/fixed'", *args)


def test_it_writes_and_runs_only_when_something_changed(bench: Bench) -> None:
    seen = bench.show(
        look(TWO), look(TWO), look(TWO, THREE), look(THREE, dead=[TWO]), look(THREE, dead=[TWO])
    )
    assert seen == ["5001,5002", "5001,5002", "5001,5002,5003", "5001,5003", "5001,5003"]
    assert bench.count() == 3


def test_a_node_that_is_still_joining_empties_no_file(
    bench: Bench, capsys: pytest.CaptureFixture[str]
) -> None:
    assert bench.show(look(TWO, THREE)) == ["5001,5002,5003"]
    # The node has restarted with seeds, so it reports that it is joining.
    assert bench.show(look(incomplete="the node knows no other member yet")) == ["5001,5002,5003"]
    # Without seeds, it is alone until peers connect. It never learns what became of the last member.
    waiting = {"waiting": "it is alone"}
    assert bench.show(*[look() | waiting] * 3, look(TWO) | waiting) == ["5001,5002,5003"] * 4
    shown = capsys.readouterr().err.splitlines()
    assert [line.partition("; ")[0] for line in shown[1:]] == [
        f"gossipd: {OWN} is joining: the node knows no other member yet",
        f"gossipd: {OWN} has just started",
    ]
    assert bench.show(look(TWO)) == ["5001,5002"]


def test_isolated_node_with_tombstones_is_trusted(bench: Bench) -> None:
    assert bench.show(look(TWO, THREE), look(dead=[TWO, THREE])) == ["5001,5002,5003", "5001"]


def test_a_burst_of_changes_is_one_write(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    # Each reading of the clock takes a second, so the burst outlasts `wait_s`, but none of its gaps does.
    seconds = count()
    monkeypatch.setattr(follow, "monotonic", lambda: next(seconds))
    bench.args.wait_s = 3
    node: Any = ScriptedConnection([look(TWO)], bench.text, news=5)
    assert bench.follower._fetch_when_quiet(node) == look(TWO)
    assert node._news == 0


def test_a_broken_template_leaves_the_file(bench: Bench, capsys: pytest.CaptureFixture[str]) -> None:
    bench.show(look(TWO))
    good = bench.template.read_text()
    bench.template.write_text("\n{{ nobody }}")
    assert bench.show(look(), look(TWO, THREE), look(TWO, THREE)) == ["5001,5002"] * 3
    assert capsys.readouterr().err.count(f"{bench.template}:2: 'nobody' is undefined") == 1
    bench.template.write_text(f"{good}!")
    assert bench.show(look(TWO, THREE)) == ["5001,5002,5003!"]
    assert bench.count() == 2


def test_a_command_that_fails_runs_again_at_the_next_change(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], clock: list[float]
) -> None:
    bench = Bench(tmp_path, "--exec", f"sh -c 'echo x >> {tmp_path}/runs; exit 3'")
    bench.show(look(TWO), look(TWO), look(TWO, THREE))
    assert bench.count() == 2
    assert capsys.readouterr().err.count("exited with status 3; will retry in") == 2
    bench.args.once = True
    with pytest.raises(ExecError, match="exited with status 3"):
        bench.show(look(TWO, dead=[THREE]))


def test_a_failed_command_is_retried_with_backoff_until_it_succeeds(tmp_path, clock, capsys):
    bench = failing_bench(tmp_path)
    bench.show(look(TWO))
    for runs, pause_s in enumerate([1, 2, 4, 8, 16, 30, 30], 1):
        assert capsys.readouterr().err.endswith(f"exited with status 1; will retry in {pause_s} s\n")
        clock[0] += pause_s - 0.5
        bench.show(look(TWO))
        assert bench.count() == runs
        clock[0] += 0.5
        bench.show(look(TWO))
        assert bench.count() == runs + 1
    (tmp_path / "fixed").touch()
    for _ in range(2):
        clock[0] += 30
        bench.show(look(TWO))
    assert bench.count() == 9
    assert capsys.readouterr().err.endswith(": done\n")


def test_the_retry_needs_neither_a_template_nor_a_node(tmp_path, clock, monkeypatch):
    bench = failing_bench(tmp_path, "--socket", str(tmp_path / "none.sock"))
    bench.show(look(TWO))
    bench.template.write_text("{{ nobody }}")
    clock[0] += 30
    bench.show(look(TWO))
    assert bench.count() == 2

    def sleep(_):
        if clock[0] > 30:
            raise EndOfScript
        clock[0] += 30

    monkeypatch.setattr(follow, "sleep", sleep)
    with pytest.raises(EndOfScript):
        bench.follower.run()
    assert bench.count() == 3


@pytest.mark.parametrize("args", [(), ("--once",)])
def test_a_restart_runs_a_command_that_has_not_succeeded_yet(tmp_path, clock, args):
    failing_bench(tmp_path).show(look(TWO))
    (tmp_path / "fixed").touch()
    for _ in range(2):
        bench = failing_bench(tmp_path, *args)
        with suppress(EndOfScript):
            bench.follower.follow(ScriptedConnection([look(TWO)], bench.text))
        assert bench.count() == 2
    assert sorted(path.name for path in tmp_path.iterdir()) == ["fixed", "out", "runs", "t.j2"]


@pytest.mark.parametrize(("args", "runs"), [((), 1), (("--once",), 0)])
def test_without_a_place_for_the_marker_only_a_service_runs_the_command_at_startup(
    tmp_path, monkeypatch, args, runs
):
    (tmp_path / "out").write_text("5001,5002")
    monkeypatch.setattr(os, "access", lambda path, mode: path != tmp_path)
    bench = Bench(tmp_path, *args)
    with suppress(EndOfScript):
        bench.follower.follow(ScriptedConnection([look(TWO), look(TWO)], bench.text))
    assert bench.count() == runs


def test_the_marker_shows_a_template_error_until_its_repair(tmp_path):
    marker = tmp_path / ".out.pending"
    bench = Bench(tmp_path)
    bench.show(look(TWO))
    bench.template.write_text("{{ nobody }}")
    bench.show(look(TWO))
    assert marker.read_text().startswith("# t.j2:1: 'nobody' is undefined")
    restarted = Bench(tmp_path)  # with a good template
    restarted.show(look(incomplete="joining"))
    assert marker.exists()
    restarted.show(look(TWO))
    assert not marker.exists() and bench.count() == 1


def test_the_marker_stays_until_every_problem_is_over(tmp_path, clock):
    marker = tmp_path / ".out.pending"
    bench = failing_bench(tmp_path)
    bench.show(look(TWO), look(TWO))
    assert marker.read_text() == "# --exec exited with status 1\n"
    bench.template.write_text("{{ nobody }}")
    (tmp_path / "fixed").touch()
    clock[0] += 30
    bench.show(look(TWO))
    assert bench.count() == 2 and "undefined" in marker.read_text()


def test_the_marker_shows_a_missing_node_but_not_its_restart(tmp_path, monkeypatch):
    bench = Bench(tmp_path, "--socket", str(tmp_path / "none.sock"))
    marked = []

    def sleep(_):
        marked.append((tmp_path / ".out.pending").exists())
        if len(marked) == 3:
            raise EndOfScript

    monkeypatch.setattr(follow, "sleep", sleep)
    monkeypatch.setattr(follow, "monotonic", lambda: 6 * len(marked))
    with pytest.raises(EndOfScript):
        bench.follower.run()
    assert marked == [False, False, True]


@pytest.mark.parametrize("waiting", [None, "it may be a restarted seed"])
def test_the_marker_shows_a_node_that_cannot_join(tmp_path, monkeypatch, waiting):
    bench = Bench(tmp_path)
    bench.show(look(TWO))
    marked = []
    monkeypatch.setattr(follow, "monotonic", lambda: 6 * len(marked))
    for reply in [look(incomplete="no seed answers")] * 3 + [look(TWO) | {"waiting": waiting}]:
        bench.show(reply)
        marked.append((tmp_path / ".out.pending").exists())
    assert marked == [False, False, True, False]


def test_the_marker_goes_when_a_failing_command_is_removed(tmp_path):
    Bench(tmp_path, "--exec", "false").show(look(TWO))
    Bench(tmp_path, "--exec", "").show(look(TWO))
    assert not (tmp_path / ".out.pending").exists()


def test_the_marker_is_not_written_through_a_symlink(bench, tmp_path):
    (tmp_path / "other").write_text("mine")
    (tmp_path / ".out.pending").symlink_to("other")
    bench.template.write_text("{{ nobody }}")
    bench.show(look(TWO))
    assert (tmp_path / "other").read_text() == "mine"


def test_a_failed_write_is_retried_without_a_change(tmp_path):
    bench = Bench(tmp_path, "--output", str(tmp_path / "later" / "out"))
    bench.show(look(TWO), look(TWO))
    assert bench.count() == 0
    (tmp_path / "later").mkdir()
    bench.show(look(TWO))
    assert ((tmp_path / "later" / "out").read_text(), bench.count()) == ("5001,5002", 1)


def test_the_former_address_of_a_moved_node_is_not_waited_for(bench):
    bench.show(look(TWO))
    moved = look(TWO)
    moved["picture"]["address"] = moved["picture"]["rows"][0]["address"] = THREE
    node = ScriptedConnection([moved], bench.text)
    node.address = THREE
    with pytest.raises(EndOfScript):
        bench.follower.follow(node)
    assert sorted(bench.text().split(",")) == ["5002", "5003"]


def test_up_to_date_file_is_reported_at_startup(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    for said in ("written", "is up to date"):
        Bench(tmp_path).show(look(TWO), look(TWO))
        (line,) = capsys.readouterr().err.splitlines()
        assert said in line


def test_a_stop_waits_for_the_command(tmp_path: Path) -> None:
    bench = Bench(tmp_path)
    bench.follower._is_busy = True
    bench.follower.stop()
    with pytest.raises(KeyboardInterrupt):  # the second Ctrl-C doesn't wait
        bench.follower.stop()
    node: Any = ScriptedConnection([look(TWO), look(TWO)], bench.text)
    with pytest.raises(KeyboardInterrupt):
        bench.follower.follow(node)
    assert (bench.text(), bench.count()) == ("5001,5002", 1)


def test_a_command_that_hangs_is_killed_with_what_it_started(tmp_path: Path) -> None:
    pid = tmp_path / "pid"
    with pytest.raises(ExecError, match=r"was killed after 1 s"):
        run_command(["sh", "-c", f"sleep 60 & echo $! > {pid}; wait"], 1.0)
    child = Path(f"/proc/{pid.read_text().strip()}/stat")
    wait_until(lambda: not child.exists() or child.read_text().split()[2] == "Z", "the end of its child")


@pytest.fixture
def runs_last(monkeypatch):
    """Make each command seem to last for `runs_last[0]` seconds, without waiting that long."""
    seconds = [0.0]
    waited = Counter()

    def has_ended_within(process, wait_s):
        process.wait()
        waited[process] += wait_s
        return waited[process] >= seconds[0]

    monkeypatch.setattr(follow_command, "_has_ended_within", has_ended_within)
    monkeypatch.setattr("gossip.ops.follow.reporter._INTERVAL_S", 0)
    return seconds


@pytest.mark.parametrize(("seconds", "is_reported"), [(55, False), (600, True)])
def test_a_slow_command_finishes_while_the_reports_go_on(tmp_path, runs_last, seconds, is_reported):
    runs_last[0] = seconds
    bench = Bench(tmp_path, "--validate", "true")
    bench.show(look(TWO), look(TWO))
    problems = [report["problem"] for report in bench.reports]
    assert (bench.count(), problems[-1]) == (1, "") and len(problems) >= 10
    assert ("--exec is still running after 60 s" in problems) is is_reported


def test_a_command_that_was_killed_gets_more_time(bench, runs_last, clock, capsys):
    runs_last[0] = 1000
    bench.show(look(TWO))
    assert "was killed after 900 s" in capsys.readouterr().err
    clock[0] += 30
    bench.show(look(TWO))
    assert capsys.readouterr().err.endswith(": done\n")


def test_a_service_outlives_a_template_that_is_broken_at_its_start(bench, tmp_path, monkeypatch):
    def run(follower):
        bench.follower = follower
        assert bench.show(look(TWO)) == ["-"]
        assert bench.reports[-1]["problem"].startswith("t.j2:1: ")
        bench.template.write_text("repaired")
        assert bench.show(look(TWO)) == ["repaired"]

    monkeypatch.setattr(follow.Follower, "run", run)
    monkeypatch.setattr(signal, "signal", Mock())
    bench.template.write_text("{% for %}")
    words = ["--output", str(bench.path), "--wait-s=0", "--template"]
    assert follow.main([*words, str(bench.template), "--once"]) == 2
    assert follow.main([*words, str(tmp_path / "typo.j2")]) == 2
    assert follow.main([*words, str(bench.template)]) == 0
    assert bench.text() == "repaired"


def test_a_command_times_out_without_gevent() -> None:
    program = (
        "import sys; sys.modules['gevent'] = None;"
        "from gossip.ops.follow.exec_command import run_command; run_command(['sleep', '60'], 0.01)"
    )
    result = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)
    assert "was killed after" in result.stderr.splitlines()[-1]


@pytest.mark.root
def test_a_file_keeps_its_mode_and_nothing_is_left_beside_it(tmp_path: Path) -> None:
    path = tmp_path / "a"
    before = os.umask(0o027)
    try:
        write_file(path, b"1")
    finally:
        os.umask(before)
    assert path.stat().st_mode & 0o777 == 0o640
    path.chmod(0o604)
    if os.geteuid() == 0:
        os.chown(path, 12, 34)
    before = path.stat()
    write_file(path, b"2")
    after = path.stat()
    assert path.read_bytes() == b"2" and after.st_ino != before.st_ino
    assert (after.st_mode, after.st_uid, after.st_gid) == (before.st_mode, before.st_uid, before.st_gid)
    (tmp_path / "directory").mkdir()
    with pytest.raises(OSError):
        write_file(tmp_path / "directory", b"3")
    assert sorted(each.name for each in tmp_path.iterdir()) == ["a", "directory"]


def test_a_mounted_file_is_written_in_place(tmp_path: Path) -> None:
    """As /etc/hosts of a container."""
    if reason := find_skip_reason():
        pytest.skip(reason)
    (tmp_path / "outside").write_text("a long line\n")
    (tmp_path / "hosts").touch()
    write = "from gossip.ops.follow.output_file import *; write_file(Path(sys.argv[1]), b'short\\n')"
    script = f'mount --bind "$1/outside" "$1/hosts" && "$2" -c "import sys; {write}" "$1/hosts"'
    entering = ["unshare", "--map-root-user", "--mount", "sh", "-c", script, "sh", tmp_path, sys.executable]
    subprocess.run(entering, cwd=ROOT, check=True, timeout=60)
    assert (tmp_path / "outside").read_text() == "short\n"
    assert sorted(path.name for path in tmp_path.iterdir()) == ["hosts", "outside"]


@pytest.mark.parametrize(
    ("fault", "cause", "file"),
    [
        ("full disk", "cannot be written (No space left on device)", "/out"),
        ("large file", "longer than 1 bytes, which is the limit", "/out"),
        ("", "is empty, as after a failed save", "/t.j2"),
    ],
)
def test_an_alert_has_the_whole_cause_and_then_the_file(tmp_path, monkeypatch, fault, cause, file):
    directory = tmp_path / ("long" * 20)
    directory.mkdir()
    bench = Bench(directory)
    bench.path.write_text("before")
    if fault == "full disk":
        monkeypatch.setattr(follow, "write_file", Mock(side_effect=OSError(28, "No space left on device")))
    elif fault == "large file":
        monkeypatch.setattr(follow, "OUTPUT_MAX", 1)
    else:
        bench.template.write_text(fault)
        os.utime(bench.template, (0, 0))
    bench.show(look(TWO))
    site = AlertingCluster(monkeypatch, 2)
    site.fail(2, upstream=f"follow: {bench.follower._marker.problem}")
    site.wait(20)
    (text,) = site.chat()
    assert escape_for_chat(f"follow: {cause}: ...{file}", 80) in text


def test_a_file_that_cannot_be_written_is_one_line(tmp_path: Path) -> None:
    bench = Bench(tmp_path, "--output", str(tmp_path / "no" / "out"), "--once")
    node: Any = ScriptedConnection([look()], bench.text)
    with pytest.raises(FollowError, match=r"no/out: cannot be written \(No such file or directory\)"):
        bench.follower.follow(node)


@pytest.mark.parametrize(
    ("args", "error"),
    [
        (["--exec", "no-such-program -x"], "argument --exec: program not found: no-such-program"),
        (["--exec", "a 'b"], "argument --exec: no closing quotation in the program's arguments"),
        (["--validate", "no-such-program"], "argument --validate: program not found: no-such-program"),
        (
            ["--validate", "true", "--output", "-"],
            "argument --validate: needs a file to test; give --output a path instead of -",
        ),
        (["--var", "x"], "argument --var: expected NAME=VALUE, got x"),
        (["--wait-s", "nan"], "argument --wait-s: expected 0 to 3600 seconds, got nan"),
        (["--output", "/"], "argument --output: / is not a regular file"),
    ],
)
def test_wrong_usage_is_one_line(args: list[str], error: str, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit) as ended:
        follow.main(["--template", "nginx", *args, *([] if "--output" in args else ["--output", "x"])])
    assert ended.value.code == 2
    assert capsys.readouterr().err == f"gossipd: {error}; see --help\n"


def test_follow_imports_no_node_dependencies(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("COVERAGE_PROCESS_CONFIG", raising=False)  # `make coverage` would import gevent
    command = "import gossip.ops.follow.command, gossip.ops.follow.templates, sys; print(*sys.modules)"
    imported = subprocess.run([sys.executable, "-c", command], capture_output=True, text=True, check=True)
    assert not {"gevent", "msgspec", "structlog", "nacl", "prompt_toolkit"} & set(imported.stdout.split())


# End to end, with real processes.


def test_a_file_follows_the_members(spawn: Spawn, tmp_path: Path) -> None:
    output, runs = tmp_path / "members.conf", tmp_path / "runs"
    ports = free_ports(2)
    first = spawn(HeadlessNode, ports[0], *settings(tags__http=8001))
    join = settings(node__join=first.address)
    second = spawn(HeadlessNode, ports[1], *join, *settings(tags__http=8002))
    words = ("follow", "--template", "nginx", "--output", str(output), "--socket", first.address)
    following = spawn(Process, *words, "--wait-s", "0.1", "--exec", f"sh -c 'echo ran >> {runs}'")

    def wait_for(*served: int) -> None:
        def is_so() -> bool:
            lines = output.read_text().splitlines() if output.exists() else []
            return [int(line[21:25]) for line in lines if line.startswith("    server ")] == list(served)

        wait_until(is_so, lambda: f"{served}; {following.stderr}")

    wait_for(8001, 8002)
    # The node goes away, and another member with it. It starts again without `node.join`, and is alone.
    held = output.stat().st_ino
    first.kill()
    wait_until(
        lambda: "is left unchanged until a node responds" in following.stderr, lambda: following.stderr
    )
    second.kill()
    spawn(HeadlessNode, ports[0], *settings(tags__http=8001))
    wait_until(lambda: "has just started" in following.stderr, lambda: following.stderr)
    assert output.stat().st_ino == held
    again = spawn(HeadlessNode, ports[1], *join, *settings(tags__http=8003))
    wait_for(8001, 8003)
    ran = runs.read_text()
    again.kill()
    wait_for(8001)
    wait_until(lambda: runs.read_text() != ran, lambda: following.stderr)
    following.popen.send_signal(signal.SIGTERM)
    assert following.wait_exit() == 0
    once = spawn(Process, *words, "--once")
    assert (once.wait_exit(), once.stderr) == (0, "")


def test_a_new_follower_waits_until_a_restarted_seed_is_found(bench: Bench) -> None:
    alone = look() | {"waiting": "it may be a restarted seed"}
    bench.path.write_text("5001,5002")
    assert bench.show(alone, alone, look(TWO, THREE)) == ["5001,5002", "5001,5002", "5001,5002,5003"]

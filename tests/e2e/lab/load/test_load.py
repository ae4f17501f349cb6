"""The load tester against real nodes and against faulty servers, and its validation of replies."""

import dataclasses
import itertools
import json
import os
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import pytest
from gevent.event import Event

from gossip.common.config.secret_file import format_secrets, generate_secret
from gossip.core.membership.table import MemberTable
from gossip.core.wire.address import Address
from gossip.core.wire.entry import Entry
from gossip.core.wire.messages import BUCKETS, encode_pull
from gossip.core.wire.record import sign_record
from gossip.lab.load import measure
from gossip.lab.load.clients import CLIENT_KINDS, PULLING_CLIENTS
from gossip.lab.load.options import parse_options
from gossip.lab.load.replies import EMPTY_DIGEST_PULL, ReplyChecker, next_pull_request
from gossip.server.net.tls.secret import issue_pass
from tests.support import launch, peers
from tests.support.core.harness import ED, secret_of
from tests.support.polling import wait_until
from tests.support.processes import (
    DEADLINE_S,
    GOSSIPD,
    HOST,
    ROOT,
    RUNTIME,
    HeadlessNode,
    answers,
    environment,
    free_ports,
    starting,
)
from tests.support.tls import write_tls_files

LOAD = [*GOSSIPD, "load"]
RECORD = sign_record(Address(HOST, 5001), 1795400821123, 8, "", {}, "", secret_of(Address(HOST, 5001)), ED)
MIX = "honest=50,ask=20,pull=20,never_read=2,slow=2,rubbish=4,flood=2"
TABLE = b"127.0.0.1:5001,1795400821,8\n127.0.0.1:5002,1795400818,2\n"


def start_load(*args: str, limit: int | None = None) -> subprocess.Popen[str]:
    """Start `load`, with one worker process unless `args` ask for more."""
    prefix = [] if limit is None else ["sh", "-c", f'ulimit -n {limit}; exec "$@"', "sh"]
    processes = () if "--processes" in args else ("--processes", "1")
    command = [*prefix, *LOAD, *processes, *args]
    return launch.start(command, cwd=ROOT, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)


# A program that starts a benchmark cluster and freezes one of its nodes.
RACE = """
import os, signal, time
from tools.race.runner import temporary_cluster
from tools.race.systems import gossipd_system
with temporary_cluster(gossipd_system(), 2) as (cluster, addresses):
    for address in addresses:
        cluster.start(address, addresses[0])
    cluster.wait(cluster.all_listen_at)
    cluster.nodes[addresses[1]].send_signal(signal.SIGSTOP)
    print("ready", flush=True)
    time.sleep(600)
"""


def processes_with(mark: str) -> list[str]:
    """Return the ids of the processes that have `mark` in their environment."""
    found = []
    for directory in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            if mark.encode() in (directory / "environ").read_bytes():
                found.append(directory.name)
    return found


@pytest.mark.parametrize(
    ("command", "number"),
    [
        ((*LOAD, "--spawn", "--duration-s", "600", "--clients", "4", "--processes", "2"), 5),
        ((sys.executable, "-m", "tools.soak.runner", "--nodes", "2"), 4),
        ((sys.executable, "-c", RACE), 4),
    ],
    ids=["load", "soak", "race"],
)
def test_nothing_outlives_a_command_that_is_killed(
    tmp_path: Path, command: Sequence[str], number: int
) -> None:
    mark, environment = f"MARK={tmp_path}", {**os.environ, "MARK": str(tmp_path), "TMPDIR": RUNTIME.name}
    with (tmp_path / "out").open("wb") as out:
        running = subprocess.Popen(command, cwd=ROOT, env=environment, stdout=out, stderr=out)
    try:
        wait_until(lambda: len(processes_with(mark)) >= number, lambda: (tmp_path / "out").read_text())
        if RACE in command:
            wait_until(lambda: b"ready" in (tmp_path / "out").read_bytes(), "a frozen node")
    finally:
        running.kill()
        running.wait()
    wait_until(lambda: not processes_with(mark), lambda: f"the end of {processes_with(mark)}", 20)


def end_load(load: subprocess.Popen[str]) -> tuple[int, str, str]:
    try:
        out, err = load.communicate(timeout=DEADLINE_S)
    finally:
        if load.poll() is None:
            load.kill()
            load.communicate()
    return load.returncode, out, err


def run_load(*args: str) -> tuple[int, dict[str, Any]]:
    """Return the exit status and the report. Unless `args` set a timeout, a busy host fails no pull."""
    timeout = () if "--timeout-s" in args else ("--timeout-s", str(DEADLINE_S))
    status, out, err = end_load(start_load(*args, *timeout, "--json"))
    assert out.count("\n") == 1, out + err
    report = json.loads(out)
    missed = [f"gossipd: expected {each['limit']}" for each in report["expected"] if not each["is_met"]]
    assert [line.partition(": NO, it was ")[0] for line in err.splitlines()] == missed
    due, *outcomes = report["outcomes"].values()
    assert due == sum(outcomes)
    return status, report


class TableServer:
    """A server in a thread that sends `answer(n)` to its nth client, one client at a time."""

    def __init__(self, answer: Callable[[int], bytes]) -> None:
        self.callers = 0
        self._answer = answer
        self._sock = socket.socket()
        port = free_ports(1)[0]
        self.address = f"{HOST}:{port}"
        self._sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        self._sock.bind((HOST, port))
        self._sock.listen(512)
        self._thread = threading.Thread(target=self._serve, daemon=True)
        self._thread.start()

    def _serve(self) -> None:
        while True:
            try:
                sock, _ = self._sock.accept()
            except OSError:
                return  # closed
            self.callers += 1
            with suppress(OSError), sock:
                sock.sendall(self._answer(self.callers))

    def close(self) -> None:
        self._sock.shutdown(socket.SHUT_RDWR)
        self._sock.close()
        self._thread.join()


# Against real nodes.


def test_every_pull_of_a_mixed_load_gets_a_complete_reply(tmp_path: Path) -> None:
    port = free_ports(1)[0]
    with starting(tmp_path) as start:
        node = start(HeadlessNode, port)
        wait_until(lambda: answers(port), node.log)
        size = ("--clients", "100", "--pulls", "600", "--processes", "2")
        status, report = run_load(node.address, *size, "--mix", MIX)
        assert report["errors"] == {}
        assert (status, report["pulls"], report["failed"]) == (0, 600, 0)
        assert sum(report["connections"][kind] for kind in PULLING_CLIENTS) == 600
        assert set(report["connections"]) == set(CLIENT_KINDS)
        assert all(report["connections"].values())
        assert report["server"]["pid"] == node.popen.pid
        latency = report["latency_ms"]
        assert 0 < latency["p50"] <= latency["p90"] <= latency["p99"] <= latency["p99_9"] <= latency["max"]
        assert answers(port)
        assert node.stop() == 0
        assert not node.events("greenlet_crashed") + node.events("hub_error")


def test_a_spawned_node_has_the_requested_members_and_is_stopped() -> None:
    args = ("--spawn", "--members", "300", "--set", "node.state=7", "--clients", "50", "--pulls", "500")
    status, report = run_load(*args)
    assert (status, report["pulls"], report["errors"]) == (0, 500, {})
    # 300 lines of «127.100.0.1:7000,1795400821,8» or a little longer, 500 times
    assert 300 * 29 * 500 < report["bytes"] < 300 * 33 * 500
    with pytest.raises(ProcessLookupError):
        os.kill(report["server"]["pid"], 0)


def test_a_spawned_node_that_cannot_start_gives_a_one_line_error() -> None:
    status, out, err = end_load(start_load("--spawn", "--set", "node.nose=1"))
    assert (status, out) == (1, "")
    assert err.count("\n") == 1
    assert "node.nose" in err


# Against servers that answer badly.


@pytest.mark.parametrize(
    ("answer", "reason"),
    [
        (TABLE[:-20], "truncated"),
        (TABLE[:-1], "truncated"),
        (TABLE + RECORD.line[:150] + b"\n", "bad_line"),
        (b"", "empty"),
        (TABLE + b"x", "truncated"),
        (TABLE.replace(b",8", b",x"), "bad_line"),
        (b"#cluster prod\n", "no_entry"),
    ],
)
def test_an_invalid_reply_is_rejected_with_its_reason(answer: bytes, reason: str) -> None:
    checker = ReplyChecker()
    for whole in (RECORD.line + b"\n", b"#same\n", TABLE):
        assert checker.find_problem(whole) is None
    assert checker.find_problem(answer) == reason
    assert checker.last_valid == TABLE


def test_the_next_pull_carries_the_digests_of_the_last_reply() -> None:
    table = MemberTable(RECORD)
    table.add(Entry(Address(HOST, 5002), 1795400818, 2), None, "test")
    answer = b"\n".join(
        [table.local_record.line, *table.encode_buckets({*range(BUCKETS)}), b"#suspect 127.0.0.1:5002\n"]
    )
    held = next_pull_request(EMPTY_DIGEST_PULL, answer)
    assert held == encode_pull(table.digests)
    assert next_pull_request(held, b"#cluster prod\n#same\n") == held
    assert next_pull_request(held, answer) == EMPTY_DIGEST_PULL


def test_occasional_truncation_is_detected() -> None:
    with closing(TableServer(lambda nth: TABLE[:40] if nth % 10 == 0 else TABLE)) as node:
        status, report = run_load(node.address, "--clients", "20", "--pulls", "200", "--processes", "2")
    assert (status, report["pulls"], report["failed"]) == (1, 180, 20)
    assert report["errors"] == {"honest": {"truncated": 20}}


def test_only_clients_with_the_secret_can_pull_from_a_secured_node(tmp_path: Path) -> None:
    secret, other = tmp_path / "cluster.secret", tmp_path / "other.secret"
    for file in (secret, other):
        file.write_text(format_secrets([generate_secret()]))
    with starting(tmp_path) as start:
        node = start(HeadlessNode, free_ports(1)[0], "--secret", str(secret))
        node.wait_event("listener_started")
        few = (node.address, "--clients", "6", "--pulls", "12", "--mix", "honest=1,ask=1,pull=1")
        status, report = run_load(*few, "--secret", str(secret))
        assert "PRIVATE KEY" not in json.dumps(report)
        assert (status, report["pulls"], report["errors"]) == (0, 12, {})
        remedy = "give its cluster's secret with --secret FILE"
        status, out, err = end_load(start_load(*few, "--secret", str(other)))
        assert (status, out) == (1, "")
        assert err == f"gossipd: {node.address} doesn't answer (tls_other_secret): {remedy}\n"
        status, out, err = end_load(start_load(node.address, "--duration-s", "100ms"))
        assert (status, out) == (1, "")
        assert f"{node.address} doesn't answer (tls_required): it requires TLS, so {remedy}" in err


def test_a_table_of_several_tls_records_is_read_to_its_end(tmp_path: Path) -> None:
    secret = tmp_path / "cluster.secret"
    secret.write_text(format_secrets([generate_secret()]))
    few = ("--spawn", "--members", "1500", "--clients", "5", "--pulls", "5")
    status, report = run_load(*few, "--secret", str(secret))
    assert (status, report["pulls"], report["errors"]) == (0, 5, {})


def test_a_changing_table_is_valid() -> None:
    def answer(nth: int) -> bytes:
        return b"#cluster prod\n127.0.0.1:5001,%d,3\n" % (10**9 + nth // 3) + TABLE

    with closing(TableServer(answer)) as node:
        status, report = run_load(node.address, "--clients", "10", "--pulls", "200")
    assert (status, report["pulls"], report["errors"]) == (0, 200, {})


def test_a_silent_target_times_out() -> None:
    with socket.socket() as silent:
        silent.bind((HOST, 0))
        silent.listen()
        address = f"{HOST}:{silent.getsockname()[1]}"
        status, out, err = end_load(start_load(address, "--timeout-s", "0.2"))
    assert (status, out, err) == (1, "", f"gossipd: {address} doesn't answer (timeout)\n")


def test_an_open_loop_does_not_hide_a_stall() -> None:
    def answer(nth: int) -> bytes:
        if nth == 60:
            time.sleep(0.3)  # the stall: 60 pulls come due meanwhile, and there are 4 clients
        return TABLE

    with closing(TableServer(answer)) as node:
        status, report = run_load(node.address, "--clients", "4", "--pulls", "200", "--rate", "200")
    assert (status, report["pulls"]) == (0, 200)
    assert report["latency_ms"]["max"] >= 300
    assert report["latency_ms"]["p90"] >= 100  # timed from when a client was free, four would have been slow
    assert report["late"]["clients_busy"] >= 40
    assert report["elapsed_s"] >= 0.99


def test_a_closed_loop_does_not_pass_a_node_that_hung() -> None:
    def answer(nth: int) -> bytes:
        if nth == 20:
            time.sleep(4.0)
        return TABLE

    limits = ("--expect", "p99<500ms", "--expect", "failed<1%")
    with closing(TableServer(answer)) as node:
        status, report = run_load(node.address, "--clients", "2", "--pulls", "500", *limits)
    assert (status, [each["is_met"] for each in report["expected"]]) == (3, [False, True])


def test_a_closed_loop_does_not_pass_a_node_that_hangs_until_the_end() -> None:
    def behave(conn: socket.socket, peer: peers.FakePeer) -> None:
        if len(peer.client_ips) > 30:
            peer.hold()
        conn.sendall(TABLE)

    with peers.FakePeer(behave) as node:
        args = ("--clients", "1", "--duration-s", "4", "--expect", "failed<10%")
        status, report = run_load(str(node.address), *args)
    assert (status, report["failed"]) == (3, 1)


def test_a_ramp_prints_its_missed_limit_beside_the_json() -> None:
    with closing(TableServer(lambda nth: TABLE)) as node:
        status, out, err = end_load(start_load(node.address, "--ramp", "--expect", "p50<1us", "--json"))
    assert (status, json.loads(out)["target"]) == (3, node.address)
    assert err.startswith("gossipd: expected p50<1us: NO")


def test_a_pause_of_the_node_is_named_and_visible_in_its_second() -> None:
    def answer(nth: int) -> bytes:
        if nth == 20:
            time.sleep(3.0)
        return TABLE

    with closing(TableServer(answer)) as node:
        status, report = run_load(node.address, "--rate", "50", "--pulls", "200", "--processes", "2")
    seconds = report["per_second"]
    assert (status, sum(each["pulls"] for each in seconds)) == (0, 200)
    assert any(each["pulls"] == 0 and each["latency_ms"] is None for each in seconds)
    assert max(each["latency_ms"]["max"] for each in seconds if each["pulls"]) == report["latency_ms"]["max"]
    assert any(note.startswith("The node stalled for") for note in report["notes"])


def test_a_target_that_hangs_does_not_prolong_the_test() -> None:
    with peers.FakePeer(lambda _, peer: peer.hold()) as node:  # not even the preflight pull is answered
        times = ("--duration-s", "500ms", "--timeout-s", "10min", "--rate", "1000")
        status, report = run_load(str(node.address), "--clients", "3", *times, "--expect", "failed<50")
    assert (status, report["errors"]) == (
        3,
        {"honest": {"unanswered": 3}},
    )  # pulls that never started count too
    assert (report["outcomes"]["due"], report["late"]["never_started"]) == (500, 497)


def test_every_pull_that_was_due_has_one_outcome() -> None:
    is_preflight = iter([True])
    numbers = itertools.count(1)

    def behave(conn: socket.socket, peer: peers.FakePeer) -> None:
        # A canary sends nothing, so it gets no number.
        number = 0 if next(is_preflight, False) or not conn.recv(100) else next(numbers)
        if number == 1:
            peers.reset(conn)
        else:
            conn.sendall(TABLE[:40] if number == 4 else TABLE)

    schedule = ("--clients", "1", "--mix", "ask=1", "--rate", "1000", "--pulls", "3")
    with peers.FakePeer(behave) as node:
        status, report = run_load(str(node.address), *schedule)
    assert (status, report["concurrency"]["max"], report["errors"]) == (1, 1, {"ask": {"truncated": 1}})
    assert report["outcomes"] == {"due": 3, "succeeded": 1, "retried": 1, "failed": 1, "unfinished": 0}


def test_a_terminated_test_meets_no_limit() -> None:
    with closing(TableServer(lambda nth: TABLE)) as node:
        load = start_load(node.address, "--clients", "1", "--duration-s", "600", "--expect", "failed<9")
        try:
            wait_until(lambda: node.callers > 10 or load.poll() is not None, "callers")
            load.terminate()
        finally:
            status, out, _ = end_load(load)
    assert status == 3
    assert out.startswith("expected failed<9: NO")


def test_the_target_may_be_the_name_of_a_local_node(spawn, tmp_path) -> None:
    node = spawn(HeadlessNode, free_ports(1)[0], "--name", "loaded-1")
    node.wait_event("control_opened")
    command = [*LOAD, "--clients", "1", "--pulls", "4", "--json"]
    found, missing = (  # with a space, the second name is not looked up in DNS
        launch.run([*command, name], env=environment(tmp_path)) for name in ("loaded-1", "loaded 2")
    )
    assert json.loads(found.stdout)["target"] == node.address
    assert missing.returncode == 2 and "running: loaded-1" in missing.stderr


def test_an_interrupt_prints_the_partial_summary() -> None:
    with closing(TableServer(lambda nth: TABLE)) as node:
        load = start_load(node.address, "--clients", "5", "--duration-s", "600", "--json")
        try:
            wait_until(lambda: node.callers > 100 or load.poll() is not None, "callers")
            load.send_signal(signal.SIGINT)
        finally:
            status, out, err = end_load(load)
    report = json.loads(out)
    assert (status, err, report["interrupted"]) == (130, "", True)
    assert report["pulls"] >= 90


@pytest.mark.parametrize("is_interrupted", [True, False], ids=["Ctrl-C and tee", "head"])
def test_a_report_without_a_reader_goes_to_stderr_only_after_an_interrupt(is_interrupted: bool) -> None:
    length = ("--duration-s", "600") if is_interrupted else ("--pulls", "5")
    with closing(TableServer(lambda nth: TABLE)) as node:
        load = start_load(node.address, "--clients", "1", "--timeout-s", "600", *length)
        try:
            load.stdout.close()
            if is_interrupted:
                wait_until(lambda: node.callers > 100 or load.poll() is not None, "callers")
                load.send_signal(signal.SIGINT)
        finally:
            status, _, err = end_load(load)
    assert (status, err.count("pulls answered"), bool(err)) == (
        130 * is_interrupted,
        is_interrupted,
        is_interrupted,
    )
    assert "BrokenPipe" not in err


def test_hanging_pulls_count_as_errors_after_an_interrupt() -> None:
    hanging: list[socket.socket] = []

    def behave(conn: socket.socket, peer: peers.FakePeer) -> None:
        if len(peer.client_ips) > 100:
            hanging.append(conn)
            peer.hold()
        conn.sendall(TABLE)

    with peers.FakePeer(behave) as node:
        long = ("--duration-s", "600", "--timeout-s", "600")
        load = start_load(str(node.address), "--clients", "5", *long, "--json")
        try:
            wait_until(lambda: len(hanging) >= 5 or load.poll() is not None, "all to hang")
            time.sleep(1.1)  # only pulls pending for over a second count as errors
            load.send_signal(signal.SIGINT)
        finally:
            status, out, _ = end_load(load)
    report = json.loads(out)
    assert (status, report["errors"]) == (1, {"honest": {"unanswered": 5}})


def test_an_interrupt_ends_a_hanging_preflight_pull() -> None:
    with socket.socket() as silent:
        silent.bind((HOST, 0))
        silent.listen()
        load = start_load(f"{HOST}:{silent.getsockname()[1]}", "--json")
        try:
            with silent.accept()[0]:
                load.send_signal(signal.SIGINT)
                status, out, _ = end_load(load)
        finally:
            end_load(load)
    report = json.loads(out)
    assert (status, report["errors"], report["interrupted"]) == (1, {"honest": {"unanswered": 1}}, True)


def test_the_warm_up_is_not_counted() -> None:
    def answer(nth: int) -> bytes:
        if nth == 3:
            time.sleep(1.0)  # a stall during the warm-up, which must not be reported
        return TABLE

    args = ("--clients", "2", "--pulls", "20", "--rate", "200", "--warmup-s", "1.2", "--processes", "2")
    with closing(TableServer(answer)) as node:
        status, report = run_load(node.address, *args)
        assert node.callers > 21  # the preflight pull and 20 are not all
    assert (status, report["pulls"], report["generator"]["processes"]) == (0, 20, 2)
    assert report["latency_ms"]["max"] < 1000
    assert sum(count for _, count in report["histogram_us"]) == 20


def test_more_clients_than_descriptors_gives_a_one_line_error() -> None:
    status, out, err = end_load(start_load("127.0.0.1:5001", "--clients", "500", limit=400))
    assert (status, out) == (2, "")
    assert err.count("\n") == 1
    assert "400 files" in err


FEW = ("--clients", "1", "--pulls", "3")


def certificate_options(directory: Path, mode: str = "require") -> list[str]:
    files = write_tls_files(directory, mode=mode)
    return [f"--set=tls.{key}={getattr(files, key)}" for key in ("mode", "cert", "key", "ca")]


def test_the_clients_take_certificates_as_a_node_does(spawn, tmp_path):
    options = certificate_options(tmp_path / "tls")
    config = tmp_path / "tls.toml"
    config.write_text("".join('{1} = "{2}"\n'.format(*each.split("=", 2)) for each in options))
    node = spawn(HeadlessNode, free_ports(1)[0], *options)
    node.wait_event("listener_started")
    for args in ([node.address, *options], [node.address, f"--config={config}"], ["--spawn", *options]):
        status, report = run_load(*args, *FEW)
        assert (status, report["pulls"]) == (0, 3)


def test_clients_that_prefer_tls_reach_a_plain_node(spawn, tmp_path):
    node = spawn(HeadlessNode, free_ports(1)[0])
    node.wait_event("listener_started")
    status, report = run_load(node.address, *certificate_options(tmp_path, "prefer"), *FEW)
    assert (status, report["pulls"], report["transport"]) == (0, 3, "plaintext")


def test_the_clients_connect_from_the_ip_of_their_pass(spawn, tmp_path):
    secrets = [generate_secret()]
    (tmp_path / "secret").write_text(format_secrets(secrets))
    (tmp_path / "pass").write_text(issue_pass(["127.0.0.2"], secrets))
    node = spawn(HeadlessNode, free_ports(1)[0], "--secret", str(tmp_path / "secret"))
    node.wait_event("listener_started")
    status, report = run_load(node.address, "--secret", str(tmp_path / "pass"), *FEW)
    assert (status, report["pulls"]) == (0, 3)


def test_an_http_port_is_named_with_and_without_tls(spawn, tmp_path):
    port, http = free_ports(2)
    spawn(HeadlessNode, port, "--set", f"http.listen={HOST}:{http}").wait_event("control_opened")
    for options in ([], certificate_options(tmp_path / "tls")):
        status, out, err = end_load(start_load(f"http://{HOST}:{http}", *options, *FEW))
        assert (status, out) == (1, "")
        assert "speaks HTTP" in err and "tls" not in err.lower()


def test_a_killed_worker_is_reported_and_a_hangup_under_nohup_is_ignored(tmp_path):
    with closing(TableServer(lambda nth: TABLE)) as node:
        load = subprocess.Popen(
            ["nohup", *LOAD, node.address, "--clients", "1", "--rate", "50", "--duration-s", "600"],
            env={**os.environ, "MARK": str(tmp_path)},
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )
        try:
            wait_until(lambda: node.callers > 10, "pulls")
            load.send_signal(signal.SIGHUP)
            before = node.callers
            wait_until(lambda: node.callers > before + 10, "pulls after the hangup")
            (worker,) = {*processes_with(f"MARK={tmp_path}")} - {str(load.pid)}
            os.kill(int(worker), signal.SIGKILL)
        finally:
            status, out, err = end_load(load)
    assert (status, err) == (1, "")
    assert "killed by signal 9" in out and "pulls answered" in out and "interrupted" not in out


@pytest.mark.parametrize(
    ("pulls", "duration_s", "limits"), [(20, 600.0, (20, None)), (10**9, 0.5, (None, 0.5))]
)
def test_a_test_with_both_limits_ends_at_the_first(pulls, duration_s, limits) -> None:
    with peers.FakePeer(peers.sends(TABLE)) as node:
        options = parse_options([str(node.address), "--clients", "2", "--processes", "1"])
        options = dataclasses.replace(options, pulls=pulls, duration_s=duration_s)
        summary = measure.run_load(options, node.address, None, Event())
    assert (summary.options.pulls, summary.options.duration_s) == limits
    assert summary.total.pulls > 0 and not summary.is_cut_short

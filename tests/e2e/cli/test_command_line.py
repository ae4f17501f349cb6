"""The command line of real processes: exit statuses, one-line messages, signals, broken outputs."""

import fcntl
import os
import re
import shlex
import signal
import socket
import subprocess
import sys
import time
from pathlib import Path

import pytest

from gossip.cli.main import main
from gossip.common.usage.subcommands import CLI_SUBCOMMANDS
from gossip.common.util.formatting import format_choices, format_value
from gossip.core.adversary.attacks import STRATEGIES
from gossip.version import full_version
from tests.support import launch
from tests.support.polling import wait_until
from tests.support.processes import (
    GOSSIPD,
    HOST,
    ROOT,
    HeadlessNode,
    Node,
    Peer,
    Process,
    Spawn,
    answers,
    environment,
    fetch,
    free_ports,
    settings,
)

FASTER = settings(gossip__interval_s=0.1)
LISTS = "; see --help"
PORT_RULE = "expected ip:port; the port is a whole number from 1 to 65535, without leading zeros"

# The arguments, and the one line that refuses them with exit status 2.
REFUSED = {
    "--bo\ngus\x1b[31m": f"unrecognized arguments: --bo\\ngus\\x1b[31m{LISTS}",
    "--tags role=web": f"--tags: no such option; did you mean --tag?{LISTS}",
    "--tags=role=web": f"--tags=role=web: no such option; did you mean --tag?{LISTS}",
    "--data-dir /tmp/x": f"--data-dir: no such option; use --set node.data_dir=/tmp/x{LISTS}",
    "--http-listen=:8080 --no-shell": (
        f"--http-listen=:8080: no such option; use --set http.listen=:8080{LISTS}"
    ),
    "--urls https://u:pw@example.org/key": f"--urls: no such option; use --set notify.urls=VALUE{LISTS}",
    "--no-shell=yes": f"argument --no-shell: takes no value, found 'yes'{LISTS}",
    "--port 5001": f"--port: no such option; use --listen :5001{LISTS}",
    "--seeds=10.0.0.5:5001": f"--seeds=10.0.0.5:5001: no such option; did you mean --join?{LISTS}",
    "demo --nodse 3": f"--nodse: no such option; did you mean --nodes?{LISTS}",
    "quit": "quit works only in a node's shell; to stop a node, run python gossipd.py leave",
    "-c a.toml members": f"members is a command, so it must come before any option{LISTS}",
    "laeve": f"no such command: laeve; did you mean leave?{LISTS}",
    "atach": f"no such command: atach; did you mean attach?{LISTS}",
    "memebrs --json": f"no such command: memebrs; did you mean members?{LISTS}",
    "ls": f"no such command: ls; did you mean members?{LISTS}",
    "start": f"start is not needed; to start a node, run python gossipd.py --listen ADDRESS{LISTS}",
    "xyzzy": f"no such command: xyzzy{LISTS}",
    "xyzzy --socket web-2": f"no such command: xyzzy{LISTS}",
    "localhost 5001": f"expected IP PORT STATE or none of them, found 'localhost 5001'{LISTS}",
    "127.0.0.1 5001": f"expected IP PORT STATE or none of them, found '127.0.0.1 5001'{LISTS}",
    "127.0.0.1 99999 3": f'IP PORT: node.listen = "127.0.0.1:99999": {PORT_RULE}',
    "127.0.0.1 5001 x": 'STATE: node.state = "x": expected a whole number from 0 to 9',
    "127.0.0.1 5001 3 --listen 127.0.0.1:1": f"give either IP PORT STATE or --listen and --state{LISTS}",
    "--config /no/such": "/no/such: cannot be read (No such file or directory)",
    "--set gossip.interval=1": "--set gossip.interval=1: unknown setting; did you mean gossip.interval_s?",
    "--set gossip.interval_s=x": (
        "--set gossip.interval_s=x: expected a number from 0.02 to 3600; the units are ms, s, min, h and d"
    ),
    "--set gossip.interval_s=0": "--set gossip.interval_s=0: expected a number from 0.02 to 3600",
    "--set node.cluster=a!": (
        "--set node.cluster=a!: expected at most 64 letters, digits, '.', '_' and '-', or nothing"
    ),
    "--tag role": f"expected --tag KEY=VALUE, such as --tag role=db; found 'role'{LISTS}",
    "--tag =db": f"expected --tag KEY=VALUE, such as --tag role=db; found '=db'{LISTS}",
    "--state": f"argument --state: expected one argument{LISTS}",
    "demo --nodes x": f"argument --nodes: expected a whole number, found 'x'{LISTS}",
    "demo --change-every-s x": f"argument --change-every-s: expected a number, found 'x'{LISTS}",
    "demo --nodes 0": f"--nodes must be from 1 to 200, found 0{LISTS}",
    "demo --liars 5": f"--liars must be from 0 to 4, because node 1 is honest; found 5{LISTS}",
    "demo --change-every-s nan": f"--change-every-s must be 0 or more seconds; found nan{LISTS}",
    "demo --attack nope": f'--attack: adversary.strategy = "nope": expected {format_choices(STRATEGIES)}',
    "demo --liars 1 --attack forge --listen 10.0.0.7:5001": (
        "demo --liars 1: expected a node.listen on loopback for forge, not 10.0.0.7:5001, "
        "or adversary.allow_remote = true"
    ),
    "demo --liars 1 --listen 10.0.0.7:5001": (
        "demo --liars 1: expected a node.listen on loopback for forge, not 10.0.0.7:5001, "
        "or adversary.allow_remote = true"
    ),
    "demo --listen 127.0.0.1:65532": (
        'node.listen = "127.0.0.1:65532": the demo needs an ip:port with 4 more ports above it: '
        "the port is a whole number from 1 to 65535, without leading zeros"
    ),
}


def _run(home: Path, *args: str, python: tuple[str, ...] = ()) -> subprocess.CompletedProcess[str]:
    return launch.run([GOSSIPD[0], *python, *GOSSIPD[1:], *args], env=environment(home))


def _cpu_s(pid: int) -> float:
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


# Arguments.


@pytest.mark.parametrize("line", REFUSED, ids=ascii)
def test_wrong_arguments_are_refused_in_one_line(line: str, capfd: pytest.CaptureFixture[str]) -> None:
    try:
        status: object = main(line.split(" "))
    except SystemExit as ended:  # argparse's way to return
        status = ended.code
    assert status == 2
    assert tuple(capfd.readouterr()) == ("", f"gossipd: {REFUSED[line]}\n")


@pytest.mark.parametrize("line", ["--state", "--set gossip.interval_s=0", "demo --nodes 0"])
def test_a_real_process_rejects_wrong_arguments(tmp_path: Path, line: str) -> None:
    ended = _run(tmp_path, *line.split(" "))
    assert (ended.returncode, ended.stdout, ended.stderr) == (2, "", f"gossipd: {REFUSED[line]}\n")


@pytest.mark.parametrize("args", [["--version"], ["version"]])
def test_the_version_is_one_line(tmp_path: Path, args: list[str]) -> None:
    ended = _run(tmp_path, *args)
    assert (ended.returncode, ended.stdout, ended.stderr) == (0, f"gossipd {full_version()}\n", "")


@pytest.mark.parametrize("args", [["--help"], ["help"], ["demo", "--help"], ["help", "demo"]])
def test_help_exits_successfully(tmp_path: Path, args: list[str]) -> None:
    ended = _run(tmp_path, *args)
    assert (ended.returncode, ended.stderr) == (0, "")
    assert "--set SECTION.KEY=VALUE" in ended.stdout


def test_help_groups_all_subcommands_and_shows_examples(tmp_path: Path) -> None:
    blocks = dict(re.findall(r"^(\w[\w ]*):\n((?:  .*\n)+)", _run(tmp_path, "--help").stdout, re.MULTILINE))
    groups = ["inspect", "run a node", "deploy", "test and learn"]
    assert list(blocks) == [*groups, "options", "examples"]
    listed = [line.split()[0] for group in groups for line in blocks[group].splitlines()]
    shell_commands = ["join", "leave", "reload", "retire", "drain", "undrain", "watch"]
    assert listed[:4] == ["members", "status", "services", "checks"]
    assert sorted(listed[4:]) == sorted([*CLI_SUBCOMMANDS, *shell_commands])
    assert "gossipd.py demo\n" in blocks["examples"]
    assert re.search(r"  -c, --config FILE\s", blocks["options"])


@pytest.mark.parametrize("command", [[], ["demo"], ["doctor"], ["notify", "--test"], ["sim"]], ids=str)
def test_c_is_short_for_config(tmp_path: Path, command: list[str]) -> None:
    file = tmp_path / "own.toml"
    own = f'node.listen = "{HOST}:{free_ports(1)[0]}"\ncontrol.socket = "{tmp_path}/s"\n'
    file.write_text(f"{own}[gossip]\ninterval_s = 0\n")
    ended = _run(tmp_path, *command, "-c", str(file))
    assert ended.returncode == 2
    assert ended.stderr.startswith(f"gossipd: {file}: gossip.interval_s = 0: expected a number")


def test_drain_and_undrain_work_without_call(spawn: Spawn, tmp_path: Path) -> None:
    path = str(tmp_path / "s")
    node = spawn(HeadlessNode, free_ports(1)[0], *settings(control__socket=path))
    node.wait_event("control_opened")
    assert _run(tmp_path, "drain", "new", "disk", "--socket", path).returncode == 0
    assert "new disk" in _run(tmp_path, "members", "--json", "--socket", path).stdout
    assert _run(tmp_path, "undrain", "--socket", path).returncode == 0
    assert "new disk" not in _run(tmp_path, "members", "--json", "--socket", path).stdout


def test_legacy_invocation_sets_address_and_state(spawn: Spawn) -> None:
    port = free_ports(1)[0]
    node = spawn(Process, HOST, str(port), "7")
    wait_until(lambda: answers(port), "an answer")
    assert re.fullmatch(rf"127\.0\.0\.1:{port},\d{{10}},7\n#word .+\n", fetch(port).decode())
    node.type(b"?\n")
    node.wait_stdout(f"{HOST}:{port} --> 7\n")
    assert node.stop() == 0


def test_named_options_win_over_set_and_set_over_the_file(spawn: Spawn, tmp_path: Path) -> None:
    port, wrong = free_ports(2)
    file = tmp_path / "own.toml"
    file.write_text(f'[node]\nlisten = "{HOST}:{wrong}"\nstate = 1\n[adversary]\non = true\n')
    overriding = settings(adversary__on="false", node__state=2)
    spawn(Process, "--config", str(file), *overriding, "--listen", f"{HOST}:{port}", "--state", "3")
    wait_until(lambda: answers(port), "an answer")
    assert fetch(port).partition(b"\n")[0].endswith(b",3")


# What prevents a start.


@pytest.mark.parametrize("demo", [False, True])
def test_a_port_in_use_is_a_one_line_error(tmp_path: Path, demo: bool) -> None:
    ports = free_ports(3)
    taken, args = (ports[2], ["demo", "--nodes", "3"]) if demo else (ports[0], [])
    with socket.socket() as other:
        other.bind((HOST, taken))
        other.listen()
        ended = _run(tmp_path, *args, "--listen", f"{HOST}:{ports[0]}", "--log-file", "/dev/null")
    assert ended.stderr == (
        f"gossipd: {HOST}:{taken}: the port is in use; "
        "stop the process using it, or choose another with --listen\n"
    )
    assert (ended.returncode, ended.stdout) == (1, "")


def test_an_address_of_another_host_is_a_one_line_error(tmp_path: Path) -> None:
    ended = _run(tmp_path, "--listen", "192.0.2.1:5001")
    assert ended.stderr == (
        "gossipd: 192.0.2.1:5001: this host has no such address; choose a local address with --listen\n"
    )
    assert (ended.returncode, ended.stdout) == (1, "")


def test_an_unopenable_log_file_is_a_one_line_error(tmp_path: Path) -> None:
    path = str(tmp_path / "no" / "log")
    ended = _run(tmp_path, "--log-file", path)
    assert (
        ended.stderr
        == f"gossipd: log.file = {format_value(path)}: cannot be opened (its directory does not exist)\n"
    )
    assert (ended.returncode, ended.stdout) == (1, "")


@pytest.mark.parametrize(
    "line",
    [
        "follow --once --template hosts --output",
        "install web-1 --package",
        "load --against",
        "sim --node",
        "sim --scorecard --worst",
    ],
)
def test_an_invalid_path_is_a_one_line_error(tmp_path: Path, line: str) -> None:
    ended = _run(tmp_path, *line.split(), "x" * 300)
    assert re.fullmatch("gossipd: .+\n", ended.stderr) and ended.returncode in (1, 2, 3)


def test_messages_name_commands_as_this_installation_runs_them(tmp_path: Path) -> None:
    ended = _run(tmp_path, "--listen", f"{HOST}:{free_ports(1)[0]}", "--secret", "/no/such")
    typed = r"`\S+ \S*gossipd\.py"
    assert re.search(f"expected what {typed} secret` or {typed} pass` printed\n$", ended.stderr)


def test_an_unusable_data_dir_is_a_one_line_error(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    folder = str(tmp_path / "file" / "Übung")
    ended = _run(tmp_path, "--listen", f"{HOST}:{free_ports(1)[0]}", "--set", f"node.data_dir={folder}")
    why = f"{tmp_path}/file is not a directory"
    assert ended.stderr == f"gossipd: node.data_dir = {format_value(folder)}: cannot be used ({why})\n"
    assert (ended.returncode, ended.stdout) == (1, "")


def test_without_a_package_there_is_a_one_line_hint(tmp_path: Path) -> None:
    ended = _run(tmp_path, "--check-config", python=("-S",))
    assert ended.stderr.startswith("gossipd: No module named 'msgspec'; run `make install`, or `")
    assert ended.stderr.endswith(" -r requirements/node.txt`\n")
    assert (ended.returncode, ended.stdout) == (1, "")
    ended = _run(tmp_path, "follow", "--template", "nginx", "--output", "-", python=("-S",))
    assert ended.stderr.startswith("gossipd: No module named 'jinja2'; ")
    assert ended.stderr.endswith(" -r requirements/templates.txt\n")


def test_another_package_called_gossip_does_not_shadow_ours(tmp_path: Path) -> None:
    (tmp_path / "gossip").mkdir()
    (tmp_path / "gossip" / "__init__.py").write_text("raise SystemExit('the other package')\n")
    env = environment(tmp_path) | {"PYTHONPATH": str(tmp_path), "PYTHONSAFEPATH": "1"}
    ended = subprocess.run([*GOSSIPD, "--version"], env=env, capture_output=True, text=True)
    assert (ended.returncode, ended.stdout.split()[:1], ended.stderr) == (0, ["gossipd"], "")


def test_windows_users_are_referred_to_wsl() -> None:
    for start in ("runpy.run_path('gossipd.py', run_name='__main__')", "import gossip"):
        program = f"import os, runpy; os.name = 'nt'; {start}"
        ended = subprocess.run([sys.executable, "-c", program], cwd=ROOT, capture_output=True, text=True)
        assert ended.returncode == 1
        assert re.search("on Windows, run .+ in WSL$", ended.stderr.strip())


# Signals.


def test_ctrl_c_ends_a_start_without_a_traceback(tmp_path: Path) -> None:
    (tmp_path / "argparse.py").write_text("import os, signal\nos.kill(os.getpid(), signal.SIGINT)\n")
    env = environment(tmp_path) | {"PYTHONPATH": str(tmp_path)}
    ended = subprocess.run(GOSSIPD, capture_output=True, stdin=subprocess.DEVNULL, env=env, timeout=60)
    assert (ended.returncode, ended.stderr) == (-signal.SIGINT, b"")


@pytest.mark.parametrize(
    ("module", "command"),
    [
        ("gevent", "--no-shell"),
        ("msgspec", "--check-config"),
        ("structlog", "--no-shell"),
        ("msgspec", "events"),
        ("msgspec", "sim"),
        ("gossip.ops.doctor.command", "doctor"),
    ],
)
def test_ctrl_c_lets_the_imports_finish(tmp_path: Path, module: str, command: str) -> None:
    """An interrupted import can crash Python."""
    program = f"""
import signal, sys
import gossipd

class InterruptingFinder:
    def find_spec(self, name, path, target=None):
        if name == {module!r}:
            signal.raise_signal(signal.SIGINT)

sys.meta_path.insert(0, InterruptingFinder())
print(gossipd.run(), {module!r} in sys.modules)
"""
    listen = ["--listen", f"{HOST}:{free_ports(1)[0]}"] if command.startswith("--") else []
    ended = subprocess.run(
        [sys.executable, "-c", program, command, *listen],
        cwd=ROOT,
        env=environment(tmp_path),
        capture_output=True,
        text=True,
        timeout=60,
    )
    assert (ended.stdout, ended.stderr) == ("130 True\n", "gossipd: interrupted\n")


@pytest.mark.parametrize(
    "line", ["files nginx.j2", "sim --nodes 3 --rounds 1", "inventory", "doctor --listen 127.0.0.1:{port}"]
)
def test_a_command_with_closed_standard_streams_exits_normally(tmp_path: Path, line: str) -> None:
    program = f"{shlex.join(GOSSIPD)} {line.format(port=free_ports(1)[0])}"
    ended = [
        subprocess.run(["sh", "-c", f"{program} {closed}"], env=environment(tmp_path), capture_output=True)
        for closed in ("<&- >&-", "<&- >&- 2>&-", "</dev/null >/dev/null")
    ]
    assert len({each.returncode for each in ended}) == 1
    assert ended[0].stderr == ended[2].stderr


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_a_signal_stops_a_node_gracefully(spawn: Spawn, number: signal.Signals) -> None:
    node = spawn(HeadlessNode, free_ports(1)[0])
    node.wait_event("listener_started")
    node.popen.send_signal(number)
    assert node.wait_exit() == 0
    assert node.events()[-1]["event"] == "node_stopped"
    assert node.stderr == ""


def test_a_background_node_survives_ctrl_c_and_works_with_a_safe_path(spawn: Spawn) -> None:
    """A script's `&` ignores SIGINT, and PYTHONSAFEPATH omits the directory of `gossipd.py`."""
    script = ["sh", "-c", 'trap "" INT; export PYTHONSAFEPATH=1; exec "$@"', "sh"]
    node = spawn(Node, free_ports(1)[0], prefix=script)
    node.wait_event("control_opened")

    def current_round() -> int:
        found = re.search(r"round (\d+)", " ".join(node.ask("status")))
        assert found is not None
        return int(found[1])

    node.popen.send_signal(signal.SIGINT)
    then = current_round()
    wait_until(lambda: current_round() > then + 1, "two more rounds")


def test_sigterm_does_not_wait_for_input(spawn: Spawn) -> None:
    node = spawn(Node, free_ports(1)[0])
    node.wait_event("listener_started")
    assert node.stop() == 0
    assert [event["exit_status"] for event in node.events("node_stopped")] == [0]


@pytest.mark.parametrize("signals", [1, 2])
def test_a_hanging_pull_delays_shutdown_by_at_most_shutdown_s(
    spawn: Spawn, silent: Peer, signals: int
) -> None:
    slow = settings(node__shutdown_s=0.5, pull__pull_timeout_s=60)
    node = spawn(HeadlessNode, free_ports(1)[0], "--join", silent.address, *slow)
    wait_until(lambda: silent.connection_count > 0, "the pull")
    began = time.monotonic()
    for _ in range(signals):
        node.popen.send_signal(signal.SIGTERM)
        wait_until(lambda: not answers(node.port), "the listener's end")
    assert node.wait_exit() == 0
    assert 0.4 < time.monotonic() - began < 60
    assert node.events()[-1]["event"] == "node_stopped"


def test_sigint_with_a_piped_shell_stops_gracefully(spawn: Spawn) -> None:
    node = spawn(Node, free_ports(1)[0])
    node.wait_event("listener_started")
    node.popen.send_signal(signal.SIGINT)
    assert node.wait_exit() == 0
    node.wait_event("node_stopped", exit_status=0)


# Outputs that break or stall.


def _wait_pulls(peer: Peer, more: int) -> None:
    goal = peer.connection_count + more
    wait_until(lambda: peer.connection_count >= goal, f"{more} more pulls")


@pytest.mark.parametrize("is_shell", [False, True])
def test_a_closed_output_neither_ends_the_node_nor_makes_it_spin(spawn: Spawn, is_shell: bool) -> None:
    peer = Peer()
    read_end, write_end = os.pipe()
    try:
        kind = Node if is_shell else HeadlessNode
        node = spawn(kind, free_ports(1)[0], "--join", peer.address, *FASTER, stdout=write_end)
        os.close(write_end)
        if is_shell:
            node.type(b"1\n")
        assert os.read(read_end, 1)  # as `head` does, then it ends
        os.close(read_end)
        if is_shell:
            node.type(b"2\n3\n?\n" * 100)
        _wait_pulls(peer, 3)
        cpu_s, began = _cpu_s(node.popen.pid), time.monotonic()
        _wait_pulls(peer, 5)
        assert _cpu_s(node.popen.pid) - cpu_s < 0.3 * (time.monotonic() - began)
        assert fetch(node.port).startswith(node.address.encode())
        assert node.stop() == 0
        assert "Traceback" not in node.stderr
    finally:
        peer.close()


def test_an_output_that_nobody_reads_does_not_stop_the_node(spawn: Spawn) -> None:
    peer = Peer()
    read_end, write_end = os.pipe()
    try:
        size = fcntl.fcntl(write_end, fcntl.F_SETPIPE_SZ, 4096)
        busy = settings(log__level="debug", gossip__interval_s=0.02, log__buffer_max_events=16)
        node = spawn(HeadlessNode, free_ports(1)[0], "--join", peer.address, *busy, stdout=write_end)
        os.close(write_end)

        def held() -> int:
            return int.from_bytes(fcntl.ioctl(read_end, 0x541B, b"\0" * 4), sys.byteorder)  # FIONREAD

        wait_until(lambda: held() > size - 1024, "a full pipe")
        _wait_pulls(peer, 40)
        assert fetch(node.port).startswith(node.address.encode())
        _wait_pulls(peer, 10)
        assert node.stop() == 0
        assert re.fullmatch(r"gossipd: events lost for stdout: [1-9]\d*\n", node.stderr)
    finally:
        os.close(read_end)
        peer.close()

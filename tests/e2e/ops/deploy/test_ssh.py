"""How `gossipd install` logs in to a host, and what it sends. `make outside` tests with whole hosts."""

import fcntl
import os
import pwd
import re
import shutil
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import nullcontext
from pathlib import Path
from unittest.mock import Mock

import pytest

from gossip.cli.main import main
from gossip.ops.deploy import DeployError, bootstrap, install_command, ssh
from gossip.ops.deploy.fleet import WORKERS_MAX, Fleet, ProgressBoard
from gossip.ops.deploy.host_list import HostSpec, parse_host_list
from gossip.ops.deploy.install_command import RemoteInstaller
from gossip.ops.deploy.ssh import BootstrapSession, LoginPrompt, PromptHandler, UnansweredPromptError
from tests.support import launch
from tests.support.polling import wait_until
from tests.support.processes import GOSSIPD, HOST, ROOT, free_ports
from tests.support.terminal.emulator import Terminal

PATH = os.environ["PATH"]


def nobody(question: LoginPrompt, tried: Sequence[str]) -> str:
    raise AssertionError(f"nobody should be asked: {question.text}")


# The program `ssh` does here what sshd does at the other end: it gives the last argument to a login shell.


@pytest.fixture
def connect_to_host(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Callable[..., BootstrapSession]]:
    """A function that connects to a fake host with the given login shell and replacement programs."""
    made: list[BootstrapSession] = []
    monkeypatch.setenv("SSH_CONNECTION", "192.0.2.1 50000 192.0.2.7 22")

    def connect(
        shell: str, ask: PromptHandler = nobody, path: str = PATH, **programs: str
    ) -> BootstrapSession:
        ssh = f"""for last; do :; done
            printf "Welcome. It is not allowed to enter"
            PATH={tmp_path}/there:{path} exec {shell} -c "$last"
        """
        for name, text in {
            "here/ssh": ssh,
            **{f"there/{name}": text for name, text in programs.items()},
        }.items():
            (tmp_path / name).parent.mkdir(exist_ok=True)
            (tmp_path / name).write_text(f"#!/bin/sh\n{text}\n")
            (tmp_path / name).chmod(0o755)
        monkeypatch.setenv("PATH", f"{tmp_path}/here:{PATH}")
        made.append(BootstrapSession("web-1", ask, use_long_timeout=False))
        return made[-1]

    yield connect
    for remote in made:
        remote.close()


@pytest.mark.parametrize("shell", ["dash", "bash", "busybox sh", "zsh", "fish", "tcsh", "csh", "ksh"])
def test_any_login_shell_will_do(
    shell: str, tmp_path: Path, connect_to_host: Callable[..., BootstrapSession]
) -> None:
    if shutil.which(shell.split()[0]) is None:
        pytest.skip(f"{shell} is missing")
    remote = connect_to_host(shell, id="echo 0")
    assert remote.handshake() and remote.facts.ip == "192.0.2.7"
    # Every user of a host can read a command line.
    program = "import sys\nprint(sys.argv[1:])\nprint('https:' in open('/proc/self/cmdline').read())\n"
    (tmp_path / "gossipd.py").write_text(program)
    remote.use_program(str(tmp_path))
    said: list[str] = []
    remote.run_program(["--set=notify.urls=https://chat/secret"], "", said.append)
    assert said == ["['--set=notify.urls=https://chat/secret']", "False"]


SUDO = """shift
for _ in 1 2; do
    printf "[sudo] password for ada: "
    read -r password
    [ "$password" != right ] || exec "$@"
    echo "Sorry, try again."
done
echo "sudo: 2 incorrect password attempts"; exit 1"""


def test_a_wrong_password_of_sudo_is_asked_for_again(
    connect_to_host: Callable[..., BootstrapSession],
) -> None:
    asked: list[tuple[str, list[str]]] = []

    def answer(question: LoginPrompt, tried: Sequence[str]) -> str:
        asked.append((question.text.splitlines()[0], [*tried]))
        return "right" if tried else "wrong"

    assert connect_to_host("sh", answer, id="echo 1000", sudo=SUDO).handshake()
    assert asked == [
        ("This password will be tried on every host where sudo asks for one.", []),
        ("Sorry, try again.", ["wrong"]),
    ]
    with pytest.raises(DeployError, match=r"^sudo: 2 incorrect password attempts$"):
        connect_to_host("sh", lambda question, tried: "wrong", id="echo 1000", sudo=SUDO).handshake()


def test_the_newest_python_is_found_if_python3_is_too_old(
    tmp_path: Path, connect_to_host: Callable[..., BootstrapSession]
) -> None:
    python = f'echo "${{0##*/}}" >{tmp_path}/used; exec {sys.executable} "$@"'
    programs = {"id": "echo 0", "python3": "exit 1", "python3.41": python, "python3.42": python}
    assert connect_to_host("sh", **programs).handshake()
    assert (tmp_path / "used").read_text() == "python3.42\n"


def test_python_is_found_where_the_manual_puts_it_although_the_path_lacks_that(
    tmp_path, monkeypatch, connect_to_host
):
    script = ssh._START_SCRIPT.replace("/usr/local/bin", f"{tmp_path}/there/local")
    monkeypatch.setattr(ssh, "_START_SCRIPT", script)
    (tmp_path / "there").mkdir()
    python = f'echo "${{0##*/}}" >{tmp_path}/used; exec {sys.executable} "$@"'
    programs = {"id": "echo 0", "python3": "exit 1", "local/python3.41": python, "local/python3.42": python}
    for name in ("sh", "ls", "sort"):
        programs[name] = f'exec {shutil.which(name)} "$@"'
    assert connect_to_host("/bin/sh", path="/nowhere", **programs).handshake()
    assert (tmp_path / "used").read_text() == "python3.42\n"


def test_host_without_python_is_reported(connect_to_host: Callable[..., BootstrapSession]) -> None:
    with pytest.raises(DeployError, match=r"^Python 3\.14 or later is required; install it in "):
        connect_to_host("/bin/sh", path="/nowhere", id="echo 0", sh='exec /bin/sh "$@"').handshake()


@pytest.mark.parametrize(
    ("where", "told"),
    [
        ("web-1", "-- web-1"),
        ("root@10.0.0.7:2222", "-p 2222 -- root@10.0.0.7"),
        ("root@[fd00::7]:2222", "-p 2222 -- root@fd00::7"),
        ("fd00::7", "-- fd00::7"),
        ("ada@example.org@web-1", "-- ada@example.org@web-1"),
        ("ssh://ada@web-1:2222", "-- ssh://ada@web-1:2222"),
    ],
)
def test_ssh_gets_a_port_and_an_ip_as_it_wants_them(
    where: str, told: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "ssh").write_text('#!/bin/sh\necho "${*%% sh -c*}"; exit 1\n')
    (tmp_path / "ssh").chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{PATH}")
    with pytest.raises(DeployError, match=f" -oConnectTimeout=10 {re.escape(told)}$"):
        BootstrapSession(where, nobody, use_long_timeout=False).handshake()


@pytest.mark.parametrize(("configured", "used"), [("none", 10), ("3", 10), ("60", 60)])
def test_a_longer_connect_timeout_in_the_ssh_config_is_kept(
    configured: str, used: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    ssh = f'[ "$1" != -G ] || exec echo connecttimeout {configured}; echo "${{*%% sh -c*}}"; exit 1'
    (tmp_path / "ssh").write_text(f"#!/bin/sh\n{ssh}\n")
    (tmp_path / "ssh").chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{PATH}")
    with pytest.raises(DeployError, match=f" -oConnectTimeout={used} "):
        BootstrapSession("web-1", nobody).handshake()


# Prompts, with a real sshd for this user.

SSHD = """
Port {port}
ListenAddress {host}
HostKey {home}/host
AuthorizedKeysFile {home}/key.pub {home}/locked.pub
PidFile none
StrictModes no
UsePAM no
SetEnv PATH={home}:{path}
"""
SSH = """
Host *
    HostName {host}
    Port {port}
    UserKnownHostsFile {home}/known_hosts
    IdentitiesOnly yes
    IdentityAgent none
Host web-*
    IdentityFile {home}/key
    ProxyJump jump
Host jump
    IdentityFile {home}/locked
"""


@pytest.fixture
def ssh_dir(tmp_path: Path) -> Iterator[Path]:
    """A directory whose `ssh` reaches this host as `web-...`, through a jump host that prompts."""
    sshd = shutil.which("sshd", path=f"{PATH}:/usr/sbin")
    if sshd is None:
        pytest.skip("needs sshd")
    if pwd.getpwuid(os.getuid()).pw_shell.endswith(("nologin", "false")):
        pytest.skip("this user may not log in")
    if os.getuid() == 0:
        Path("/run/sshd").mkdir(exist_ok=True)  # the chroot of root's sshd
    for name, phrase in {"host": "", "key": "", "locked": "opensesame"}.items():
        make = ["ssh-keygen", "-q", "-t", "ed25519", "-N", phrase, "-f", tmp_path / name]
        subprocess.run(make, check=True)
    (port,) = free_ports(1)
    for name, text in {"sshd_config": SSHD, "ssh_config": SSH}.items():
        (tmp_path / name).write_text(text.format(home=tmp_path, host=HOST, port=port, path=PATH))
    (tmp_path / "ssh").write_text(f'#!/bin/sh\nexec {shutil.which("ssh")} -F {tmp_path}/ssh_config "$@"\n')
    (tmp_path / "ssh").chmod(0o755)
    log = tmp_path / "log"
    with log.open("wb") as errors:
        server = subprocess.Popen([sshd, "-D", "-e", "-f", tmp_path / "sshd_config"], stderr=errors)
    try:
        wait_until(lambda: "listening on" in log.read_text(), log.read_text)
        yield tmp_path
    finally:
        server.terminate()
        server.wait()


@pytest.mark.root
def test_jump_host_prompt_is_shown_once_for_two_hosts(ssh_dir: Path, tmp_path: Path) -> None:
    (tmp_path / "id").write_text("#!/bin/sh\necho 0\n")
    (tmp_path / "id").chmod(0o755)
    command = ["env", f"PATH={ssh_dir}:{PATH}", *GOSSIPD, "install", "--dry-run", "web-1", "web-2"]
    terminal = Terminal(tmp_path / "home", command)
    try:
        terminal.wait_line(r"web-\d: Are you sure you want to continue connecting .*")
        terminal.type("yes\r")
        terminal.wait_line(r"web-\d: Enter passphrase for key .*")
        terminal.type("opensesame\r")
        for name in ("web-1", "web-2"):
            terminal.wait_line(rf"{name}  uploading gossipd")
        terminal.type("\x03")
        assert terminal.wait_exit() == 130
        asked = [line for line in terminal.lines() if "Are you sure" in line or "Enter passphrase" in line]
        assert len(asked) == 2 and terminal.lines()[-1] == "gossipd: interrupted"
    finally:
        terminal.close()


@pytest.mark.root
def test_ssh_prompt_is_reported_without_a_terminal(ssh_dir: Path) -> None:
    def said() -> str:
        command = ["env", f"PATH={ssh_dir}:{PATH}", *GOSSIPD, "install", "--dry-run", "web-1"]
        done = launch.run(command)
        assert (done.returncode, done.stderr) == (1, "")
        return done.stdout.splitlines()[0]

    assert said() == (
        "web-1  unknown host key; log in once with ssh and verify the key, "
        "or run the same command in a terminal"
    )
    config = ssh_dir / "ssh_config"
    config.write_text(f"StrictHostKeyChecking accept-new\n{config.read_text()}")
    assert re.fullmatch(
        r"web-1  ssh asks: Enter passphrase for key '.* Use a key and ssh-agent, or .*", said()
    )


@pytest.mark.root
def test_unanswered_passphrase_falls_back_to_the_next_key(
    ssh_dir: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def unanswered(question: LoginPrompt, tried: Sequence[str]) -> str:
        asked.append(question.text)
        raise UnansweredPromptError("nobody is here")

    asked: list[str] = []
    config = (ssh_dir / "ssh_config").read_text()
    (ssh_dir / "ssh_config").write_text(
        f"StrictHostKeyChecking accept-new\n{config}    IdentityFile {ssh_dir}/key\n"
    )
    monkeypatch.setenv("PATH", f"{ssh_dir}:{PATH}")
    remote = BootstrapSession("web-1", unanswered, use_long_timeout=False)
    try:
        assert remote.handshake()
        assert "Enter passphrase" in asked[0]
    finally:
        remote.close()


# Several hosts.


@pytest.mark.parametrize("count", [3, WORKERS_MAX + 3])
def test_a_host_at_which_an_earlier_run_stopped_takes_the_first_turn(
    count: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    names = [f"web-{number}" for number in range(count)]
    ran: list[str] = []

    def reach(fleet: Fleet, name: str, where: str) -> Mock:
        def run(*_: object) -> None:
            ran.append(where)
            raise DeployError("refused before any change")

        facts = Mock(is_unfinished=where == names[-1], programs={"/": "1"}, ip="192.0.2.7", node_address="")
        return Mock(run_program=run, facts=facts, report={})

    monkeypatch.setattr(Fleet, "connect", reach)
    monkeypatch.setattr(install_command, "program_fingerprint", lambda suffix: "1")
    monkeypatch.setattr(install_command, "_SEED_WAIT_S", 0)
    assert RemoteInstaller([*map(HostSpec, names)], lambda *_: []).run() == 1
    assert ran == names[-1:]


@pytest.mark.parametrize("change", ["has_begun", "has_new_package", ""])
def test_no_node_restarts_after_one_that_is_not_ready_again(
    change: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """A failure before any change blocks no other host, and nothing blocks a new host."""

    def reach(fleet: Fleet, name: str, where: str) -> Mock:
        facts = Mock(is_running=where != "new", programs={"/": "1"}, ip="192.0.2.7", node_address="")
        facts.is_unfinished = False
        run = Mock(side_effect=DeployError("not ready: x"))
        return Mock(run_program=run, facts=facts, report={"has_begun": False, "end": "", change: True})

    told: list[tuple[str, str]] = []
    monkeypatch.setattr(ProgressBoard, "update", lambda board, name, text: told.append((name, text)))
    monkeypatch.setattr(Fleet, "connect", reach)
    monkeypatch.setattr(install_command, "program_fingerprint", lambda suffix: "1")
    assert RemoteInstaller([HostSpec(where) for where in ("web-1", "web-2", "new")], lambda *_: []).run() == 1
    *said, advice = capsys.readouterr().out.splitlines()
    assert advice.startswith("3 of 3 failed")
    ended = sorted(line.split("  ")[-1] for line in said)
    if change:
        assert re.fullmatch(r"left unchanged because web-[12] is not ready; .*", ended.pop(0))
    assert all(line.startswith("not ready: x") for line in ended)
    assert sorted(told) == [
        ("web-1", "waiting for other hosts to finish"),
        ("web-2", "waiting for other hosts to finish"),
    ]


# The remote command line.


@pytest.mark.parametrize("command", ["install", "uninstall"])
def test_every_option_is_forwarded_to_the_host(
    command: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """The options come from --help, so none is missed. Those that name local files are not forwarded."""
    told: list[str] = []

    class Recorder(RemoteInstaller):
        def run(self) -> int:
            told[:] = self._build_args(self._hosts[0], Mock(ip="192.0.2.7"), [])
            return 0

    monkeypatch.setattr(install_command, "RemoteInstaller", Recorder)
    with pytest.raises(SystemExit):
        main([command, "--help"])
    options = re.findall(r"^  (--[\w-]+)( [A-Z])?", capsys.readouterr().out, re.MULTILINE)
    here = {"--machines", "--package", "--secret"}
    assert ("--root", " D") in options
    for option, takes_value in options:
        if option not in here:
            assert main([command, "web-1", *([f"{option}=-a b"] if takes_value else [option])]) == 0
            assert told[0] == command and told[1] == (f"{option}=-a b" if takes_value else option)


def test_empty_host_list_does_not_mean_localhost(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(tmp_path)
    Path("machines").write_text("# none yet\n")
    assert main(["uninstall", "--purge", "--dry-run", "--machines", "machines"]) == 2
    assert capsys.readouterr().err == "gossipd: machines: the file lists no hosts\n"


@pytest.mark.parametrize(
    ("line", "args"),
    [
        ('a web-1 role="web"', ["--name", "web-1", "--tag", "role=web"]),
        ("a color=#fff role=web #new", ["--tag", "color=#fff", "--tag", "role=web"]),
        ("a “room=2nd floor” 'note=it\"s'", ["--tag", "room=2nd floor", "--tag", 'note=it"s']),
        ("\ufeffa\u00a0web-1\trole=web\u200b", ["--name", "web-1", "--tag", "role=web"]),
        ("a log.level=debug tags.role=web", ["--set", "log.level=debug", "--set", "tags.role=web"]),
        ("a log.levl=debug", "unknown setting; did you mean log.level"),
        ("a role=‘web’", "is taken literally"),
        ("a note=it's", "missing closing quote"),
        ("a role=rack b", "expected HOST .NAME. .KEY=VALUE"),
        ("a,web-1,role=web", "expected HOST .NAME. .KEY=VALUE"),
        ("<mailto:a@b|a@b>", "expected HOST .NAME. .KEY=VALUE"),
    ],
)
def test_host_list_is_parsed_as_intended_or_rejected(line: str, args: list[str] | str) -> None:
    if isinstance(args, str):
        with pytest.raises(ValueError, match=f"^line 1: .*{args}"):
            parse_host_list([line])
    else:
        assert parse_host_list([line]) == [HostSpec("a", tuple(args))]


# The bootstrap script.


def test_a_program_is_unpacked_where_programs_may_run(monkeypatch: pytest.MonkeyPatch) -> None:
    def statvfs(folder: str) -> os.statvfs_result:
        flags = {"/var/tmp": os.ST_NOEXEC, "/opt": os.ST_RDONLY}.get(folder, 0)
        free = {"/var/tmp": 9, "/opt": 8, "/var/lib": 7}.get(folder, 6)
        return os.statvfs_result((1, 1, 0, 0, free, 0, 0, 0, flags, 255))

    monkeypatch.setattr(os, "statvfs", statvfs)
    monkeypatch.setattr(os, "access", lambda *_: True)
    assert bootstrap.choose_staging_dir() == "/var/lib"
    monkeypatch.setattr(bootstrap, "STAGING_DIRS", ("/var/tmp", "/opt"))
    with pytest.raises(SystemExit, match="read-only or noexec"):
        bootstrap.choose_staging_dir()


@pytest.mark.skipif(shutil.which("apt-get") is None, reason="needs Debian")
@pytest.mark.parametrize("lock", ["lib/dpkg/lock-frontend", "lib/dpkg/lock", "cache/apt/archives/lock"])
def test_a_package_waits_for_another_apt(lock: str, tmp_path: Path) -> None:
    """Nothing is installed: a dependency is missing, or apt only downloads to a test directory."""
    is_fetched = "archives" in lock
    for folder in ("var/lib/dpkg", "var/lib/apt/lists", "var/cache/apt/archives", "etc/apt", "new/DEBIAN"):
        (tmp_path / folder).mkdir(parents=True)
    (tmp_path / "var/lib/dpkg/status").touch()
    fields = "Package: a\nVersion: 1\nArchitecture: all\nMaintainer: a <a@a>\n"
    fields += "" if is_fetched else "Depends: nobody-has\n"
    (tmp_path / "new/DEBIAN/control").write_text(f"{fields}Description: a\n")
    subprocess.run(
        ["dpkg-deb", "--build", tmp_path / "new", tmp_path / "a.deb"], check=True, stdout=subprocess.DEVNULL
    )
    own = f'Dir "{tmp_path}";\nDir::State::status "{tmp_path}/var/lib/dpkg/status";\n'
    own += 'Dir::Bin::dpkg "/bin/false";\nAPT::Get::Download-Only "true";\n' if is_fetched else ""
    (tmp_path / "apt.conf").write_text(own)
    install = (
        "import sys; from gossip.ops.deploy import bootstrap; bootstrap.PACKAGED_SCRIPT = '/'; "
        "print(bootstrap.install_package(sys.argv[1]))"
    )
    output = tmp_path / "output"
    with (tmp_path / "var" / lock).open("w") as held, output.open("w") as stdout:
        fcntl.lockf(held, fcntl.LOCK_EX)
        apt = subprocess.Popen(
            [sys.executable, "-c", install, tmp_path / "a.deb"],
            env={**os.environ, "APT_CONFIG": str(tmp_path / "apt.conf")},
            cwd=ROOT,
            stdout=stdout,
            stderr=subprocess.PIPE,
            text=True,
        )
        wait_until(lambda: "\n" in output.read_text() or apt.poll() is not None, "the first line")
    _, problem = apt.communicate(timeout=60)
    if is_fetched:
        assert (output.read_text(), problem) == ("/\n", "")
    else:
        assert output.read_text().startswith("waiting for the apt lock\n")
        assert "Depends: nobody-has" in problem


def test_host_behind_a_tunnel_reports_its_own_address(monkeypatch: pytest.MonkeyPatch) -> None:
    class Way(nullcontext[None]):
        def __enter__(self) -> Way:
            return self

        def connect(self, address: object) -> None:
            pass

        def getsockname(self) -> tuple[str, int]:
            return "192.0.2.7", 50000

    monkeypatch.setattr(socket, "socket", lambda *_: Way())
    assert bootstrap.reachable_ip("127.0.0.1 50000 127.0.0.1 22") == "192.0.2.7"
    assert bootstrap.reachable_ip("192.0.2.1 50000 192.0.2.8 22") == "192.0.2.8"

"""A real sshd for the current user on a loopback address, and an `ssh` with a config of its own.

The test's nodes listen on the same address, so `gossipd roll --at` reaches each of them over ssh.
"""

import os
import pwd
import shutil
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from tests.support.polling import wait_until
from tests.support.processes import GOSSIPD, HOST, environment, free_ports
from tests.support.terminal.emulator import Terminal

_SSHD_CONFIG = """
Port {port}
ListenAddress {host}
HostKey {home}/host
AuthorizedKeysFile {home}/key.pub
PidFile none
StrictModes no
UsePAM no
SetEnv HOME={home} PATH={home}/there:{path} GOSSIPD_SOCKET_DIR={sockets}
"""
_SSH_CONFIG = """
Host *
    UserKnownHostsFile {home}/known_hosts
    StrictHostKeyChecking accept-new
    IdentityFile {home}/key
    IdentitiesOnly yes
    IdentityAgent none
"""


class SshSite:
    """The operator's side. `home` is also the home directory on the hosts, and `at` the value for `--at`."""

    def __init__(self, home: Path, host: str, port: int) -> None:
        self.home = home
        self.port = port
        self.at = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
        self.path = f"{home}/here:{os.environ['PATH']}"
        self._started: list[subprocess.Popen[bytes]] = []

    def add_program(self, name: str, text: str, side: str = "there") -> None:
        """Put a script first in the PATH of the hosts or, with `side="here"`, of the operator."""
        (self.home / side).mkdir(exist_ok=True)
        (self.home / side / name).write_text(text)
        (self.home / side / name).chmod(0o755)

    def configure_ssh(self, text: str) -> None:
        """Replace the entries that precede the defaults in the operator's ssh config."""
        (self.home / "ssh_config").write_text(text + _SSH_CONFIG.format(home=self.home))

    def start(self, command: str, *args: str) -> tuple[subprocess.Popen[bytes], Path]:
        """Start a gossipd subcommand with `--at` and no terminal. Return it and the file with its output."""
        log = self.home / f"{len(self._started)}.log"
        with log.open("wb") as file:
            process = subprocess.Popen(
                [*GOSSIPD, command, "--at", self.at, *args],
                stdin=subprocess.DEVNULL,
                stdout=file,
                stderr=file,
                env=environment(self.home) | {"PATH": self.path},
            )
        self._started.append(process)
        return process, log

    def run(self, command: str, *args: str, status: int = 0) -> str:
        """Run a subcommand as `start` does, check its exit status, and return its output."""
        process, log = self.start(command, *args)
        assert process.wait() == status, log.read_text()
        return log.read_text()

    def open_terminal(self, command: str, *args: str) -> Terminal:
        """Start a gossipd subcommand with `--at` in a terminal."""
        line = ["env", f"PATH={self.path}", *GOSSIPD, command, "--at", self.at, *args]
        return Terminal(self.home, line)

    def cut_connections(self) -> None:
        """Kill every running `ssh` of the operator."""
        for pid in (self.home / "ssh_pids").read_text().split():
            with suppress(OSError):
                if f"{self.home}/ssh_config" in Path(f"/proc/{pid}/cmdline").read_text():
                    os.kill(int(pid), signal.SIGKILL)

    def close(self) -> None:
        """Kill what the test has started, including what outlives a connection on the hosts."""
        for process in self._started:
            process.kill()
            process.wait()
        for variables in Path("/proc").glob("[0-9]*/environ"):
            with suppress(OSError):
                if f"PATH={self.home}/there:".encode() in variables.read_bytes():
                    os.kill(int(variables.parent.name), signal.SIGKILL)


@contextmanager
def ssh_site(home: Path, host: str = HOST) -> Iterator[SshSite]:
    """Run sshd for the `with` block. Skips the test if that is impossible."""
    path = os.environ["PATH"]
    sshd = shutil.which("sshd", path=f"{path}:/usr/sbin")
    if sshd is None:
        pytest.skip("needs sshd")
    if pwd.getpwuid(os.getuid()).pw_shell.endswith(("nologin", "false")):
        pytest.skip("this user may not log in")
    if os.getuid() == 0:
        Path("/run/sshd").mkdir(exist_ok=True)  # the chroot of root's sshd
    home.mkdir()
    for name in ("host", "key"):
        subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", home / name], check=True)
    site = SshSite(home, host, *free_ports(1))
    sockets = os.environ["GOSSIPD_SOCKET_DIR"]
    config = _SSHD_CONFIG.format(home=home, host=host, port=site.port, path=path, sockets=sockets)
    (home / "sshd_config").write_text(config)
    site.configure_ssh("")
    ssh = f'echo $$ >>{home}/ssh_pids; exec {shutil.which("ssh")} -F {home}/ssh_config "$@"'
    site.add_program("ssh", f"#!/bin/sh\n{ssh}\n", side="here")
    site.add_program("id", "#!/bin/sh\necho 0\n")  # so that no real sudo is needed
    log = home / "sshd.log"
    with log.open("wb") as errors:
        server = subprocess.Popen([sshd, "-D", "-e", "-f", home / "sshd_config"], stderr=errors)
    try:
        wait_until(lambda: "listening on" in log.read_text(), log.read_text)
        yield site
    finally:
        site.close()
        server.terminate()
        server.wait()

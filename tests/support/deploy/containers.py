"""Debian containers with a real systemd, sshd and sudo, on a private network. They end with this process.

Like most users' hosts, they have Debian's own `python3`, which is too old, and `python3.15` beside it.

with container_hosts(3) as site:
    one, two, three = site
    site.run_as_operator(f"gossipd install --set tls.mode=off root@{one.ip} ada@{two.ip}")
    one.run("systemctl reload gossipd")
    site.lan.cut([two])
    three.cut_power()
    three.switch_on()
"""

import os
import shutil
import subprocess
import sys
import tempfile
import zlib
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import cache
from pathlib import Path

import pytest

from gossip.ops.deploy.program_files import pinned_requirements
from tests.outside.programs import (
    CACHE_DIR,
    HOST_PYTHON,
    copy_in_host_python,
    debian,
    fetch_once,
    require_root,
)
from tests.support.hosts.switch import HostsError, Switch
from tests.support.polling import wait_until
from tests.support.processes import GOSSIPD

DISK = "1g"  # per host, in memory
BOOT_S = 300.0  # a dozen at once, on two busy cores
PACKAGES = (
    "systemd,systemd-sysv,dbus,libpam-systemd,python3,python3-venv,openssh-server,sudo,iproute2,curl,procps,"
    "tcsh,fish"
)
_OPERATOR_NUMBER = 250  # the operator's number at the switch
_BOOT = """
set -e
cd "$1"; name=$2 debian=$3
mount -t tmpfs -o size="$4" tmpfs disk
mkdir disk/files disk/work
mount -t overlay overlay -o lowerdir="$debian",upperdir=disk/files,workdir=disk/work root
cp -r given/. root/
tr -d - </proc/sys/kernel/random/uuid >root/etc/machine-id
ssh-keygen -q -t ed25519 -N "" -f root/etc/ssh/ssh_host_ed25519_key
echo "${name##*-}" >root/etc/hostname
echo "127.0.0.1 localhost ${name##*-}" >root/etc/hosts
# systemd ends what else it finds in its cgroup, so it gets one of its own.
for tree in $(sed -n 's/^cgroup2* \\([^ ]*\\) \\(cgroup2\\|.*name=systemd\\).*/\\1/p' /proc/mounts); do
    mkdir -p "$tree/$name"
    echo 0 >"$tree/$name/cgroup.procs"
done
while read -r _; do # a line switches it on
    systemd-nspawn -q -D root --boot --register=no --keep-unit --machine="$name" \\
        --resolv-conf=off --network-namespace-path=/proc/self/ns/net </dev/null || true
done
"""
_SSH = """
IdentityFile {home}/key
UserKnownHostsFile {home}/known_hosts
StrictHostKeyChecking accept-new
"""
_ENVIRONMENT = (
    "env",
    "-i",
    "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
    "HOME=/root",
)


class ContainerHost:
    """One container. Its disk persists while it is powered off."""

    def __init__(self, site: ContainerSite, number: int, disk: str) -> None:
        self.number, self.ip, self.name = number, f"10.9.0.{number}", f"m{number}"
        self._home = site.home / self.name
        for folder in ("disk", "root", "given/root/.ssh"):
            (self._home / folder).mkdir(parents=True)
        shutil.copy(site.home / "key.pub", self._home / "given/root/.ssh/authorized_keys")
        self._disk, self.site = disk, site
        self._long_name = f"gossipd-{site.lan.pid}-{self.name}"  # unique on this computer
        self._pid = 0  # of its systemd

    def plug_in(self) -> None:
        """Create the container and start its first boot, without waiting."""
        own = ["unshare", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
        boot = ["sh", "-c", _BOOT, "sh", str(self._home), self._long_name, str(self.site.image), self._disk]
        with (self._home / "console").open("wb") as console:
            self._power = subprocess.Popen(
                ["setpriv", "--pdeathsig", "KILL", *self.site.netns_prefix(self.number), *own, *boot],
                stdin=subprocess.PIPE,
                stdout=console,
                stderr=console,
            )
        self.press_power_button()

    def press_power_button(self) -> None:
        """Press the power button, and don't wait."""
        assert self._power.stdin is not None
        self._power.stdin.write(b"on\n")
        self._power.stdin.flush()

    def wait_booted(self) -> None:
        """Wait until systemd has started all that it should."""
        wait_until(self._is_booted, lambda: f"{self.name}: {self.console()[-3000:]}", BOOT_S)
        state = self.run("systemctl is-system-running; systemctl --failed --no-legend", status=None)
        assert state == "running\n", f"{self.name}: {state}"

    def _is_booted(self) -> bool:
        assert self._power.poll() is None, f"{self.name} can't run: {self.console()[-3000:]}"
        self._pid = _find_systemd_pid(self._power.pid)
        state = self._pid and self.run("systemctl is-system-running", status=None).strip()
        return state in ("running", "degraded")

    def switch_on(self) -> None:
        """Start it again, and wait until it has booted."""
        self.press_power_button()
        self.wait_booted()

    def shut_down(self) -> None:
        """Let systemd stop every service, and wait until the container is off."""
        self.run("systemctl poweroff", status=None)  # the shutdown may kill this command too
        wait_until(lambda: not _find_systemd_pid(self._power.pid), f"{self.name} still runs")

    def cut_power(self) -> None:
        """Kill every process in the container at once."""
        os.kill(self._pid, 9)
        wait_until(lambda: not _find_systemd_pid(self._power.pid), f"{self.name} still runs")

    @property
    def root(self) -> Path:
        """The running container's root directory, as this process reaches it."""
        return Path(f"/proc/{self._pid}/root")

    def console(self) -> str:
        """Return the container's console output."""
        return (self._home / "console").read_text(errors="replace")

    def run(self, line: str, status: int | None = 0, text: str = "") -> str:
        """Run a line of shell there as root, and return what it prints; None allows any exit status."""
        enter = ["nsenter", "-t", str(self._pid), "-a", *_ENVIRONMENT, "sh", "-c", f"cd; {line}"]
        done = subprocess.run(
            enter, input=text, capture_output=True, text=True, errors="replace", check=False
        )
        said = done.stdout + done.stderr
        assert status in (None, done.returncode), f"{self.name}: {line}: status {done.returncode}\n{said}"
        return said

    def upload(self, file: Path, name: str = "") -> str:
        """Copy a file into root's home there, and return its path."""
        target = f"/root/{name or file.name}"
        enter = ["nsenter", "-t", str(self._pid), "-a", "/bin/sh", "-c", 'cat >"$1"', "sh", target]
        with file.open("rb") as content:
            subprocess.run(enter, stdin=content, check=True)
        return target

    def add_user(self, name: str, password: str = "", shell: str = "/bin/bash") -> None:
        """Add a user who may `sudo` with this password, or with none. The operator's key lets them in."""
        self.run(f"useradd --create-home --groups sudo --shell {shell} {name}")
        self.run(f"cp -r .ssh ~{name}/ && chown -R {name}: ~{name}/.ssh")
        if password:
            self.run("chpasswd", text=f"{name}:{password}\n")
        else:
            self.run(f"echo '{name} ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/{name}")

    def close(self) -> None:
        """Destroy the container."""
        self._power.kill()
        self._power.communicate()
        for tree in Path("/sys/fs/cgroup").glob(f"**/{self._long_name}"):
            wait_until(lambda tree=tree: _try_remove_cgroup(tree), f"{self.name}: something still runs")


class ContainerSite:
    """Containers on one virtual switch, and an operator's workstation whose ssh key they accept."""

    def __init__(self, home: Path, count: int, disk: str, image: Path) -> None:
        self.home = home
        self.image = image
        self.lan = Switch()
        self.ip = f"10.9.0.{_OPERATOR_NUMBER}"
        self.number = _OPERATOR_NUMBER
        self._machines: list[ContainerHost] = []
        self.lan.plug([self])
        subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", home / "key"], check=True)
        (home / "ssh_config").write_text(_SSH.format(home=home))
        (home / "bin").mkdir()
        gossipd = f'#!/bin/sh\nexec {" ".join(GOSSIPD)} "$@"\n'
        programs = {
            name: f'#!/bin/sh\nexec {debian(name)} -F {home}/ssh_config "$@"\n' for name in ("ssh", "scp")
        }
        for name, text in {**programs, "gossipd": gossipd}.items():
            (home / "bin" / name).write_text(text)
            (home / "bin" / name).chmod(0o755)
        self.add(count, disk)

    def __iter__(self) -> Iterator[ContainerHost]:
        return iter(self._machines)

    def add(self, count: int, disk: str = DISK) -> list[ContainerHost]:
        """Add plain Debian hosts, and wait until they have booted."""
        first = len(self._machines) + 1
        added = [ContainerHost(self, number, disk) for number in range(first, first + count)]
        self.lan.plug(added)
        for machine in added:
            machine.plug_in()
            self._machines.append(machine)
        for machine in added:
            machine.wait_booted()
        return added

    def netns_prefix(self, number: int) -> list[str]:
        """Return the command prefix that runs a local program in the network namespace of host `number`."""
        return ["nsenter", f"--net=/proc/{self.lan.pid}/root/run/netns/h{number}"]

    def operator_command(self, line: str) -> list[str]:
        """Return the command that runs a line of shell as the operator does, with `gossipd` and `ssh`."""
        return [
            *self.netns_prefix(_OPERATOR_NUMBER),
            *("env", "PIP_NO_INDEX=1", f"PIP_FIND_LINKS={host_wheels()}"),
            "sh",
            "-c",
            f"PATH={self.home}/bin:$PATH; cd {self.home}; {line}",
        ]

    def run_as_operator(self, line: str, status: int | None = 0) -> str:
        """Run a line as the operator, and return what it prints; None allows any exit status."""
        done = subprocess.run(
            self.operator_command(line), capture_output=True, text=True, stdin=subprocess.DEVNULL, check=False
        )
        said = done.stdout + done.stderr
        assert status in (None, done.returncode), f"{line}: status {done.returncode}\n{said}"
        return said

    def close(self) -> None:
        """Destroy all hosts and their network."""
        for machine in self._machines:
            machine.close()
        self.lan.close()


_has_booted = set[str]()  # disk sizes with which a host has booted


@contextmanager
def container_hosts(count: int = 1, disk: str = DISK, packages: str = PACKAGES) -> Iterator[ContainerSite]:
    """Run `count` hosts for the `with` block. Skips the test if containers cannot start here."""
    image = base_image(packages)
    with tempfile.TemporaryDirectory(prefix="gossipd-", ignore_cleanup_errors=True) as home:
        try:
            site = ContainerSite(Path(home), 0, disk, image)
        except HostsError as error:
            pytest.skip(str(error))
        try:
            _add_or_skip(site, count, disk)
            yield site
        finally:
            site.close()


def _add_or_skip(site: ContainerSite, count: int, disk: str) -> None:
    try:
        site.add(count, disk)
    except AssertionError as error:
        if _has_booted:
            raise
        pytest.skip(f"systemd can't be process 1 here: {str(error)[-300:]}")
    _has_booted.add(disk)


@cache
def base_image(packages: str) -> Path:
    """Return a Debian root file system with these comma-separated packages, downloading it on first use."""
    require_root()
    for program, package in {"systemd-nspawn": "systemd-container", "ssh-keygen": "openssh-client"}.items():
        debian(program, package)
    home = CACHE_DIR / f"debian-{zlib.crc32(f'{HOST_PYTHON} {packages}'.encode()):08x}"
    new = home.with_suffix(".new")
    options = ("--quiet", "--variant=minbase", f"--include={packages}", copy_in_host_python())
    return fetch_once(
        home,
        ["rm", "-rf", new],
        [debian("mmdebstrap"), *options, "bookworm", new],
        ["find", new / "etc/ssh", "-name", "ssh_host_*", "-delete"],  # each host generates its own
        ["ln", "-s", HOST_PYTHON, new / "usr/local/bin"],
        ["mv", new, home],
    )


@cache
def host_wheels() -> Path:
    """Return a directory with what `install` downloads for the hosts' Pythons. The operator has no index."""
    pins = pinned_requirements()
    home = CACHE_DIR / f"wheels-{zlib.crc32(' '.join(pins).encode()):08x}"
    new = home.with_suffix(".new")
    download = [sys.executable, "-m", "pip", "download", "-q", "--no-deps", "--only-binary=:all:", "-d", new]
    downloads = [[*download, f"--python-version={version}", *pins] for version in ("3.11", "3.15")]
    return fetch_once(home, *downloads, ["mv", new, home])


def _find_systemd_pid(above: int) -> int:
    """Return the PID of the container's systemd among `above` and its descendants, or 0."""
    with suppress(OSError):
        status = Path(f"/proc/{above}/status").read_text()
        if status.startswith("Name:\tsystemd\n") and status.partition("NSpid:")[2].split("\n")[0].endswith(
            "\t1"
        ):
            return above
        children = Path(f"/proc/{above}/task/{above}/children").read_text().split()
        return next(filter(None, (_find_systemd_pid(int(child)) for child in children)), 0)
    return 0


def _try_remove_cgroup(tree: Path) -> bool:
    """Remove a cgroup and those in it, whose processes may only just be ending."""
    try:
        for folder, _, _ in os.walk(tree, topdown=False):
            os.rmdir(folder)
    except OSError:
        return False
    return True

"""`gossipd install` on hosts with different shells, disks, passwords and ssh routes."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.outside.test_machines import built
from tests.support.deploy.containers import ContainerSite, container_hosts
from tests.support.polling import wait_until
from tests.support.processes import ROOT
from tests.support.terminal.emulator import Terminal

# Other routes to the first host: with a changed key, with an unknown key, and through a jump host.
WAYS = """
Host changed unknown far
    HostName 10.9.0.1
Host changed
    HostKeyAlias 10.9.0.2
Host unknown
    HostKeyAlias unknown
    StrictHostKeyChecking ask
Host far
    ProxyJump bob@10.9.0.2
Host *
"""
SLOW_TO_TYPE = "LoginGraceTime 3\nMatch User bob\nPubkeyAuthentication no\n"
# Simulates the updates that a new host runs in its first minutes.
UPDATES = """
import fcntl, os, time
file = open("/var/lib/dpkg/lock-frontend", "w")
fcntl.lockf(file, fcntl.LOCK_EX)
os.mkdir("/begun")
while not os.path.exists("/done"):
    time.sleep(0.1)
"""


@pytest.fixture(scope="module")
def site() -> Iterator[ContainerSite]:
    with container_hosts(3) as site:
        ways = site.home / "ssh_config"
        ways.write_text(WAYS + ways.read_text())
        for machine in site:
            site.run_as_operator(f"ssh root@{machine.ip} true")  # whose keys are known from now on
        site.run_as_operator("gossipd secret > secret")
        yield site


@contextmanager
def typed(site: ContainerSite, home: Path, line: str) -> Iterator[Terminal]:
    """Run a line at a terminal."""
    terminal = Terminal(home, site.operator_command(line))
    try:
        yield terminal
    finally:
        terminal.close()


def test_different_hosts_form_a_cluster_and_each_password_is_typed_once(
    site: ContainerSite, tmp_path: Path
) -> None:
    bash, fish, tcsh = site
    bash.add_user("ada", "one")
    bash.run("printf 'printf \"Welcome, \"\\n' >~ada/.bashrc")
    bash.run("echo 'Defaults umask=0077, umask_override' >/etc/sudoers.d/private")
    fish.add_user("ada", "one", "/usr/bin/fish")
    fish.run("for each in /tmp /var/tmp; do mount -t tmpfs -o noexec tmpfs $each; done")
    tcsh.add_user("ada", "two", "/usr/bin/tcsh")
    everybody = " ".join(f"ada@{machine.ip}" for machine in site)
    passwords = {bash.ip: "one", fish.ip: "one", tcsh.ip: "two"}
    with typed(site, tmp_path, f"gossipd install --secret secret {everybody}") as terminal:
        first = terminal.wait_line(r"ada@(\S+): \[sudo\] password for ada:")[1]
        terminal.type(f"{passwords[first]}\r")
        other = terminal.wait_line(rf"ada@(?!{first})(\S+): \[sudo\] password for ada:")[1]
        terminal.type(f"{passwords[other]}\r")
        assert terminal.wait_exit() == 0, "\n".join(terminal.lines())
        said = terminal.lines()
    assert sum("password for" in line for line in said) == 2
    assert [line.split()[1:] for line in said[-3:]] == [["joined", "the", "cluster"]] * 3
    assert bash.run("gossipd call members").count(" healthy") == 3


@pytest.mark.parametrize(
    ("where", "advice"),
    [
        (
            "changed",
            "the host key has changed, for example after a reinstall; if you expected this, remove the old",
        ),
        ("unknown", "unknown host key; log in once with ssh and verify the key, or run the same "),
        ("nobody@10.9.0.3", "this user may not log in; specify another as USER@HOST"),
        (
            "rita@10.9.0.3",
            "sudo requires a terminal; log in as root, or set `Defaults !requiretty` in the host's ",
        ),
        (
            "carl@10.9.0.3",
            "sudo requires a password; log in as root, allow passwordless sudo (NOPASSWD), or ",
        ),
    ],
)
def test_failures_include_advice(site: ContainerSite, where: str, advice: str) -> None:
    *_, last = site
    if where.startswith("nobody"):
        last.run("mkdir /var/nobody && cp -r .ssh /var/nobody && chown -R nobody /var/nobody")
        last.run("usermod --home /var/nobody nobody")
    elif where.startswith("rita"):
        last.add_user("rita")
        last.run("echo 'Defaults:rita requiretty' >/etc/sudoers.d/tty")
    elif where.startswith("carl"):
        last.add_user("carl", "three")
    said = site.run_as_operator(f"gossipd install --dry-run {where}", status=1).splitlines()
    assert said[0].startswith(f"{where}  {advice}") and len(said) == 2


def test_user_without_sudo_gets_an_explanation(site: ContainerSite, tmp_path: Path) -> None:
    *_, last = site
    last.add_user("eve", "four")
    last.run("gpasswd --delete eve sudo")
    with typed(site, tmp_path, f"gossipd install --dry-run eve@{last.ip}") as terminal:
        terminal.wait_line(r"eve@\S+: .* password for eve:")
        terminal.type("four\r")
        assert terminal.wait_exit() == 1
        assert terminal.lines()[-2].endswith(
            "eve may not use sudo on this host; log in as root or as a user with sudo rights"
        )


def test_jump_host_prompt_may_outlast_the_connect_timeout(site: ContainerSite, tmp_path: Path) -> None:
    _, jump, _ = site
    jump.add_user("bob", "five")
    jump.run("cat >/etc/ssh/sshd_config.d/bob.conf && systemctl restart ssh", text=SLOW_TO_TYPE)
    with typed(site, tmp_path, "gossipd install --dry-run --set tls.mode=off root@far") as terminal:
        terminal.wait_line(r"root@far: bob@10\.9\.0\.2's password:")
        wait_until(lambda: not jump.run("ss -Ht state established sport = :22"), "it waits for ever")
        terminal.type("five\r")
        assert terminal.wait_exit() == 0, "\n".join(terminal.lines())
        assert sum("password" in line for line in terminal.lines()) == 1


@pytest.mark.long
def test_uninstall_with_root_option_leaves_the_hosts_own_service(site: ContainerSite) -> None:
    first, *_ = site
    site.run_as_operator(f"gossipd install --secret secret root@{first.ip}")
    first.run("mkdir -p /srv/image/etc /srv/image/usr/bin && cp /etc/passwd /etc/group /srv/image/etc")
    first.run("cp -P /usr/local/bin/python3* /srv/image/usr/bin")
    site.run_as_operator(f"gossipd install --root /srv/image --secret secret root@{first.ip}")
    first.run("test -e /srv/image/etc/gossipd/gossipd.toml")
    site.run_as_operator(f"gossipd uninstall --purge --root /srv/image root@{first.ip}")
    first.run("test ! -e /srv/image/etc/gossipd && systemctl is-active gossipd")


@pytest.mark.long
def test_package_is_uploaded_and_waits_for_a_new_hosts_updates(site: ContainerSite, tmp_path: Path) -> None:
    first, *_ = site
    package = built(ROOT, tmp_path)
    first.run(f"setsid python3 -c '{UPDATES}' >/dev/null 2>&1 & until [ -e /begun ]; do :; done")
    with typed(
        site, tmp_path, f"gossipd install --secret secret --package {package} root@{first.ip}"
    ) as terminal:
        terminal.wait_line(r"root@\S+  waiting for the apt lock")
        first.run("touch /done")
        assert terminal.wait_exit() == 0, "\n".join(terminal.lines())
    assert "install ok installed" in first.run("dpkg-query --show --showformat='${Status}' gossipd")
    first.run("systemctl is-active gossipd")

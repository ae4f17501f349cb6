"""The manual's claims about installing and operating the service, on Debian with a real systemd."""

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import pytest

from tests.compat.released_version import PREVIOUS
from tests.outside.programs import HOST_PYTHON, debian, host_python
from tests.support.deploy.containers import ContainerHost, ContainerSite, container_hosts
from tests.support.deploy.used_clone import copy_project
from tests.support.doc_samples import sample
from tests.support.polling import wait_until
from tests.support.processes import ROOT

DEBIANS_PYTHON = "/usr/bin/python3"
LAST_FOR_DEBIANS_PYTHON = "c78527a9"  # 0.17.0
FIND = "find / -xdev -name '*gossipd*' -not -path '/root/*' -not -path '/tmp/*' -not -path '/var/tmp/*'"
UNITS = "/etc/systemd/system"
OPEN = "--set tls.mode=off"  # a first installation without a secret needs this
INSTALL = "apt-get install --yes --quiet --allow-downgrades"
KEY = 'grep -o \'"secret":"[^"]*\' /var/lib/gossipd/*.json'  # identifies the node to its peers
ATTACH = """
from gossip import Cluster, Refused
with Cluster.attach() as cluster:
    print([member.name for member in cluster.members()])
    for change in (lambda: cluster.set_state(3), lambda: cluster.answers("load")(str)):
        try:
            change()
        except Refused:
            print("refused")
"""
LEAVES_A_PROGRAM = "#!/bin/sh\nsetsid sleep 1000 >/dev/null 2>&1 &\n"


def built(source: Path, directory: Path, python: str = "") -> Path:
    """Build the Debian package of a version into `directory`, by default for the hosts' newer Python."""
    # The lock lasts until the copy is made, because another test's build would delete the package.
    build = f'make deb DEB_PYTHON={python or host_python()} && cp dist/*.deb "$0"'
    command = ["flock", source, "sh", "-c", build, directory]
    environment = {name: value for name, value in os.environ.items() if not name.startswith("MAKE")}
    made = subprocess.run(command, cwd=source, env=environment, capture_output=True, text=True)
    assert made.returncode == 0, made.stdout + made.stderr
    (package,) = directory.glob("*.deb")
    return package


@pytest.fixture(scope="module")
def package(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return built(ROOT, tmp_path_factory.mktemp("package"))


@pytest.fixture
def site() -> Iterator[ContainerSite]:
    with container_hosts() as site:
        yield site


@pytest.fixture
def machine(site: ContainerSite) -> ContainerHost:
    (machine,) = site
    return machine


@pytest.fixture(scope="module")
def packaged(package: Path) -> Iterator[ContainerHost]:
    """A host with the package installed, shared by the tests of one process."""
    with container_hosts() as site:
        (machine,) = site
        machine.run(f"{INSTALL} {machine.upload(package)}")
        yield machine


@pytest.fixture
def serving(packaged: ContainerHost) -> ContainerHost:
    """A host with a freshly installed service whose node has state 7."""
    packaged.run(f"gossipd uninstall --purge; gossipd install {OPEN} --listen {packaged.ip}")
    packaged.run("gossipd call state 7")
    return packaged


def state_of(machine: ContainerHost) -> str:
    """Return the state that the node reports for itself, if it responds."""
    row = machine.run("gossipd call members", status=None).splitlines()[-1].split()
    return row[row.index(f"{machine.ip}:5001") + 1] if f"{machine.ip}:5001" in row else ""


def has_restarted(machine: ContainerHost, before: str) -> bool:
    """Return whether the service has another process than before, and is up."""
    shown = machine.run("systemctl show --property=MainPID gossipd")
    return shown != before and machine.run("systemctl is-active gossipd", status=None) == "active\n"


def assert_kept(machine: ContainerHost, key: str) -> None:
    """Assert that a node is unchanged after another release has taken over."""
    wait_until(lambda: state_of(machine) == "7", lambda: machine.run("journalctl -u gossipd"))
    assert "10.9.0.77:5001" in machine.run("gossipd call blacklist")
    machine.run("systemctl restart gossipd")  # it has written its data, too
    assert state_of(machine) == "7" and machine.run(KEY) == key


def is_fully_purged(machine: ContainerHost) -> bool:
    """Return whether the service's user and group, and all programs that hooks started, are gone."""
    return "gossipd" not in machine.run("getent passwd; getent group") and "sleep" not in machine.run("ps -e")


def edit(machine: ContainerHost, *lines: str) -> None:
    """Change the unit as `systemctl edit gossipd` does."""
    text = "\n".join(["[Service]", *lines, ""])
    machine.run(
        f"mkdir -p {UNITS}/gossipd.service.d; cat >{UNITS}/gossipd.service.d/override.conf", text=text
    )
    machine.run("systemctl daemon-reload")


def test_a_package_is_installed_set_up_reloaded_and_purged(machine: ContainerHost, package: Path) -> None:
    before = machine.run(FIND)
    machine.run("groupadd gossipd")  # grants read access
    machine.run(f"{INSTALL} {machine.upload(package)}")
    assert (
        machine.run("systemctl is-enabled gossipd; systemctl is-active gossipd", 3) == "enabled\ninactive\n"
    )
    machine.run("gossipd secret >secret")
    setting = "hooks.run=member-join=/usr/local/bin/hook"
    machine.run("cat >/usr/local/bin/hook; chmod +x /usr/local/bin/hook", text=LEAVES_A_PROGRAM)
    made = machine.run(f"gossipd install --secret secret --name web-1 --set {setting}")
    assert made.endswith("started the service\nweb-1 is running, but has no peers yet\n")
    assert machine.run("gossipd install") == "web-1 is running, but has no peers yet\n"

    as_user = "runuser -u www-data --"
    refused = "only gossipd, root and members of the group gossipd can access"
    assert refused in machine.run(f"{as_user} gossipd call members", status=3)
    machine.run("usermod -aG gossipd www-data")
    assert "web-1" in machine.run(f"{as_user} gossipd call members")
    assert "only gossipd and root" in machine.run(f"{as_user} gossipd call state 7", status=1)
    attached = machine.run(f"{as_user} /usr/lib/gossipd/bin/python -", text=ATTACH)
    assert attached == "['web-1']\nrefused\nrefused\n"
    assert "to fix" not in machine.run("gossipd doctor")
    machine.run("sed -i 's/web-1/web-2/' /etc/gossipd/gossipd.toml; systemctl reload gossipd")
    wait_until(lambda: "web-2" in machine.run("gossipd call members"), "the settings aren't taken")
    machine.run("echo '[nonsense]' >>/etc/gossipd/gossipd.toml")
    assert "failed" in machine.run("systemctl reload gossipd", status=1)
    assert "nonsense" in machine.run("gossipd status", status=None)
    assert "web-2" in machine.run("gossipd call members")

    other = f"gossipd --no-shell --secret secret --listen {machine.ip}:5002 --join {machine.ip}"
    machine.run(f"timeout 60 {other} >/dev/null 2>&1 &")
    wait_until(lambda: "sleep" in machine.run("ps -u gossipd -o comm=", status=None), "the hook didn't run")
    machine.run("apt-get remove --yes gossipd")
    assert machine.run("ls /etc/gossipd /var/lib/gossipd | grep -c 'toml\\|json'") == "2\n"
    machine.run("apt-get purge --yes gossipd")
    assert machine.run(FIND) == before and is_fully_purged(machine)


def test_purge_over_ssh_removes_everything(site: ContainerSite, machine: ContainerHost) -> None:
    machine.run("mkdir /var/lib/gossipd; mount -t tmpfs tmpfs /var/lib/gossipd")  # a mount point
    before = machine.run(FIND)
    machine.run("cat >/usr/local/bin/hook; chmod +x /usr/local/bin/hook", text=LEAVES_A_PROGRAM)
    hook = "hooks.run=member-join=/usr/local/bin/hook"
    assert "1 of 1 failed" not in site.run_as_operator(
        f"gossipd install {OPEN} --set {hook} root@{machine.ip}"
    )
    site.run_as_operator(
        f"timeout 60 gossipd --no-shell --listen {site.ip}:5001 --join {machine.ip} >/dev/null 2>&1 &"
    )
    wait_until(lambda: "sleep" in machine.run("ps -e"), "the hook didn't run")
    edit(machine, "Environment=LANG=C.UTF-8")
    site.run_as_operator(f"gossipd uninstall --purge root@{machine.ip}")
    assert machine.run(f"{FIND}; ls /var/lib/gossipd") == before and is_fully_purged(machine)


def test_node_restarts_with_its_state_after_any_kind_of_exit(serving: ContainerHost) -> None:
    edit(serving, "WatchdogSec=2", "RestartSec=0")
    serving.run("systemctl restart gossipd")  # which also saves it
    for signal in ("KILL", "STOP"):
        before = serving.run("systemctl show --property=MainPID gossipd")
        serving.run(f"systemctl kill --signal={signal} gossipd")
        wait_until(partial(has_restarted, serving, before), lambda: serving.run("journalctl -u gossipd"))
        assert state_of(serving) == "7"
    serving.cut_power()
    serving.switch_on()
    assert state_of(serving) == "7"


def test_host_umask_does_not_affect_program_permissions(site: ContainerSite) -> None:
    private, open_to_all = both = [*site, *site.add(1)]
    for machine, umask in ((private, "077"), (open_to_all, "000")):
        machine.run(f"sed -i 's/^UMASK.*/UMASK {umask}/' /etc/login.defs")
        machine.run("echo 'session optional pam_umask.so' >>/etc/pam.d/common-session")
        assert site.run_as_operator(f"ssh root@{machine.ip} umask").split()[0] == f"0{umask}"
    site.run_as_operator(f"gossipd install {OPEN} {' '.join(f'root@{machine.ip}' for machine in both)}")
    for machine in both:
        assert machine.run("runuser -u www-data -- gossipd --version").startswith("gossipd ")
        assert machine.run("find /opt /etc/gossipd /usr/local /var/lib/gossipd -perm -o+w -not -type l") == ""


def test_a_full_disk_stops_an_upgrade_but_not_the_node(
    serving: ContainerHost, package: Path, tmp_path: Path
) -> None:
    newer = copy_project(tmp_path / "newer")  # the same program would not be uploaded
    with (newer / "gossipd.py").open("a") as script:
        script.write("# changed\n")
    settings = serving.run("cat /etc/gossipd/gossipd.toml")
    serving.run("systemctl restart gossipd; fallocate --length $(df --output=avail -B1 / | tail -1) /full")
    assert "the disk is full" in serving.run("gossipd install --name web-1", status=1)
    upgrade = f"{INSTALL} --reinstall /root/{package.name}"
    assert "No space left" in serving.run(upgrade, status=100)
    over_ssh = f"{sys.executable} {newer}/gossipd.py install root@{serving.ip}"
    assert "the disk is full" in serving.site.run_as_operator(over_ssh, status=1)
    serving.run("systemctl restart gossipd")
    assert serving.run("cat /etc/gossipd/gossipd.toml") == settings and state_of(serving) == "7"
    serving.run(f"rm /full; {upgrade}; gossipd install --name web-1")
    assert "web-1" in serving.run("gossipd call members") and state_of(serving) == "7"


@pytest.mark.long
def test_a_package_takes_over_from_an_installation_without_one(
    site: ContainerSite, machine: ContainerHost, package: Path
) -> None:
    site.run_as_operator(f"gossipd install {OPEN} --name web-1 root@{machine.ip}")
    machine.run("gossipd call state 7")
    machine.run(f"{INSTALL} {machine.upload(package)}")
    assert "ExecStart=/usr/lib/gossipd/" in machine.run("systemctl cat gossipd")
    assert machine.run("command -v gossipd; ls /opt") == "/usr/bin/gossipd\n"
    wait_until(lambda: state_of(machine) == "7", lambda: machine.run("journalctl -u gossipd"))


def test_symlinked_settings_stay_in_place_and_are_not_world_readable(serving: ContainerHost) -> None:
    serving.run(
        "cd /etc/gossipd; mv gossipd.toml /srv; chmod 644 /srv/gossipd.toml; ln -s /srv/gossipd.toml ."
    )
    chat = "notify.urls=https://hooks.example/services/B0123KEY4567"
    assert serving.run(f"gossipd install --set {chat}").startswith("changed /etc/gossipd/gossipd.toml\n")
    assert "hooks.example" in serving.run("cat /srv/gossipd.toml")
    assert serving.run("stat --format='%a %U %G' /srv/gossipd.toml") == "640 root gossipd\n"
    assert "changed" not in serving.run("gossipd install")


def test_install_knows_the_variables_that_a_restart_gives(serving: ContainerHost) -> None:
    serving.run("echo GONE=1 >/etc/default/gossipd")
    edit(
        serving, "EnvironmentFile=/etc/default/gossipd", "EnvironmentFile=-/none", r"Environment='A=a $b\\c'"
    )
    serving.run("systemctl restart gossipd; echo WEB=5102 >/etc/default/gossipd")
    assert "GONE is not set" in serving.run("gossipd install --tag 'gone=${GONE}'", status=2)
    serving.run("""sed -i 's/:5101"/:${WEB:-5101}"/' /etc/gossipd/gossipd.toml""")
    assert "warning: /etc" not in serving.run("gossipd install --tag 'a=${A}'")
    assert serving.run("curl -s 127.0.0.1:5102/readyz") == "ready\n"


def test_apt_restarts_a_node_only_if_the_new_version_accepts_its_settings(
    serving: ContainerHost, package: Path
) -> None:
    upgrade = f"{INSTALL} --reinstall {serving.upload(package)}"
    edit(serving, "Environment=ROLE=web")
    serving.run("gossipd install --tag 'role=${ROLE}'")
    before = serving.run("systemctl show --property=MainPID gossipd")
    serving.run(upgrade)
    assert has_restarted(serving, before)

    before = serving.run("systemctl show --property=MainPID gossipd")
    serving.run("""sed -i 's/{ROLE}/{ROEL}/' /etc/gossipd/gossipd.toml""")
    said = serving.run(upgrade)
    assert "ROEL is not set" in said and "previous version keeps running" in said
    assert serving.run("systemctl show --property=MainPID gossipd") == before


def test_a_package_leaves_the_restart_to_install(
    site: ContainerSite, machine: ContainerHost, package: Path
) -> None:
    site.run_as_operator(f"gossipd install {OPEN} --set checks.shop=exec:true root@{machine.ip}")
    before = machine.run("systemctl show --property=MainPID gossipd")
    upgrade = f"gossipd install --package {package} root@{machine.ip}"
    assert "would install" in site.run_as_operator(f"{upgrade} --dry-run")
    machine.run("test ! -e /usr/lib/gossipd")
    said = site.run_as_operator(f"{upgrade} --tag 'role=${{UNSET}}'", status=1)
    assert "the old node still runs" in said
    assert machine.run("systemctl show --property=MainPID gossipd") == before
    assert "health check shop fails" in site.run_as_operator(
        f"{upgrade} --set checks.shop=exec:false", status=1
    )


def test_failed_start_reports_its_own_reason(serving: ContainerHost) -> None:
    edit(serving, "ExecStart=", "ExecStart=/usr/bin/python3 /opt/gossipd/lib/gossipd.py")
    said = serving.run("gossipd install --name web-1", status=1)
    assert "can't open file '/opt/gossipd/lib/gossipd.py'" in said and "override.conf" in said


def test_the_manuals_override_allows_dns_on_port_53(machine: ContainerHost, package: Path) -> None:
    dig = f"{debian('dig', 'bind9-dnsutils')} @{machine.ip}"
    install = f"gossipd install {OPEN} --name web-1 --listen {machine.ip} --set dns.listen={machine.ip}:53"
    machine.run(f"{INSTALL} {machine.upload(package)}")
    assert "not allowed to listen there" in machine.run(install, status=1)
    edit(machine, sample("systemd").removeprefix("[Service]\n"))
    machine.run(install)
    for transport in ("+notcp", "+tcp"):
        assert "status: REFUSED" in machine.site.run_as_operator(f"{dig} {transport} example.org")


# The latest release. Its whole source is in the history, which not every copy has.

HISTORY = os.environ.get("GOSSIPD_HISTORY", ROOT)  # `.ci/run` works in a copy, and names the clone here
DIGEST_MODULES = "find . -name '*.py' -not -path './manual/*' -not -path './shipped/*' -exec sha256sum {} +"


def source_of(commit: str, home: Path) -> Path:
    """Return the files of a version."""
    folder = home / commit
    folder.mkdir()
    packed = subprocess.run(["git", "archive", commit], cwd=HISTORY, capture_output=True, check=False)
    if packed.returncode:
        pytest.skip(f"this copy has no history with {commit}")
    subprocess.run(["tar", "-x", "-C", folder], input=packed.stdout, check=True)
    return folder


def assert_has_modules(machine: ContainerHost, directory: str, source: Path) -> None:
    """Assert that a host has exactly the modules of `source`. Two versions may have the same number."""
    expected = subprocess.check_output(DIGEST_MODULES, shell=True, cwd=source / "gossip", text=True)
    installed = machine.run(f"cd {directory}/gossip && {DIGEST_MODULES}")
    assert {*installed.splitlines()} == {*expected.splitlines()}


def copy_by_hand(machine: ContainerHost, source: Path, python: str = "python3.15") -> None:
    """Put a version into /opt/gossipd, with the environment in which `built` has made its package."""
    packed = source.parent / "copied.tar"
    names = ["gossip", "config", "docs", "gossipd.py", "requirements", "requirements.txt"]
    subprocess.run(["tar", "-C", source, "-cf", packed, *names], check=True)
    environment = source / ".venv-deb"
    subprocess.run(
        ["tar", "-C", environment, "-rf", packed, "--transform=s,^lib,.venv/lib,", "lib"], check=True
    )
    machine.run(
        f"rm -rf /opt/gossipd; mkdir /opt/gossipd && tar -C /opt/gossipd -xf {machine.upload(packed)}"
    )
    machine.run(f"{python} -m venv --without-pip /opt/gossipd/.venv")


def read_pid(machine):
    return machine.run("systemctl show -P MainPID gossipd")


def running_python(machine):
    """Return the name of the interpreter that the service's process runs."""
    return Path(machine.run("readlink /proc/$(systemctl show -P MainPID gossipd)/exe").strip()).name


@contextmanager
def without_newer_python(machine):
    """Hide the host's newer Python. Afterwards, assert that its service and program are untouched."""
    describe = f"systemctl show -P MainPID gossipd; {FIND} -not -path '/var/lib/*' | sort; gossipd --version"
    before = machine.run(describe)
    machine.run(f"mv {HOST_PYTHON} /root/python")
    yield
    machine.run(f"mv /root/python {HOST_PYTHON}")
    assert machine.run(describe) == before


@pytest.mark.long
def test_a_release_upgrades_and_rolls_back_with_packages(site, machine, package, tmp_path):
    released = source_of(PREVIOUS.commit, tmp_path)
    # In a copy without history, today's code has the release's number too, and apt would install nothing.
    version = released / "gossip/version.py"
    version.write_text(version.read_text().replace(f'"{PREVIOUS.version}"', f'"{PREVIOUS.version}.dev0"'))
    older_package = built(released, tmp_path)
    older = machine.upload(older_package, "gossipd_older.deb")
    machine.run(f"{INSTALL} {older}; gossipd install {OPEN} --listen {machine.ip}")
    machine.run("gossipd call state 7; gossipd call block 10.9.0.77:5001; systemctl restart gossipd")
    key = machine.run(KEY)
    newer = machine.upload(package)
    over_ssh = f"gossipd install root@{machine.ip} --package"
    with without_newer_python(machine):
        refusal = f"this package needs Python 3.15 at {HOST_PYTHON}"
        assert refusal in machine.run(f"{INSTALL} {newer}", status=100)
        assert refusal in site.run_as_operator(f"{over_ssh} {package}", status=1)
    for run, line, source in (
        (machine.run, f"{INSTALL} {newer}", ROOT),
        (machine.run, f"{INSTALL} {older}", released),
        (site.run_as_operator, f"{over_ssh} {package}", ROOT),
        (site.run_as_operator, f"{over_ssh} {older_package}", released),
    ):
        pid = read_pid(machine)
        run(line)
        assert read_pid(machine) != pid
        assert_has_modules(machine, "/usr/lib/gossipd/lib/*/site-packages", source)
        assert_kept(machine, key)
    machine.run("apt-get purge --yes gossipd")
    assert machine.run(FIND) == "" and is_fully_purged(machine)


@pytest.mark.long
def test_a_release_upgrades_and_rolls_back_over_ssh(site, machine, tmp_path):
    released = source_of(PREVIOUS.commit, tmp_path)
    older = f"{sys.executable} {released}/gossipd.py"
    site.run_as_operator(f"{older} install {OPEN} root@{machine.ip}")
    machine.run("gossipd call state 7; gossipd call block 10.9.0.77:5001; systemctl restart gossipd")
    key = machine.run(KEY)
    with without_newer_python(machine):
        said = site.run_as_operator(f"gossipd install root@{machine.ip}", status=1)
        assert "Python 3.14 or later is required, not 3.11" in said.splitlines()[0]
        site.run_as_operator(f"gossipd roll --at root@{machine.ip} {machine.name} -- touch /root/rolled")
        machine.run("test -e /root/rolled")
    for program, source in (("gossipd", ROOT), (older, released)):
        pid = read_pid(machine)
        site.run_as_operator(f"{program} install root@{machine.ip}")
        assert read_pid(machine) != pid
        assert_kept(machine, key)
        assert_has_modules(machine, "/opt/gossipd/lib", source)


@pytest.mark.long
def test_a_python_that_only_root_can_run_is_refused_before_any_change(site, machine):
    machine.run(f"cp -a {HOST_PYTHON.parents[1]} python; ln -sf /root/python/bin/python3.15 /usr/local/bin")
    said = site.run_as_operator(f"gossipd install {OPEN} root@{machine.ip}", status=1)
    assert "the service cannot use the Python in /root/python" in said
    assert machine.run(FIND) == ""


@pytest.mark.long
def test_host_is_replaced_by_one_restored_from_its_data(site: ContainerSite, machine: ContainerHost) -> None:
    (newer,) = site.add(1)
    site.run_as_operator(f"gossipd install {OPEN} --name web-1 root@{machine.ip}")
    machine.run("gossipd call state 7; systemctl stop gossipd")
    key = machine.run(KEY).partition(":")[2]
    newer.run("useradd --system somebody")  # so that the UIDs differ
    packed = site.home / "data.tar"
    site.run_as_operator(f"ssh root@{machine.ip} tar -C /var/lib -c gossipd >{packed}")
    newer.run(f"tar -C /var/lib -xf {newer.upload(packed)}")
    site.run_as_operator(f"gossipd install --name web-1 root@{newer.ip}")
    assert state_of(newer) == "7"
    newer.run("systemctl restart gossipd")
    assert newer.run(KEY).partition(":")[2] == key


@pytest.mark.long
def test_a_service_that_runs_in_place_moves_to_its_rebuilt_environment(machine, package, tmp_path):
    released = source_of(LAST_FOR_DEBIANS_PYTHON, tmp_path)
    built(released, tmp_path, DEBIANS_PYTHON)
    install = f"/opt/gossipd/.venv/bin/python /opt/gossipd/gossipd.py install {OPEN} --listen {machine.ip}"
    copy_by_hand(machine, released, DEBIANS_PYTHON)
    machine.run(install)
    machine.run("gossipd call state 7; gossipd call block 10.9.0.77:5001; systemctl restart gossipd")
    key = machine.run(KEY)
    copy_by_hand(machine, ROOT)
    assert "restarted the service" in machine.run(install)
    assert running_python(machine) == "python3.15"
    assert_kept(machine, key)
    assert "restarted" not in machine.run(install)


@pytest.mark.long
def test_unit_runs_the_program_in_place(machine: ContainerHost, package: Path) -> None:
    """As after `make install` in a clone, unless only root could read it there."""
    copy_by_hand(machine, ROOT)
    install = f"/opt/gossipd/.venv/bin/python /opt/gossipd/gossipd.py install {OPEN} --listen {machine.ip}"
    machine.run(install)
    assert "/opt/gossipd/.venv/bin/python /opt/gossipd/gossipd.py" in machine.run("systemctl cat gossipd")
    machine.run("chmod -R go-rwx /opt/gossipd/gossip")
    machine.run(install)
    assert "/usr/local/bin/python3.15 /opt/gossipd/lib/gossipd.py" in machine.run("systemctl cat gossipd")

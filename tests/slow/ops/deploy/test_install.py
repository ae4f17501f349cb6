"""`gossipd install`: resources and settings on their own, then real installs into a directory (`--root`)."""

import io
import os
import re
import shlex
import shutil
import subprocess
import sys
import tarfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from random import Random
from types import SimpleNamespace

import pytest

from gossip.cli.main import main
from gossip.common.config.loader import advertised_address, load_settings
from gossip.common.config.secret_file import format_secrets, generate_secret, next_rotation_step
from gossip.common.util.toml_file import parse_toml
from gossip.ops.deploy import bootstrap, layout, settings_file
from gossip.ops.deploy import systemd_unit as service
from gossip.ops.deploy.host_list import HostSpec, parse_host_list
from gossip.ops.deploy.install_command import RemoteInstaller
from gossip.ops.deploy.secret_passes import HostPass
from gossip.ops.deploy.settings_file import is_foreign_secret, set_toml_values
from gossip.ops.deploy.ssh import HostFacts
from gossip.ops.deploy.target import InstallTarget
from gossip.server.net.tls.secret import issue_pass
from tests.support.processes import DEADLINE_S, HOST, ROOT, free_ports, settings

SHIPPED = (ROOT / "gossip/common/config/originals/gossipd.toml").read_text().replace("gossipd.py", "gossipd")


# Resources and service actions.


def test_only_what_differs_is_changed_and_owners_and_modes_count(tmp_path: Path) -> None:
    (tmp_path / "etc").mkdir()
    (tmp_path / "etc/passwd").write_text(f"{layout.USER}:x:998:998::/:/bin/sh\n")
    user, *wanted = [
        *layout.base_resources("settings", "secret"),
        *layout.program_resources("", "command", "unit"),
    ]
    system = InstallTarget(str(tmp_path))
    assert system.is_up_to_date(user) and not any(map(system.is_up_to_date, wanted))
    for item in wanted:
        system.apply(item)
    assert all(map(system.is_up_to_date, wanted))
    system.locate(layout.CONFIG_DIR).chmod(0o711)  # the owner may choose this
    system.locate(layout.SECRET_FILE).chmod(0o644)  # anybody could read it
    system.locate(f"{layout.DATA_DIR}/key").touch()  # as root, if a backup came back
    assert [item.path for item in wanted if not system.is_up_to_date(item)] == [
        *([layout.DATA_DIR] if os.geteuid() == 0 else []),
        layout.SECRET_FILE,
    ]


@pytest.mark.parametrize(
    ("changed", "is_running", "act"),
    [
        ([], False, "start"),
        ([], True, ""),
        ([layout.SECRET_FILE], True, "reload"),
        ([layout.SECRET_FILE, layout.SETTINGS_FILE], True, "restart"),
        ([layout.COPY_DIR], True, "restart"),
    ],
)
def test_service_gets_the_least_disruptive_action(changed: list[str], is_running: bool, act: str) -> None:
    assert layout.choose_unit_action(changed, is_running) == act


# The settings file.


def test_a_setting_takes_the_place_of_its_comment_and_all_else_stays() -> None:
    new = {
        "node.listen": "10.0.0.7:5001",
        "node.join": ["10.0.0.5:5001"],
        "tags.a b": "ö",
        "dns.listen": ":53",
    }
    text = set_toml_values(SHIPPED, new)
    parsed = parse_toml(text)
    assert all(parsed[key.partition(".")[0]][key.partition(".")[2]] == value for key, value in new.items())
    assert re.findall("#.*the gossip address.*", text) == re.findall("# the gossip address.*", SHIPPED)
    assert set(SHIPPED.splitlines()) - set(text.splitlines()) == {
        line for line in SHIPPED.splitlines() if line.startswith(("# listen", "join"))
    }
    assert set_toml_values(text, new) == text


def test_a_value_of_several_lines_is_replaced_whole() -> None:
    text = 'node.name = "a#b"  # as ever\n[log]\nsinks = [  # all\n  "stderr",\n]\nlevel = "info"\n'
    changed = set_toml_values(text, {"log.sinks": ["stdout"]})
    assert changed == 'node.name = "a#b"  # as ever\n[log]\nsinks = ["stdout"]\nlevel = "info"\n'


@pytest.mark.parametrize(
    "text",
    [
        'node.name = "a#b"  # as ever\n[log]\nlevel = "info"\n',
        'node = { name = "a#b" }  # as ever\n',
        '["node"]  # as ever\r\n"name" = "a#b"\r\n',
        "[node]  # as ever\ncluster = '''\n# join = []\n'''\nname = 'a#b'",
        '[http]  # as ever\n# join = []\n[node]\nname = "a#b"\n',
        "# as ever",
    ],
)
def test_settings_in_any_toml_layout_are_edited(text: str) -> None:
    changed = set_toml_values(text, {"node.name": "c", "node.join": ("10.0.0.5:5001",), "tags.a.b": "ö\n"})
    expected = parse_toml(text)
    expected.setdefault("node", {}).update(name="c", join=["10.0.0.5:5001"])
    assert parse_toml(changed) == {**expected, "tags": {"a.b": "ö\n"}}
    assert "# as ever" in changed


# Real installs.


def run(root: Path, command: str, capfd: pytest.CaptureFixture[str]) -> list[str]:
    status = main([*shlex.split(command), "--root", str(root)])
    said = capfd.readouterr()
    assert (status, said.err) == (0, "")
    return said.out.splitlines()


def make_machine(root: Path) -> Path:
    """Fill a directory with what an installation needs from a host: a user database and a Python."""
    python = root / "usr" / "bin" / f"python3.{sys.version_info.minor}"
    python.parent.mkdir(parents=True)
    python.symlink_to(sys.executable)
    (root / "etc").mkdir()
    (root / "etc" / "passwd").write_text("root:x:0:0:root:/root:/bin/sh\n")
    (root / "etc" / "group").write_text("root:x:0:\n")
    return root


@pytest.fixture(scope="module")
def machine(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    root = make_machine(tmp_path_factory.mktemp("machine"))
    yield root
    shutil.rmtree(root)


def test_empty_host_gets_everything_a_service_needs(
    machine: Path, tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    assert main(["secret"]) == 0
    secret = tmp_path / "cluster.secret"
    secret.write_text(capfd.readouterr().out)
    command = f"install --name web-7 --tag role=web --join 10.0.0.5 --secret {secret} --set log.level=debug"
    planned = run(machine, f"{command} --dry-run", capfd)
    assert len(planned) > 7 and not (machine / "opt").exists()
    made = run(machine, command, capfd)
    assert [line.replace("would create", "created") for line in planned if line[0] != " "] == made
    assert {line.strip() for line in planned if line[0] == " "} == {
        'node.name = "web-7"',
        'node.join = ["10.0.0.5:5001"]',
        'tags.role = "web"',
        'tls.secret = "/etc/gossipd/cluster.secret"',
        'http.listen = ":5101"',
        'log.level = "debug"',
    }
    kept = machine / "etc" / "gossipd" / "cluster.secret"
    assert kept.read_text() == secret.read_text() and kept.stat().st_mode & 0o777 == 0o600
    file = machine / "etc" / "gossipd" / "gossipd.toml"
    assert file.stat().st_mode & 0o777 == (0o640 if os.geteuid() == 0 else 0o644)
    found = load_settings(file)
    assert (found.node.name, found.tags, found.node.join) == ("web-7", {"role": "web"}, ("10.0.0.5:5001",))
    assert (found.log.level, found.http.listen, found.tls.mode) == ("debug", ":5101", "require")
    assert run(machine, command, capfd) == []
    assert run(machine, "install --name web-8", capfd) == ["changed /etc/gossipd/gossipd.toml"]


@pytest.mark.parametrize(
    ("host", "root", "name"),
    [("web-7.example.org", "/", "web-7"), ("localhost", "/", None), ("builder", "/srv/image", None)],
)
def test_node_name_defaults_to_the_hostname(
    host: str, root: str, name: str | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("socket.gethostname", lambda: host)
    args = SimpleNamespace(at_first=["node.listen=10.0.0.7:5001"])
    found = settings_file._initial_values(args, InstallTarget(root))
    assert (found.get("node.name"), found["node.listen"]) == (name, "10.0.0.7:5001")


def test_half_secured_cluster_is_marked_in_the_settings(
    machine: Path, tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    file, secret = machine / layout.SETTINGS_FILE[1:], tmp_path / "cluster.secret"
    secret.write_text(format_secrets([generate_secret()]))
    run(machine, f"install --listen 10.0.0.7:5001 --secret {secret} --close both", capfd)
    file.write_text(file.read_text().replace('mode = "prefer"', "mode='prefer'"))
    for others in ("--tag role=db", "--set tls.mode=prefer", "--close both", "--name web-8"):
        said = run(machine, f"install --secret {secret} {others}", capfd)
        is_chosen = "tls.mode" in others
        assert (bootstrap.TRANSITION_COMMENT in file.read_text()) is not is_chosen
        assert any("secure the cluster with --set tls.mode=require" in line for line in said) is (
            "--close" not in others
        )
    run(machine, "install --set tls.mode=require", capfd)
    assert bootstrap.TRANSITION_COMMENT not in file.read_text() and load_settings(file).tls.mode == "require"


def test_secured_host_is_not_downgraded_for_an_unsecured_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """This happens if the unsecured host was down during an earlier `install --secret`."""
    secret, told = tmp_path / "cluster.secret", list[str]()
    secret.write_text(format_secrets([generate_secret()]))

    def run(crew: RemoteInstaller) -> int:
        for machine in crew._hosts:
            how = {"is_running": machine.destination != "new", "is_unsecured": machine.destination == "open"}
            crew._facts[machine.destination] = SimpleNamespace(ip="10.0.0.7", **how)
        for machine in crew._hosts:
            words = crew._build_args(machine, crew._facts[machine.destination], [])
            told.extend(f"{machine.destination} {word}" for word in words if "--close" in word)
        return 0

    monkeypatch.setattr(RemoteInstaller, "run", run)
    assert main(["install", "--secret", str(secret), "closed", "open", "new"]) == 0
    assert told == ["open --close=both", "new --close=both", "open --close=tls", "new --close=tls"]


def test_foreign_secret_is_distinguished_from_a_rotated_one() -> None:
    first, foreign = generate_secret(), generate_secret()
    both = next_rotation_step([first])
    (later,) = next_rotation_step(next_rotation_step(both))
    assert is_foreign_secret(format_secrets([foreign]), format_secrets([first]))
    for text, before in (([first], [first]), (both, [first]), ([later], [first]), ([later], both)):
        assert not is_foreign_secret(format_secrets(text), format_secrets(before))
    assert is_foreign_secret(
        format_secrets([first]), format_secrets(both)
    )  # an old copy, while it is replaced
    assert not is_foreign_secret("-----BEGIN CERTIFICATE-----", format_secrets([first]))
    node_pass = issue_pass(["10.0.0.7"], [first])
    assert is_foreign_secret(format_secrets([foreign]), node_pass)
    assert not is_foreign_secret(format_secrets([later]), node_pass)


@pytest.mark.parametrize("name", ["cluster.secret", "web-7.pass"])
def test_host_with_a_pass_gets_a_new_pass_instead_of_the_secret(
    machine: Path, tmp_path: Path, name: str, capfd: pytest.CaptureFixture[str]
) -> None:
    old, new, file = generate_secret(1), generate_secret(2), tmp_path / "cluster.secret"
    file.write_text(format_secrets([new]))
    run(machine, f"install --listen 10.0.0.7:5001 --set tls.secret={layout.CONFIG_DIR}/{name}", capfd)
    installed = machine / layout.SECRET_FILE[1:]
    installed.unlink(missing_ok=True)
    installed.with_name(name).write_text(issue_pass(["10.0.0.7", "web-7"], [old]), "utf-8-sig")
    assert "gets a new pass for 10.0.0.7, web-7" in run(machine, f"install --secret {file}", capfd)[0]
    assert HostPass.parse(installed.read_text()).is_signed_with([new])
    (line,) = run(machine, f"install --secret {file}", capfd)
    assert "keeps its pass" in line
    installed.unlink()
    run(machine, f"install --secret {file}", capfd)
    assert installed.read_text() == file.read_text()


def test_an_upgrade_replaces_the_limits_of_an_older_unit(
    machine: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    run(machine, "install --listen 10.0.0.7", capfd)
    unit = InstallTarget(str(machine)).locate(layout.UNIT_FILE)
    current = unit.read_text()
    unit.write_text(re.sub("TasksMax=.*", "TasksMax=64", current))
    assert f"changed {layout.UNIT_FILE}" in run(machine, "install", capfd)
    assert unit.read_text() == current


def test_an_address_gets_the_usual_port(machine: Path, capfd: pytest.CaptureFixture[str]) -> None:
    planned = run(machine, "install --listen 192.0.2.2 --dry-run", capfd)
    assert planned == ["would change /etc/gossipd/gossipd.toml", '    node.listen = "192.0.2.2:5001"']
    run(machine, "install --listen 192.0.2.2", capfd)
    assert load_settings(machine / layout.SETTINGS_FILE[1:]).node.listen == "192.0.2.2:5001"


def test_advertise_address_is_cleared_with_the_wildcard_listener(
    machine: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    def known_as() -> str:
        return str(advertised_address(load_settings(machine / layout.SETTINGS_FILE[1:])))

    run(machine, "install --listen 0.0.0.0:5001 --set node.advertise=192.0.2.7:5001", capfd)
    assert known_as() == "192.0.2.7:5001"
    run(machine, "install --listen 192.0.2.2", capfd)
    assert known_as() == "192.0.2.2:5001"
    run(machine, "install --set node.advertise=192.0.2.7:5001", capfd)  # such as behind a router
    run(machine, "install --listen 192.0.2.3", capfd)
    assert known_as() == "192.0.2.7:5001"


@pytest.mark.skipif(shutil.which("systemd-analyze") is None, reason="systemd-analyze is missing")
def test_systemd_finds_nothing_wrong_with_the_unit_and_enables_it(machine: Path, tmp_path: Path) -> None:
    (python,) = (machine / "usr" / "bin").iterdir()
    unit = tmp_path / "gossipd.service"
    unit.write_text(
        (machine / layout.UNIT_FILE[1:]).read_text().replace(f"/usr/bin/{python.name} ", f"{sys.executable} ")
    )
    check = ["systemd-analyze", "verify", "--man=no", str(unit)]
    done = subprocess.run(check, capture_output=True, text=True, timeout=60)
    assert (done.returncode, done.stdout, done.stderr) == (0, "", "")
    enabled = machine / "etc/systemd/system/multi-user.target.wants/gossipd.service"
    assert os.readlink(enabled) == layout.UNIT_FILE


@pytest.fixture
def installed(tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> Path:
    """A machine of the test's own, on which web-8 is installed with a secret."""
    root = tmp_path / "machine"
    root.mkdir()
    make_machine(root)
    (tmp_path / "cluster.secret").write_text(format_secrets([generate_secret()]))
    run(root, f"install --name web-8 --secret {tmp_path}/cluster.secret", capfd)
    return root


def test_the_copy_runs_without_any_other_package(
    installed: Path, tmp_path: Path, monkeypatch, tmp_path_factory
) -> None:
    """Start it as the unit would, but inside a directory and on this test's ports."""
    machine = installed
    unit = (machine / layout.UNIT_FILE[1:]).read_text()
    command = service.manual_start_commands(unit)[1].partition(" -- ")[2]
    for folder in ("opt", "etc", "var"):
        command = command.replace(f"/{folder}/", f"{machine}/{folder}/")
    control = tmp_path_factory.mktemp("s") / "ctl"
    monkeypatch.setattr(service, "SERVICE_SOCKET", control)
    monkeypatch.setattr(service, "run_tool", lambda *_: "")
    listen = f"{HOST}:{free_ports(1)[0]}"
    own = settings(node__listen=listen, http__listen="", control__socket=control, node__join="")
    own += settings(tls__secret=machine / layout.SECRET_FILE[1:])
    node = subprocess.Popen(
        [sys.executable, "-SE", *shlex.split(command)[1:], *own],
        env={},
        cwd=tmp_path,
        stdout=subprocess.DEVNULL,
    )
    try:
        said: list[str] = []
        assert service.wait_ready(said.append, lambda: "failed" if node.poll() is not None else "active") == 0
        assert said[-1] == "web-8 is running, but has no peers yet"
        node.terminate()
        assert node.wait(DEADLINE_S) == 0
    finally:
        node.kill()
        node.wait()


def test_uninstall_keeps_the_data_unless_purging(installed: Path, capfd: pytest.CaptureFixture[str]) -> None:
    machine = installed
    removed = run(machine, "uninstall", capfd)
    assert "removed /opt/gossipd/lib" in removed and removed[-1].startswith("kept /etc/gossipd and /var/lib")
    assert (machine / layout.SECRET_FILE[1:]).exists()
    assert not (machine / "opt/gossipd").exists()
    assert "removed /etc/gossipd" in run(machine, "uninstall --purge", capfd)
    assert run(machine, "uninstall", capfd) == ["gossipd is not installed"]


# Several hosts.


def test_message_after_an_archive_is_read_for_any_archive_size(tmp_path: Path) -> None:
    """Python's `tarfile` reads blocks, and leaves the last one if it has no more than the archive's end."""

    def packed(size: int) -> bytes:
        data = io.BytesIO()
        with tarfile.open(fileobj=data, mode="w:gz") as archive:
            info = tarfile.TarInfo("program")
            info.size = size
            archive.addfile(info, io.BytesIO(Random(1).randbytes(size)))
        return data.getvalue()

    to_block = -len(packed(20_000)) % tarfile.RECORDSIZE
    for size in range(20_000 + to_block - 20, 20_000 + to_block + 60):
        program = packed(size)
        source = io.BytesIO(program + b"next\n")
        bootstrap.receive_program(source, str(tmp_path), len(program), False)
        assert source.read() == b"next\n", f"after {len(program)} bytes"


def test_host_list_has_names_tags_and_settings() -> None:
    text = "root@a web-7 role=web log.level=debug # the new one\n\n# b\nc x.y=1\n"
    first = ("--name", "web-7", "--tag", "role=web", "--set", "log.level=debug")
    assert parse_host_list(text.splitlines()) == [
        HostSpec("root@a", first),
        HostSpec("c", ("--tag", "x.y=1")),
    ]
    for line, problem in {
        "-oProxyCommand=x": "expected HOST",
        "a b c": "expected HOST",
        "a": "listed twice",
    }.items():
        with pytest.raises(ValueError, match=f"^line 2: .*{problem}"):
            parse_host_list(["a", line])


LOGIN = """#!/bin/sh
# A stand-in for ssh. The destination is the second to last argument.
while [ $# -gt 2 ]; do shift; done
[ "$1" != off ] || { echo "ssh: connect to host off port 22: No route to host"; exit 255; }
export SSH_CONNECTION="10.0.0.1 5000 $1 22"
exec sh -c "$2"
"""


def test_hosts_get_the_program_and_seeds_although_one_is_down(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    """The hosts are local processes that do a dry run on a directory."""
    for name, text in {"ssh": LOGIN, "sudo": '#!/bin/sh\nshift\nexec "$@"\n'}.items():
        (tmp_path / name).write_text(text)
        (tmp_path / name).chmod(0o755)
    (tmp_path / "python3").symlink_to(os.path.realpath(sys.executable))
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    asked: dict[str, tuple[str, set[str]]] = {}
    options = ["--set", "tls.mode=off", "--root", str(make_machine(tmp_path / "machine"))]

    def args(there: HostSpec, facts: HostFacts, seeds: Sequence[str]) -> list[str]:
        asked[there.destination] = (facts.ip, set(seeds))
        return ["install", "--dry-run", "--listen", f"{facts.ip}:5001", *options]

    machines = [HostSpec(where) for where in ("10.0.0.5", "off", "10.0.0.6")]
    assert RemoteInstaller(machines, args).run() == 1
    assert asked == {
        "10.0.0.5": ("10.0.0.5", {"10.0.0.6:5001"}),
        "10.0.0.6": ("10.0.0.6", {"10.0.0.5:5001"}),
    }
    said, warnings = capfd.readouterr()
    assert "off       ssh: connect to host off port 22: No route to host\n" in said
    assert not warnings
    assert main(["install", "--dry-run", "--listen", "10.0.0.5:5001", *options, "10.0.0.5"]) == 0
    assert re.match(r"10\.0\.0\.5  would create .*\n    would create .*\n", capfd.readouterr().out), (
        "the whole plan"
    )
    assert main(["install", "--dry-run", "off"]) == 1
    advice = "1 of 1 failed: fix the errors above, then run the same command again"
    assert capfd.readouterr().out.splitlines()[-1] == advice


def test_a_hosts_line_reaches_the_program_on_that_host(tmp_path, monkeypatch, capfd):
    for name, text in {"ssh": LOGIN, "sudo": '#!/bin/sh\nshift\nexec "$@"\n'}.items():
        (tmp_path / name).write_text(text)
        (tmp_path / name).chmod(0o755)
    (tmp_path / "python3").symlink_to(os.path.realpath(sys.executable))
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    machine = make_machine(tmp_path / "machine")
    (machine / layout.CONFIG_DIR[1:]).mkdir(parents=True)
    (machine / layout.SETTINGS_FILE[1:]).write_text('node.listen = "10.0.0.5:5001"\n[tags]\ncanary = "yes"\n')
    owner = f"{os.uname().nodename}:{tmp_path}/machines"
    (machine / layout.LISTED_FILE[1:]).write_text(f'{{"tags.canary": {{"": "{owner}"}}}}')
    (tmp_path / "machines").write_text("10.0.0.5 role=web gossip.allow=10.0.0.0/24")
    assert main(["install", "--dry-run", f"--root={machine}", f"--machines={tmp_path}/machines"]) == 0
    assert "removing tags.canary" in capfd.readouterr().out

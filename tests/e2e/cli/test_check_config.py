"""`--check-config` reports the same errors as a start would, and changes nothing."""

import errno
import os
import sys
from collections.abc import Sequence
from pathlib import Path

import pytest

from gossip.cli.main import main
from gossip.common.config.loader import ConfigError, default_file_path, load_settings
from gossip.common.config.secret_file import format_secrets, generate_secret
from gossip.common.util.child_process import run_program
from gossip.ops.deploy import layout, systemd_unit
from gossip.server.check_config import check_settings, prepare_start
from tests.support import launch
from tests.support.polling import wait_until
from tests.support.processes import GOSSIPD, HOST, HeadlessNode, Process, free_ports, settings, starting
from tests.support.tls import NOW, write_tls_files

type Capture = pytest.CaptureFixture[str]


@pytest.fixture(autouse=True)
def service_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Where the installed service's file would be, whether or not this host has one."""
    file = tmp_path / "service.toml"
    monkeypatch.setattr(layout, "SETTINGS_FILE", str(file))
    monkeypatch.setattr(systemd_unit, "read_service_environment", lambda *_, **__: None)
    monkeypatch.chdir(Path.cwd())  # a bare check enters the service's directory
    return file


def checked(*sets: str) -> list[str]:
    return check_settings(load_settings(sets=sets))


def problem(*sets: str) -> str:
    with pytest.raises(ConfigError) as caught:
        checked(*sets)
    assert str(caught.value).isprintable()
    return str(caught.value)


def run(args: Sequence[str], capsys: Capture) -> tuple[int, str, str]:
    status = main(["--check-config", *args])
    out, err = capsys.readouterr()
    return status, out, err


def files_in(folder: Path) -> list[str]:
    return sorted(str(path.relative_to(folder)) for path in folder.rglob("*"))


def test_prints_ok_and_the_non_default_settings(capsys: Capture, tmp_path: Path) -> None:
    args = ["127.0.0.7", "5001", "7", "--join", "10.0.0.8:5001", "--set", f"node.data_dir={tmp_path}/a/b"]
    assert run(args, capsys) == (
        0,
        "OK: a node known as 127.0.0.7:5001\n"
        f"no settings file was read, except the defaults in {default_file_path()}\n"
        "node.listen = 127.0.0.7:5001  # IP PORT\n"
        "node.state = 7  # STATE\n"
        "node.join = 10.0.0.8:5001  # --join\n"
        f"node.data_dir = {tmp_path}/a/b  # --set\n",
        "",
    )
    assert files_in(tmp_path) == []


def test_warns_if_anybody_can_join_and_explains_how_to_secure_the_node(tmp_path: Path) -> None:
    alone = ("node.listen=10.0.0.7:5001",)
    followed = (*alone, "dns.listen=:5301")
    warning = "warning: Anyone who can reach this node can become a member"
    assert checked(*alone)[-1].startswith(f"{warning}; run `")
    assert checked(*followed)[-1].startswith(
        f"{warning}: an intruder would be published to other programs through dns.listen; "
    )
    (tmp_path / "secret").write_text(format_secrets([generate_secret()]))
    assert checked(*alone, f"tls.secret={tmp_path}/secret")[-1] == "tls.mode = require"
    assert checked(*followed, 'gossip.allow=["10.0.0.0/24"]')[-1] == "dns.listen = :5301"
    assert checked("dns.listen=:5301")[-1] == "dns.listen = :5301"


def test_a_name_and_tags_are_given_as_options(capsys: Capture) -> None:
    _, out, _ = run(["--name", "web-1", "--tag", "role=db", "--tag", "note=a=b", "--tag", "zone="], capsys)
    assert [line for line in out.splitlines() if line.startswith(("node.", "tags."))] == [
        "tags.note = a=b  # --tag",
        "tags.role = db  # --tag",
        "node.name = web-1  # --name",
    ]


@pytest.mark.parametrize(
    ("args", "line"),
    [
        (["--set", "streams.dialled=99"], "--set streams.dialled=99: expected a whole number from 0 to 32"),
        (["--listen", "0.0.0.0:5001"], ": expected node.advertise too"),
        (["--config", "missing.toml"], "missing.toml: cannot be read (No such file or directory)"),
        (["--set", "tls.mode=require"], 'tls.cert = "": expected the path of a PEM file'),
        (
            ["--set", "log.file=/missing/x"],
            'log.file = "/missing/x": cannot be opened (its directory does not exist)',
        ),
    ],
)
def test_an_error_prints_the_same_line_as_a_start_and_exits_with_2(
    args: list[str], line: str, capsys: Capture
) -> None:
    status, out, err = run(args, capsys)
    assert (status, out, err.count("\n")) == (2, "", 1)
    assert err.startswith("gossipd: ") and line in err


def test_certificates_are_validated(tmp_path: Path) -> None:
    good = write_tls_files(tmp_path / "good")
    files = [f"tls.{name}={getattr(good, name)}" for name in ("mode", "cert", "key", "ca")]
    assert checked(*files)[0].startswith("OK: ")
    old = write_tls_files(
        tmp_path / "old", not_before=NOW.replace(year=2020), not_after=NOW.replace(year=2021)
    )
    assert "expired on 2021-" in problem(*files[:1], f"tls.cert={old.cert}", f"tls.key={old.key}", files[3])


def test_files_and_directories_must_be_usable(tmp_path: Path) -> None:
    file = tmp_path / "file"
    file.write_text("")
    spool = "log.sinks=https://h/x#authorization=/missing"
    assert "is a directory; expected a file" in problem(f"log.sinks=file:{tmp_path}")
    assert "its directory does not exist" in problem(f"log.sinks=file:{tmp_path}/a/b")
    assert f"({file} is not a directory)" in problem(f"node.data_dir={file}/a/b")
    assert "(it is not a directory)" in problem(f"log.spool_dir={file}", "log.sinks=tcp://h:1")
    assert "option authorization" in problem(spool, f"log.spool_dir={tmp_path}")
    assert "is not a socket" in problem(f"control.socket={file}")
    assert "its directory does not exist" in problem(f"control.socket={tmp_path}/a/b")
    assert "Could not determine home" in problem("node.data_dir=~nobody-of-this-name/x")
    assert files_in(tmp_path) == ["file"]
    fine = [f"log.file={file}", f"node.data_dir={tmp_path}", f"control.socket={tmp_path}/s"]
    assert checked(*fine)[0] == "OK: a node known as 127.0.0.1:5001"


def test_a_hook_needs_its_program() -> None:
    assert "found no program" in problem('hooks.run=["true", "user=/nowhere/x y"]')
    assert checked('hooks.run=["member-join=sh -c x"]')[1] == "hooks.run = member-join=sh …"


def test_a_health_check_needs_its_program() -> None:
    found = problem("checks.disk=exec:/nowhere/x --all")
    assert found.startswith('checks.disk = "exec:/nowhere/x …": found no program "/nowhere/x"')
    assert checked("checks.disk=exec:true", "checks.web=http://127.0.0.1/")[0].startswith("OK: ")


def test_an_alert_receiver_needs_its_program_and_its_arguments_are_redacted(tmp_path: Path) -> None:
    program = tmp_path / "send"
    wrong = f'": found no program "{program}" that this user may run'
    urls = f'notify.urls=["https://ntfy.sh/x", "exec:{program} --to key"]'
    for _ in range(2):
        found = problem(urls)  # long paths are abbreviated
        assert found.startswith('notify.urls = "exec:/') and found.endswith(wrong) and "--to" not in found
        program.write_text("#!/bin/sh\n")
    program.chmod(0o700)
    assert checked(urls)[0].startswith("OK: ")


def test_unwritable_paths_are_reported() -> None:
    assert "(this user cannot write to /proc/self)" in problem("node.data_dir=/proc/self/a/b")
    assert "(this user cannot write to it)" in problem("log.spool_dir=/proc/self", "log.sinks=tcp://h:1")
    assert "(this user cannot write to its directory)" in problem("log.file=/proc/self/x")
    assert "(this user cannot write to its directory)" in problem("control.socket=/proc/self/x")


@pytest.mark.parametrize(
    "name", ["node.data_dir", "log.file", "control.socket", "log.sinks", "log.spool_dir"]
)
def test_an_inaccessible_path_is_a_one_line_error(
    name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """For example, a service's user looks into another user's directory."""

    def refused(path: object, *args: object, **others: object) -> object:
        raise PermissionError(errno.EACCES, "Permission denied", str(path))

    path = str(tmp_path / "x")
    sets = [f"{name}={'file:' * (name == 'log.sinks')}{path}"]
    if name == "log.spool_dir":
        sets.append("log.sinks=tcp://h:1")
    wanted = load_settings(sets=sets)
    with monkeypatch.context() as patch, pytest.raises(ConfigError) as caught:
        patch.setattr(os, "stat", refused)
        check_settings(wanted)
    assert str(caught.value) == f'{name} = "{path}": cannot be used (Permission denied)'


def test_does_not_disturb_a_running_node_or_start_another(tmp_path: Path) -> None:
    port = free_ports(1)[0]
    own = settings(node__data_dir=tmp_path / "data", control__socket=tmp_path / "s")
    with starting(tmp_path) as start:
        node = start(HeadlessNode, port, *own)
        node.wait_event("control_opened")
        wait_until(lambda: any((tmp_path / "data").glob("*.json")), "the first snapshot")
        before = [name for name in files_in(tmp_path) if not name.endswith(".tmp")]
        done = launch.run([*GOSSIPD, "--check-config", "--listen", f"{HOST}:{port}", *own])
        assert (done.returncode, done.stderr) == (0, "")
        assert done.stdout.startswith(f"OK: a node known as {HOST}:{port}\n")
        assert [name for name in files_in(tmp_path) if not name.endswith(".tmp")] == before
        assert node.stop() == 0


@pytest.mark.parametrize(
    ("first", "second", "is_shared"),
    [
        ("node.listen=127.0.0.1:5001", "http.listen=:5001", True),
        ("http.listen=0.0.0.0:8080", "dns.listen=:8080", True),
        ("http.listen=[::]:8080", "dns.listen=:8080", True),
        ("http.listen=0.0.0.0:8080", "dns.listen=[::1]:8080", False),
        ("node.listen=127.0.0.2:5001", "http.listen=:5001", False),
    ],
)
def test_two_servers_cannot_share_a_port(first: str, second: str, is_shared: bool) -> None:
    assert ("uses this port too" in problem(first, second)) if is_shared else checked(first, second)


@pytest.mark.parametrize(
    ("content", "setting", "fault"),
    [
        ("text", "checks.a=https://h/#ca={}", "holds no usable certificate"),
        ("text", "log.sinks=syslog+tls://h:1?ca={}", "holds no usable certificate"),
        ("text", "log.sinks=syslog+tls://h:1?cert={}", "expected a certificate and its private key"),
        ("a\nb", "log.sinks=http://h/#authorization={}", "expected one line"),
        ("#!/bin/sh\r\n", "checks.a=exec:{}", "Windows line ends"),
        ("exit 0\n", "notify.urls=exec:{}", "does not begin with #!"),
        ("#!/nowhere/sh\n", "hooks.run={}", 'interpreter "/nowhere/sh"'),
        ("#!/usr/bin/env no-such-shell\n", "hooks.run={}", 'interpreter "no-such-shell"'),
    ],
)
def test_a_start_warns_about_each_unusable_file_that_the_check_reports(
    content: str, setting: str, fault: str, tmp_path: Path
) -> None:
    file = tmp_path / "file"
    file.write_bytes(content.encode())
    file.chmod(0o700)
    sets = [setting.format(file), f"node.data_dir={tmp_path}"]
    assert fault in problem(*sets)
    assert prepare_start(load_settings(sets=sets)) == [problem(*sets)]


def test_a_script_that_cannot_start_is_not_called_missing(tmp_path: Path) -> None:
    script = tmp_path / "check"
    script.write_bytes(b"#!/bin/sh\r\n")
    script.chmod(0o700)
    failure, _ = run_program([str(script)], {}, b"", 10, 100)
    assert failure.endswith("or it has Windows line ends")


def test_files_may_be_in_a_new_data_directory(tmp_path: Path) -> None:
    data = tmp_path / "new" / "data"
    own = settings(
        node__data_dir=data, control__socket=data / "s", log__sinks=f"file:{data}/logs/events.jsonl"
    )
    command = [*GOSSIPD, "--listen", f"{HOST}:{free_ports(1)[0]}", "--log-file", f"{tmp_path}/new/log", *own]
    assert launch.run([*command, "--check-config"]).returncode == 0
    assert files_in(tmp_path) == []
    with starting(tmp_path) as start:
        node = start(Process, *command[len(GOSSIPD) :])
        node.type(b"quit\n")
        assert node.wait_exit() == 0
    assert "listener_started" in (data / "logs" / "events.jsonl").read_text()
    assert data.stat().st_mode & 0o777 == 0o700


@pytest.mark.parametrize(
    ("first", "status"),
    [
        ("node.state = 77", 2),
        ('log.leave_out = ["zz"]', 2),
        ('http.listen = ":5001"', 2),
        ('control.socket = "/no/s"', 1),
    ],
)
def test_a_start_and_the_check_list_the_same_errors(first: str, status: int, tmp_path: Path) -> None:
    file = tmp_path / "node.toml"
    file.write_text(
        f'{first}\nlog.file = "/no/log"\nchecks."a\\u001b[2J" = "exec:/no/x"\ntls.mode = "require"'
    )
    check = launch.run([*GOSSIPD, str(file), "--check-config"])
    start = launch.run([*GOSSIPD, str(file), "--no-shell"])
    assert (check.returncode, start.returncode) == (2, status)
    assert check.stderr == start.stderr
    assert len(check.stderr.splitlines()) == 4 and "checks.a\\x1b[2J" in check.stderr


def test_the_report_escapes_names(capsys: Capture) -> None:
    _, out, _ = run(["--tag", "a\x1b[2J\nOK=$B", "--set", "checks.b\x07=exec:true"], capsys)
    assert all(map(str.isprintable, out.splitlines())) and "tags.a\\x1b[2J\\nOK = $B" in out


@pytest.mark.parametrize("command", ["--check-config", "notify --test"])
def test_an_ok_names_its_files_and_points_to_the_service(command, service_file, tmp_path, capsys) -> None:
    def output(*args: str) -> str:
        assert main([*command.split(), "--set", "notify.urls=exec:true", *args]) == 0
        return capsys.readouterr().out

    assert "no settings file was read" in output() and "installed service" not in output()
    service_file.write_text("[helth]")
    directory = tmp_path / "conf.d"
    directory.mkdir()
    for text in (output(), output("-c", str(directory))):
        assert "no settings file was read" in text and f" {command} --config {service_file}\n" in text
    (directory / "a.toml").touch()
    (directory / "b.toml").touch()
    text = output("-c", str(directory))
    assert f"settings from {directory}/a.toml, {directory}/b.toml\n" in text
    assert "installed service" not in text


def test_a_lack_of_receivers_points_to_the_service(service_file: Path, capsys: Capture) -> None:
    service_file.write_text('notify.urls = ["exec:true"]')
    with pytest.raises(SystemExit, match="2"):
        main(["notify", "--test"])
    assert f"notify --test --config {service_file}\n" in capsys.readouterr().err


def test_without_arguments_the_file_of_the_service_is_checked(
    service_file: Path, tmp_path: Path, capsys: Capture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(layout, "DATA_DIR", str(tmp_path))
    service_file.write_text("[helth]\nevery_s = 1")
    status, _, err = run([], capsys)
    assert status == 2 and str(service_file) in err
    service_file.write_text('log.sinks = ["tcp://127.0.0.1:5170"]')  # needs the unit's data directory
    status, out, _ = run([], capsys)
    assert status == 0 and f"settings from {service_file}\n" in out


def test_the_service_is_checked_in_its_directory_and_with_its_variables(
    service_file, tmp_path, capsys, monkeypatch
):
    monkeypatch.setattr(layout, "DATA_DIR", str(tmp_path))
    monkeypatch.setattr(systemd_unit, "read_service_environment", lambda *_, **__: {"RACK": "c"})
    monkeypatch.setenv("RACK", "of the shell")
    (tmp_path / "check.sh").touch(0o755)
    (tmp_path / "check.sh").write_text("#!/bin/sh\n")
    service_file.write_text('tags.rack = "${RACK}"\nchecks.app = "exec:./check.sh"')
    status, out, _ = run([], capsys)
    assert status == 0 and "tags.rack = c " in out


def test_a_test_alert_needs_only_the_variables_of_the_receivers(service_file, capsys):
    service_file.write_text(
        'notify.urls = ["exec:true"]\nlog.sinks = ["https://u:${UNSET_WORD}@logs.example"]'
    )
    assert main(["notify", "--test", "--config", str(service_file)]) == 0
    assert "delivered" in capsys.readouterr().out
    service_file.write_text('notify.urls = ["exec:true", "${UNSET_URL}"]')
    assert main(["notify", "--test", "--config", str(service_file)]) == 2
    assert "UNSET_URL" in capsys.readouterr().err


def test_an_invalid_tag_does_not_hide_a_fault_of_the_secret(service_file, capsys):
    service_file.write_text('tags.rack = "${UNSET_RACK}"\ntls.secret = "/no/such.secret"')
    status, _, err = run([str(service_file)], capsys)
    assert status == 2 and "UNSET_RACK" in err and "/no/such.secret" in err


def test_one_run_names_every_refusal_in_a_list(service_file, capsys):
    urls = ["https://${UNSET_HOST}/${UNSET_PATH}", "${UNSET_URL}", *["exec:true a && b"] * 2]
    service_file.write_text(f"notify.urls = {urls}")
    status, _, err = run([str(service_file)], capsys)
    assert status == 2 and all(name in err for name in ("UNSET_HOST", "UNSET_PATH", "UNSET_URL"))
    assert "(1 of 2 such items)" in err and "(2 of 2 such items)" in err


@pytest.mark.parametrize("denied", ["SETTINGS_FILE", "DATA_DIR"])
def test_a_user_without_the_rights_of_the_service_is_told_to_run_as_root(
    denied: str, service_file: Path, tmp_path: Path, capsys: Capture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(layout, "DATA_DIR", str(tmp_path))
    service_file.write_text('node.name = "web-1"')
    monkeypatch.setattr("os.access", lambda path, *_, **__: str(path) != getattr(layout, denied))
    status, out, err = run([], capsys)
    assert (status, err) == (0, "") and "for the installed service, run as root" in out


@pytest.mark.parametrize("option", ["--check-config", "--no-shell"])
def test_a_python_that_was_patched_at_its_start_is_refused(tmp_path, option):
    command = [sys.executable, "-m", "gevent.monkey", *GOSSIPD[1:], "--listen", f"{HOST}:{free_ports(1)[0]}"]
    done = launch.run([*command, option], cwd=tmp_path)
    assert done.returncode != 0 and "Python was monkey-patched before gossipd started" in done.stderr

"""`doctor` examines the settings files of the node in question, and no others."""

import sys
from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from gossip.common.config import urls
from gossip.common.control.client import ControlClient
from gossip.common.control.sockets import connect
from gossip.common.util.disk import HUNG_S
from gossip.ops.doctor import settings_files
from gossip.server.net.server import open_datagram_socket
from gossip.version import __version__
from tests.compat.released_version import PREVIOUS
from tests.support import launch
from tests.support.polling import wait_until
from tests.support.processes import GOSSIPD, HOST, Node, Process, copy_program, free_ports

PROGRAM = (sys.executable, "gossipd.py")
WITH_CREDENTIAL = 'notify.urls = ["http://127.0.0.1:9/services/B0123KEY4567"]'


@pytest.fixture
def clone():
    """Yield a copy of the program with two world-readable settings files that contain a credential."""
    with TemporaryDirectory() as directory:  # other users cannot enter `tmp_path`
        root = Path(directory).resolve()
        copy_program(root)
        for file in (root / "config/gossipd.toml", root / "other.toml"):
            file.write_text(WITH_CREDENTIAL)
            file.chmod(0o644)
            file.parent.chmod(0o755)
        yield root


def run_doctor(clone, *args):
    return launch.run([*PROGRAM, "doctor", *args], cwd=clone).stdout


@pytest.mark.parametrize(
    ("args", "file"), [((), "config/gossipd.toml"), (("-c", "other.toml"), "other.toml")]
)
def test_only_the_file_of_a_planned_node_is_exposed(clone, args, file):
    report = run_doctor(clone, "--listen", f"{HOST}:{free_ports(1)[0]}", *args)
    assert f"chmod o-rwx {clone / file}" in report
    assert report.count("chmod") == 1


@pytest.mark.parametrize("default", [WITH_CREDENTIAL, "not TOML"])
def test_the_default_file_does_not_matter_to_another_running_node(clone, default):
    (clone / "config/gossipd.toml").write_text(default)
    control = clone / "control.sock"
    (clone / "other.toml").write_text(
        f'node.listen = "{HOST}:{free_ports(1)[0]}"\ncontrol.socket = "{control}"'
    )
    with launch.start([*PROGRAM, "other.toml", "--no-shell"], cwd=clone) as node:
        try:
            wait_until(control.exists, "the control socket")
            report = run_doctor(clone, str(control))
        finally:
            node.terminate()
    assert " is running" in report
    assert "fix:" not in report


def test_the_running_node_judges_its_edited_file_and_applies_nothing(spawn, tmp_path, monkeypatch):
    file = tmp_path / "node.toml"
    control = tmp_path / "s"
    good = f'control.socket = "{control}"\ntags.role = "${{ONLY_FOR_NODE:?}}"\n'
    file.write_text(good)
    with monkeypatch.context() as patch:
        patch.setenv("ONLY_FOR_NODE", "web")
        node = spawn(Node, free_ports(1)[0], "--config", str(file))
    node.wait_event("control_opened")

    def examine(edit):
        file.write_text(good + edit)
        done = launch.run([*GOSSIPD, "doctor", str(control)])
        assert done.returncode == ("a restart would fail" in done.stdout), done
        return done.stdout

    assert f"{file} would still load\n" in examine("")
    assert "edits that await a reload" in examine(f'log.sinks = ["file:{tmp_path}/new.log"]')
    assert 'found no program "/missing"' in examine('checks.web = "exec:/missing"')
    for edit in ("[missing]", 'log.file = "/missing/log"', 'tls.secret = "/missing"'):
        report = examine(edit)
        assert "missing" in report and "would still load" not in report
        assert "a restart would fail" in report
    assert not (tmp_path / "new.log").exists()
    assert "missing" not in node.ask("status --json")[0]
    assert not any(map(node.events, ("setting_changed", "reload_refused", "config_warning")))


def test_doctor_tries_edited_listen_addresses_and_names_a_file_that_it_skips(spawn, tmp_path, silent):
    port, http, free = free_ports(3)
    file, other = tmp_path / "node.toml", tmp_path / "other.toml"
    file.write_text(f'http.listen = ":{http}"')
    other.touch()
    node = spawn(Node, port, "--config", str(file))
    node.wait_event("control_opened")

    def examine(text, named=file):
        file.write_text(text)
        done = launch.run([*GOSSIPD, "doctor", "--listen", node.address, "--config", str(named)])
        assert done.returncode == ("a restart would fail" in done.stdout), done
        return done.stdout

    assert "this host has no such address" in examine(f'http.listen = "192.0.2.77:{http}"')
    assert "the port is in use" in examine(f'http.listen = "{silent.address}"')
    with open_datagram_socket(HOST, free):
        assert "the port is in use" in examine(f'dns.listen = ":{free}"')
    for listen in (f"0.0.0.0:{http}", f":{free}"):
        report = examine(f'http.listen = "{listen}"')
        assert "would still load" in report and "not checked" not in report
    report = examine('checks.web = "exec:/missing"', named=other)
    assert f"does not read {other}" in report and "an edit looks wrong" in report.splitlines()[-1]


def test_doctor_checks_the_files_of_a_directory(spawn, tmp_path, monkeypatch):
    directory = tmp_path / "conf.d"
    directory.mkdir()
    (directory / "a.toml").write_text('tags.role = "web"')
    (directory / "a.toml.new").touch()
    node = spawn(Node, free_ports(1)[0], "--config", str(directory))
    node.wait_event("control_opened")
    monkeypatch.setenv("HOME", str(tmp_path))

    def examine(*options):
        return launch.run([*GOSSIPD, "doctor", "--listen", node.address, *options]).stdout

    report = examine("--config=~/conf.d")
    assert f"{directory}/a.toml would still load" in report and "not checked" not in report
    assert "a.toml.new, so that file was not checked" in examine("--config=~/conf.d/a.toml.new")
    (directory / "b.toml").write_text("[helth]")
    assert "a restart would fail" in examine()


@pytest.mark.parametrize("is_running", [False, True])
def test_a_secret_may_come_from_a_slow_pipe(spawn, tmp_path, is_running):
    (port,) = free_ports(1)
    (tmp_path / "secret").write_text(launch.run([*GOSSIPD, "secret"]).stdout)
    if is_running:
        node = spawn(Node, port, prefix=["bash", "-c", 'exec "$@" --secret <(cat secret)', "bash"])
        node.wait_event("control_opened")
    slowly = ["bash", "-c", f'exec "$@" --secret <(sleep {HUNG_S + 5}; cat secret)', "bash"]
    doctor = spawn(Process, "doctor", "--config", "/dev/null", "--listen", f"{HOST}:{port}", prefix=slowly)
    assert doctor.wait_exit() == 0, doctor.stdout


def test_a_running_node_is_found_without_its_variables_and_despite_quoted_programs(clone):
    program = clone / "my hook"
    program.touch(0o755)
    control = clone / "control.sock"
    (clone / "config/gossipd.toml").write_text(f"""
        node.listen = "{HOST}:{free_ports(1)[0]}"
        control.socket = "{control}"
        tags.role = "${{ONLY_FOR_THE_NODE}}"
        hooks.run = ["member-join='{program}' --quiet"]
        notify.urls = ["exec:'{program}' a", "exec:'{program}' b"]
    """)
    doctor = [*PROGRAM, "doctor", "-c", "config/gossipd.toml"]
    assert launch.run(doctor, cwd=clone).returncode == 2
    with launch.start(["env", "ONLY_FOR_THE_NODE=db", *PROGRAM, "--no-shell"], cwd=clone) as node:
        try:
            wait_until(control.exists, "the control socket")
            assert launch.run([*doctor, "--set", "log.levl=debug"], cwd=clone).returncode == 2
            program.unlink()
            report = launch.run(doctor, cwd=clone).stdout
        finally:
            node.terminate()
    assert " is running" in report
    assert "hooks.run" in report and "my hook" in report


def test_the_files_are_judged_with_the_variables_of_a_restart(spawn, tmp_path, monkeypatch):
    file = tmp_path / "node.toml"
    control = tmp_path / "s"
    start = f'control.socket = "{control}"\n'
    file.write_text(start)
    with monkeypatch.context() as patch:
        patch.setenv("OLD_RACK", "a")
        spawn(Node, free_ports(1)[0], "--config", str(file)).wait_event("control_opened")

    def judge(variable, environment):
        file.write_text(f'{start}tags.rack = "${{{variable}}}"')
        monkeypatch.setattr(settings_files, "read_restart_environment", lambda pid: environment)
        with closing(ControlClient(connect(control))) as node:
            verdict = settings_files.request_verdict(node, __version__)
        return [finding.severity for finding in settings_files.report_files(verdict, [])]

    assert judge("NEW_RACK", {"NEW_RACK": "a"}) == judge("OLD_RACK", None) == []
    assert judge("OLD_RACK", {}) == ["fail"]
    assert judge("NEW_RACK", None) == ["note"]


def test_the_files_of_a_node_that_awaits_its_upgrade_are_judged_by_the_new_version(
    spawn, tmp_path, monkeypatch
):
    def refuse(*arguments):
        raise ValueError("expected what a stricter version accepts")

    file = tmp_path / "node.toml"
    file.write_text(f'control.socket = "{tmp_path}/s"\ntags.rack = "${{RACK}}"\nchecks.a = "exec:true"')
    with monkeypatch.context() as patch:
        patch.setenv("RACK", "a")
        spawn(PREVIOUS, free_ports(1)[0], "--config", str(file)).wait_event("control_opened")
    with closing(ControlClient(connect(tmp_path / "s"))) as node:
        assert not settings_files.request_verdict(node, "older").errors
        monkeypatch.setattr(urls, "parse_command_line", refuse)
        (error,) = settings_files.request_verdict(node, "older").errors
        assert "checks.a" in error and "a stricter version" in error

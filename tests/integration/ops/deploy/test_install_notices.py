"""The warnings and removals of `install` over SSH. Each host is a directory with only the settings."""

import io
import json
import os
import re
import sys
import tomllib
from contextlib import redirect_stdout
from unittest.mock import Mock

import pytest

from gossip.cli.main import main
from gossip.common.config.loader import load_settings
from gossip.common.config.secret_file import format_secrets, generate_secret
from gossip.ops.deploy import DeployError, install_command, layout
from gossip.ops.deploy.bootstrap import LISTING_VARIABLE, REPLY_PREFIX, REPORT_VARIABLE
from gossip.ops.deploy.fleet import Fleet
from gossip.ops.deploy.secret_passes import HostCredential
from gossip.ops.deploy.target import InstallTarget

LINE = "a gossip.allow=192.0.2.0/24"


def describe_kept(key):
    advice = f"to remove it, add {key}= to the host's line"
    return f"note: {key} is not in the machines file, but stays; {advice} (on a)"


@pytest.fixture
def install(tmp_path, monkeypatch, capsys):
    """A function that installs a machines file, and returns the lines on standard error."""

    def write_settings(target, resource):
        if resource.path in (layout.SETTINGS_FILE, layout.LISTED_FILE):
            target.locate(layout.CONFIG_DIR).mkdir(parents=True, exist_ok=True)
            target.locate(resource.path).write_text(resource.content)

    def connect(fleet, name, destination):
        def run_program(args, secret, on_output, listing):
            monkeypatch.setenv(LISTING_VARIABLE, json.dumps(listing))
            with redirect_stdout(io.StringIO()) as output:
                assert main([*(arg for arg in args if "--close" not in arg), f"--root={root}"]) == 0
            *lines, reply = output.getvalue().splitlines()
            for line in lines:
                on_output(line)
            remote.report = json.loads(reply.removeprefix(REPLY_PREFIX))
            if name == "broken":
                raise DeployError("not ready")

        root = tmp_path / name
        (root / f"usr/bin/python3.{sys.version_info.minor}").mkdir(parents=True, exist_ok=True)
        (root / layout.DATA_DIR[1:]).mkdir(parents=True, exist_ok=True)  # so it may stay open
        facts = Mock(programs={"/": "1"}, ip="192.0.2.7", node_address="")
        remote = Mock(run_program=run_program, facts=facts)
        return remote

    def run(text, *options, status=0, file="machines"):
        if text is not None:
            (tmp_path / file).write_text(text)
        assert main(["install", "--machines", str(tmp_path / file), *options]) == status
        return capsys.readouterr().err.splitlines()

    monkeypatch.setenv(REPORT_VARIABLE, "yes")
    monkeypatch.setattr("os.umask", Mock())
    monkeypatch.setattr(InstallTarget, "apply", write_settings)
    monkeypatch.setattr(Fleet, "connect", connect)
    monkeypatch.setattr(Fleet, "run_parallel", lambda fleet, work, items: [*map(work, items)])
    monkeypatch.setattr(install_command, "_SEED_WAIT_S", 0)
    monkeypatch.setattr(install_command, "program_fingerprint", lambda suffix: "1")
    monkeypatch.setattr(install_command, "credential_for_remote_host", lambda *_: HostCredential(""))
    return run


def test_each_warning_is_shown_once_with_its_hosts(install):
    is_open, comma = install("a role=web\nbroken role=web,", status=1)
    assert re.fullmatch(r"warning: anyone .* \(on a, broken\)", is_open)
    assert re.fullmatch(r"warning: tags.role .* \(on broken\)", comma)


def test_the_second_phase_of_securing_repeats_no_warning(install, tmp_path):
    (tmp_path / "secret").write_text(format_secrets([generate_secret()]))
    assert str(install("a role=web,", "--secret", str(tmp_path / "secret"))).count("tags.role") == 1


def test_what_is_deleted_from_a_line_is_removed_from_its_host(install, tmp_path):
    file = tmp_path / "a" / layout.SETTINGS_FILE[1:]
    line = "a role=web gossip.allow=192.0.2.0/24"
    deleted = '"my tag=1" checks.a=exec:a checks.b.run=exec:b services.s.tags=role=web'
    assert install(f"{line} {deleted}", "--tag=zone=eu") == []
    before = file.read_text()
    assert install(line, "--dry-run") == install("b gossip.allow=192.0.2.0/24", "a") == []
    assert len(install("a")) == 6  # a note for each entry
    assert file.read_text() == before
    notices = install(line, "--tag=zone=eu")
    assert len(notices) == 4
    assert "warning: removing checks.a, which is no longer in the machines file (on a)" in notices
    assert install(line, "--tag=zone=eu") == []
    settings = load_settings(file)
    assert (settings.tags, settings.checks, settings.services) == ({"role": "web", "zone": "eu"}, {}, {})


def test_an_entry_that_an_option_has_set_since_is_not_removed(install, tmp_path):
    line = "a gossip.allow=192.0.2.0/24"
    assert install(f"{line} zone=eu") == install(line, "--tag=zone=us") == []
    assert install(line) == [describe_kept("tags.zone")]
    assert load_settings(tmp_path / "a" / layout.SETTINGS_FILE[1:]).tags == {"zone": "us"}


def read_entries(tmp_path, section):
    return tomllib.loads((tmp_path / "a" / layout.SETTINGS_FILE[1:]).read_text())[section]


def test_an_entry_without_a_record_stays_with_a_note_that_works(install, tmp_path):
    check = "checks.c.run=exec:c"
    install(f"{LINE} canary=yes {check} checks.c.affects=[]")
    (tmp_path / "a" / layout.LISTED_FILE[1:]).unlink()
    tag, part = install(f"{LINE} {check}")
    assert tag == describe_kept("tags.canary")
    assert part.startswith("note: checks.c.affects is not in the machines file, but stays")
    assert read_entries(tmp_path, "tags") == {"canary": "yes"}
    assert install(f"{LINE} {check} tags.canary=") == [part]
    assert read_entries(tmp_path, "tags") == {"canary": ""}


def test_only_the_same_file_removes_an_entry(install, tmp_path):
    (tmp_path / "monitoring").mkdir()
    install(f"{LINE} role=web")
    assert install(LINE, file="monitoring/machines") == [describe_kept("tags.role")]
    assert "removing tags.role" in install(LINE, file="monitoring/../machines")[0]


def test_a_pipe_removes_nothing(install, tmp_path):
    for line, notes in ((f"{LINE} role=web", []), (LINE, [describe_kept("tags.role")])):
        reader, writer = os.pipe()
        os.write(writer, line.encode())
        os.close(writer)
        with open(reader):
            assert install(None, file=f"/dev/fd/{reader}") == notes
    assert not (tmp_path / "a" / layout.LISTED_FILE[1:]).exists()


@pytest.mark.parametrize(
    ("option", "first", "second", "left"),
    [
        ("checks.c=exec:c", "checks.c={every_s=2}", "", {"run": "exec:c"}),
        ("tags.x=", 'checks.c={run="exec:c",affects=[]}', 'checks.c={run="exec:c"}', {"run": "exec:c"}),
        ("checks.c.every_s=2", "checks.c.run=exec:c", "", {"run": "exec:c", "every_s": 2}),
        ("tags.x=", "checks.c=exec:c checks.c.every_s=2", "", ""),
    ],
)
def test_a_line_removes_only_the_keys_that_it_has_set(install, tmp_path, option, first, second, left):
    install(f"{LINE} {first}", f"--set={option}")
    install(f"{LINE} {second}")
    assert read_entries(tmp_path, "checks") == {"c": left}

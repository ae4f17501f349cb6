"""What `install` writes to a new or an existing settings file."""

import sys
from argparse import Namespace

import pytest

from gossip.cli.main import main
from gossip.common.config.loader import ConfigError, load_settings
from gossip.common.config.reference import read_reference
from gossip.common.config.secret_file import generate_secret
from gossip.core.wire.binding import Binding
from gossip.ops.deploy import layout
from gossip.ops.deploy.settings_file import _check_variables, prepare_settings
from gossip.ops.deploy.target import InstallTarget
from gossip.server.net.tls.secret import issue_pass

LISTEN = "10.0.0.7:5001"


def install(root, *assignments):
    """Write only the settings file, and return its settings."""
    unused = dict.fromkeys(("close", "name", "secret", "dry_run"))
    args = Namespace(listen=LISTEN, set=assignments, at_first=[], join=[], tag=[], **unused)
    file = root / layout.SETTINGS_FILE[1:]
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(prepare_settings(args, InstallTarget(str(root)))[0])
    return load_settings(file)


def test_settings_must_agree_with_the_installed_pass(tmp_path):
    file = tmp_path / layout.SECRET_FILE[1:]
    file.parent.mkdir(parents=True)
    file.write_text(issue_pass(["10.0.0.7"], [generate_secret()], binding=Binding("web-7", {"role": "web"})))
    for assignment in ("tags.role=db", "node.name=db-1"):
        with pytest.raises(ConfigError, match="contradicts this node's certificate"):
            install(tmp_path, f"tls.secret={layout.SECRET_FILE}", assignment)
    assert install(tmp_path, f"tls.secret={layout.SECRET_FILE}", "tags.zone=eu").tags == {"zone": "eu"}


def test_an_installation_alerts_by_the_defaults_and_does_not_write_them(tmp_path):
    notify = install(tmp_path).notify
    assert (notify.left_after_s, notify.problems) == (600, True)
    assert "left_after_s" not in (tmp_path / layout.SETTINGS_FILE[1:]).read_text()


def test_a_new_file_names_the_data_directory_of_the_unit(tmp_path):
    install(tmp_path)
    text = (tmp_path / layout.SETTINGS_FILE[1:]).read_text()
    assert f'# data_dir = "{layout.DATA_DIR}"' in text and 'data_dir = ""' not in text
    assert install(tmp_path, f"node.data_dir={layout.DATA_DIR}").node.data_dir == layout.DATA_DIR


def test_a_check_can_become_a_table(tmp_path):
    install(tmp_path, "checks.a=exec:a", "checks.b=exec:b")
    install(tmp_path, "checks.a.affects=redis", "checks.c.run=exec:c")
    assert install(tmp_path, "checks.c.affects=[]", "checks.d=exec:d").checks == {
        "a": {"run": "exec:a", "affects": ("redis",)},
        "b": "exec:b",
        "c": {"run": "exec:c", "affects": ()},
        "d": "exec:d",
    }


def test_a_check_becomes_a_role_check_as_its_tag_leaves_the_settings(tmp_path):
    install(tmp_path, "tags.writes=5432", "checks.primary=exec:a")
    settings = install(tmp_path, "tags.writes=", "checks.primary.sets_tags=writes=5432")
    assert settings.checks == {"primary": {"run": "exec:a", "sets_tags": {"writes": "5432"}}}
    assert install(tmp_path).checks == settings.checks and not settings.tags


def test_install_warns_about_a_command_that_needs_a_shell(tmp_path, capfd):
    python = tmp_path / "usr" / "bin" / f"python3.{sys.version_info.minor}"
    python.parent.mkdir(parents=True)
    python.symlink_to(sys.executable)
    slip = "checks.a={run='exec:a', affects=['htpp']}"
    options = ["--dry-run", "--root", str(tmp_path), "--listen", LISTEN, "--set", slip]
    assert main(["install", *options, "--set", "tls.mode=off"]) == 0
    assert '"htpp" is not in [tags]' in capfd.readouterr().out


def plan_installation(root, *options):
    """Return the exit status of a dry run in the directory `root`."""
    (root / f"usr/bin/python3.{sys.version_info.minor}").mkdir(parents=True, exist_ok=True)
    return main(["install", "--dry-run", "--root", str(root), "--listen", LISTEN, *options])


@pytest.mark.parametrize("has_file", [False, True])
@pytest.mark.parametrize("listen", [LISTEN, "wg0:5001"])
def test_a_first_installation_refuses_to_be_open_by_default(tmp_path, capfd, has_file, listen):
    if has_file:
        install(tmp_path)
    assert plan_installation(tmp_path, "--listen", listen) == 2
    assert "--set tls.mode=off for an open cluster" in capfd.readouterr().err


@pytest.mark.parametrize("setting", ["tls.mode=off", "gossip.allow=10.0.0.0/24"])
def test_a_first_installation_can_be_told_who_may_join(tmp_path, capfd, setting):
    assert plan_installation(tmp_path, "--set", setting) == 0
    assert "anyone" not in capfd.readouterr().out


def test_settings_that_cannot_be_examined_do_not_count_as_missing(tmp_path, capfd):
    settings_file = tmp_path / layout.SETTINGS_FILE[1:]
    settings_file.parent.mkdir(parents=True)
    settings_file.symlink_to(settings_file)  # unlike permissions, a loop stops root too
    assert plan_installation(tmp_path, "--set", "tls.mode=off") == 2
    assert str(settings_file) in capfd.readouterr().err


def test_an_open_installation_can_be_upgraded(tmp_path, capfd):
    install(tmp_path)
    (tmp_path / layout.DATA_DIR[1:]).mkdir(parents=True)
    assert plan_installation(tmp_path) == 0
    assert "warning: anyone" in capfd.readouterr().out


@pytest.mark.parametrize("dry_run", [[], ["--dry-run"]])
@pytest.mark.parametrize(
    ("host", "length", "options", "problem"),
    [
        ("10.0.0.8", None, [], "is for 10.0.0.8, not for 10.0.0.7"),
        ("10.0.0.7", 500, [], "is not a complete pass"),
        ("10.0.0.7", None, ["--set", f"http.listen={LISTEN}"], "uses this port too"),
        ("10.0.0.7", None, ["--set", "log.leave_out=pul_finished"], "pul_finished"),
    ],
)
def test_what_a_node_would_refuse_is_not_written(tmp_path, capfd, dry_run, host, length, options, problem):
    root, file = tmp_path / "root", tmp_path / "host.pass"
    root.mkdir()
    file.write_text(issue_pass([host], [generate_secret()])[:length])
    command = ["install", "--root", str(root), "--listen", LISTEN, "--secret", str(file)]
    assert main([*command, *options, *dry_run]) == 2
    assert problem in capfd.readouterr().err
    assert not [*root.iterdir()]


def test_a_dry_run_reports_the_checks_that_an_upgrade_changes(tmp_path, capfd):
    checks = ["--set", "checks.shop=http://127.0.0.1:8080/#name=shop", "--set", "checks.disk=exec:check_disk"]
    assert plan_installation(tmp_path, "--set", "tls.mode=off", *checks) == 0
    printed = capfd.readouterr().out
    assert "note: checks.shop: the Host header is shop;" in printed
    assert "note: checks.disk: exit status 1" in printed

    unquoted = "checks.list=exec:cut -d ; -f 1"
    assert plan_installation(tmp_path, "--set", "tls.mode=off", "--set", unquoted) == 2
    assert "checks.list" in capfd.readouterr().err


def write_settings(root, text):
    file = root / layout.SETTINGS_FILE[1:]
    file.parent.mkdir(parents=True)
    file.write_text(text)
    return file


def test_a_copy_of_the_defaults_is_no_consent_to_an_open_node(tmp_path):
    write_settings(tmp_path, read_reference())
    assert plan_installation(tmp_path) == 2
    assert plan_installation(tmp_path, "--set", "tls.mode=off") == 0


def test_a_mode_in_a_handwritten_file_is_consent_but_keeps_the_warning(tmp_path, capfd):
    write_settings(tmp_path, 'tls.mode = "off"')
    assert plan_installation(tmp_path) == 0
    assert "warning: anyone" in capfd.readouterr().out


def test_certificates_in_a_copy_of_the_defaults_require_tls(tmp_path):
    file = write_settings(tmp_path, read_reference())
    assert load_settings(file, ["tls.cert=a", "tls.key=b", "tls.ca=c"]).tls.mode == "require"


@pytest.mark.parametrize(
    ("value", "status"), [("$ROLE", 2), ("${HOSTNAME%%.*}", 2), ("${ROLE}-${A%b}", 2), ("${ROLE}", 0)]
)
def test_a_variable_is_refused_if_no_environment_can_cure_it(tmp_path, capfd, value, status):
    write_settings(tmp_path, f'[tags]\nrole = "{value}"')
    assert plan_installation(tmp_path, "--set", "tls.mode=off") == status
    assert "gossipd.toml: tags.role: " in "".join(capfd.readouterr())


@pytest.mark.parametrize("line", ["", 'node.data_dir = "${STATE_DIRECTORY}"'])
def test_a_collector_needs_no_data_directory_in_the_file_because_the_unit_sets_one(tmp_path, line):
    write_settings(tmp_path, f'log.sinks = ["tcp://127.0.0.1:5170"]\n{line}')
    assert plan_installation(tmp_path, "--set", "tls.mode=off") == 0


@pytest.mark.parametrize(
    "line", ['log.fields = "${FIELDS}"', 'log.fields = "env=prod,dc=a"', 'node.join = "${NO_SEEDS:-}"']
)
def test_a_string_may_stand_for_a_list_or_a_table_as_it_does_for_the_node(tmp_path, monkeypatch, line):
    monkeypatch.setenv("FIELDS", "env=prod,dc=a")
    write_settings(tmp_path, line)
    assert plan_installation(tmp_path, "--set", "tls.mode=off") == 0


def test_an_error_names_a_secret_variable_instead_of_its_value(tmp_path, monkeypatch, capfd):
    monkeypatch.setenv("API_TOKEN", "Zq7-install-token")
    write_settings(tmp_path, 'gossip.interval_s = "${API_TOKEN}"')
    assert plan_installation(tmp_path, "--set", "tls.mode=off") == 2
    error = capfd.readouterr().err
    assert "${API_TOKEN}" in error and "Zq7" not in error


def test_the_variables_of_the_running_service_decide(monkeypatch):
    values = {"tags.role": "${ROLE}"}
    assert _check_variables(values, {"ROLE": "db"}) == []
    monkeypatch.setenv("ROLE", "db")
    with pytest.raises(ConfigError, match="in the running service, the variable ROLE is not set"):
        _check_variables(values, {})

"""The operator's pages of the manual: every name exists, and every command is accepted."""

import re
import shlex
import sys
from pathlib import Path

import pytest

import gossip.server.commands  # noqa: F401  registers the commands
from gossip.cli import main as cli
from gossip.cli.main import main
from gossip.common.config.loader import SETTINGS
from gossip.common.config.secret_file import format_secrets, generate_secret
from gossip.common.control.sockets import LINE_MAX_BYTES
from gossip.common.usage.subcommands import SUBCOMMANDS
from gossip.common.util import text_file
from gossip.core import user_messages
from gossip.core.text import format_size
from gossip.core.wire import messages
from gossip.features import dns
from gossip.features.http import server as http_server
from gossip.server.commands.registry import REGISTRY
from gossip.server.net import listener
from gossip.server.net.outbound import bounded_response
from gossip.server.net.tls import connection
from tests.support.processes import ROOT

PAGES = (
    "docs/DEPLOYMENT.md",
    "docs/OPERATING.md",
    "docs/HEALTH.md",
    "docs/ALERTS.md",
    "docs/ROLLING.md",
    "docs/SECURITY.md",
    "docs/TROUBLESHOOTING.md",
    "docs/CONFIGURATION.md",
    "docs/MIGRATING.md",
    "docs/NGINX.md",
)
TEXT = "\n".join((ROOT / page).read_text() for page in PAGES)
DEPLOYMENT = (ROOT / "docs" / "DEPLOYMENT.md").read_text()
LIMITS = (ROOT / "docs" / "internals" / "LIMITS.md").read_text()
PRODUCTION = ROOT / "config" / "production.toml"
SHIPPED = (
    *PAGES,
    "docs/internals/LIMITS.md",
    "docs/internals/NODE-RULES.md",
    "config/gossipd.service",
    "Dockerfile",
    "compose.yaml",
    "config/kubernetes.yaml",
)
TYPED = re.findall(r"^    [$#] (.*)$", TEXT, re.MULTILINE)


def section(heading: str) -> str:
    """Return the text of a top-level section of DEPLOYMENT.md."""
    return DEPLOYMENT.partition(f"\n## {heading}\n")[2].partition("\n## ")[0]


def of_node() -> list[list[str]]:
    """Return the arguments of each command there that starts a node."""
    found = [command.partition(" gossipd ")[2] for command in TYPED if command.startswith("docker run")]
    return [shlex.split(text) for text in found]


@pytest.mark.parametrize("file", SHIPPED)
def test_every_setting_that_is_named_exists(file: str) -> None:
    sections = "|".join({key.partition(".")[0] for key in SETTINGS})
    text = (ROOT / file).read_text().replace("python -m http.server", "")  # a module, not a setting
    named = set(re.findall(rf"(?<![\w/.-])((?:{sections})\.[a-z_]+)(?![\w(/.-])", text))
    assert named or file == "docs/ROLLING.md"  # `roll` has options, but no settings
    assert named <= SETTINGS.keys()


def test_every_node_command_is_accepted(capsys: pytest.CaptureFixture[str], tmp_path: Path) -> None:
    commands = of_node()
    assert commands
    for args in commands:
        own = [word.replace("/etc/gossipd/", f"{ROOT}/config/") for word in args if word != "--check-config"]
        assert main(["--check-config", *own]) == 0, capsys.readouterr().err


def prepare_root(root: Path) -> str:
    """Give `root` a Python and a cluster secret, as `install` needs them. Return the secret's path."""
    (root / "usr" / "bin").mkdir(parents=True)
    (root / "usr" / "bin" / f"python3.{sys.version_info.minor}").touch()
    secret = root / "cluster.secret"
    secret.touch(0o600)
    secret.write_text(format_secrets([generate_secret()]))
    return str(secret)


def test_every_local_install_command_is_accepted(tmp_path: Path) -> None:
    secret = prepare_root(tmp_path)
    commands = [shlex.split(line) for line in TYPED if "gossipd install" in line and "@" not in line]
    assert commands
    for _, *args in commands:
        own = [word.replace("cluster.secret", secret) for word in args]
        assert main([*own, "--dry-run", "--root", str(tmp_path)]) == 0


def test_install_keeps_the_production_configuration(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    installed = tmp_path / "etc" / "gossipd" / "gossipd.toml"
    installed.parent.mkdir(parents=True)
    installed.write_text(PRODUCTION.read_text())
    assert main(["install", "--secret", prepare_root(tmp_path), "--dry-run", "--root", str(tmp_path)]) == 0
    printed = capsys.readouterr()
    changes = "\n".join(line for line in printed.out.splitlines() if not line.startswith("note: checks."))
    assert "cluster.secret" in changes and " = " not in changes and printed.err == ""


def test_the_production_configuration_is_valid(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """Only the paths and the network, which this host lacks, are replaced."""
    own = [f"tls.secret={prepare_root(tmp_path)}", f"node.data_dir={tmp_path}", "node.listen=10.0.0.9"]
    assert main(["--check-config", "--config", str(PRODUCTION), *(f"--set={each}" for each in own)]) == 0
    assert capsys.readouterr().err == ""


def test_every_command_of_the_shell_exists() -> None:
    names = re.findall(r"(?:gossipd\.py |`gossipd |\$ gossipd )(?:call )?([a-z]+)", TEXT)
    assert names and set(names) <= {*REGISTRY, *SUBCOMMANDS}


@pytest.mark.parametrize(
    ("interface", "size"),
    [
        ("`node.listen`", messages.MAX_REQUEST_BYTES),
        ("`node.listen`", connection.HANDSHAKE_BYTES_MAX),
        ("`http.listen`", http_server.HEAD_MAX),
        ("`dns.listen`", dns.QUERY_MAX),
        ("`control.socket`", LINE_MAX_BYTES),
        ("hook programs", user_messages.MAX_ANSWER_BYTES),
        ("HTTP servers", bounded_response.RESPONSE_BYTES_MAX),
        ("slow clients of `node.listen`", listener.REPLY_BYTES_MAX),
        ("files", text_file.SETTINGS_MAX),
        ("files", text_file.SECRET_MAX),
    ],
)
def test_the_limits_are_as_in_the_table(interface: str, size: int) -> None:
    (row,) = re.findall(rf"^- {interface}: .*$", LIMITS, re.MULTILINE)
    assert format_size(size) in row


def test_every_alert_has_a_runbook_entry() -> None:
    rules = (ROOT / "config" / "collectors" / "gossipd.rules.yml").read_text()
    alerts = rules.split("- alert: ")[1:]
    assert alerts
    assert [alert.split()[0] for alert in alerts if not re.search(r'^ +do: "\S+ \S+', alert, re.M)] == []
    lines = re.findall(r"`call (\w+)", rules)
    assert lines and set(lines) <= set(REGISTRY)


def test_the_exit_statuses_are_those_of_the_command_line() -> None:
    rows = re.findall(r"^\| (\d+) \|", section("Exit statuses"), re.MULTILINE)
    assert rows == re.findall(r"^- (\d+): ", cli.__doc__ or "", re.MULTILINE)

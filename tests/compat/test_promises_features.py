"""The latest release beside the current code: secrets, deploy commands, templates and scenarios."""

import json
from difflib import ndiff

import pytest

from gossip.lab.sim import scenario
from tests.compat.differences import assert_listed
from tests.compat.released_version import PREVIOUS, unpack
from tests.support import launch
from tests.support.polling import wait_until
from tests.support.processes import HOST, LONG_TIMEOUTS, Node, environment, free_ports

both_directions = pytest.mark.parametrize(
    ("tool_version", "node_version"),
    [("released", "current"), ("current", "released")],
    indirect=True,
)


@pytest.fixture
def release():
    """The directory with the files of the released version."""
    return unpack(PREVIOUS.commit)


@pytest.fixture
def tool_version(request, release):
    return PREVIOUS if request.param == "released" else Node


@pytest.fixture
def node_version(request, release):
    return PREVIOUS if request.param == "released" else Node


def run(version, home, *arguments):
    """Run a subcommand of a version, require success, and return its output."""
    result = launch.run([*version.program, *map(str, arguments)], env=environment(home), cwd=home)
    assert result.returncode == 0, result.stderr
    return result.stdout


def write_private(path, text):
    path.touch(0o600)
    path.write_text(text)
    return path


def states_seen_by(node):
    rows = json.loads(node.ask("members --json")[0])
    return {row["name"]: row["state"] for row in rows if row["status"] == "ok"}


def wait_for_states(nodes, expected):
    wait_until(
        lambda: all(states_seen_by(node) == expected for node in nodes),
        lambda: f"{expected}, found {[states_seen_by(node) for node in nodes]}",
    )


def start_web_nodes(spawn, version):
    ports = free_ports(2)
    options = ["--tag", "role=web", "--tag", "http=8080", "--join", f"{HOST}:{ports[0]}", *LONG_TIMEOUTS]
    nodes = [
        spawn(version, port, "--name", f"web-{number}", *options) for number, port in enumerate(ports, 1)
    ]
    wait_for_states(nodes, {"web-1": 0, "web-2": 0})
    return nodes


@both_directions
def test_secrets_and_passes_work_across_versions_and_can_be_rotated(
    spawn, tmp_path, tool_version, node_version
):
    secret = write_private(tmp_path / "cluster.secret", run(tool_version, tmp_path, "secret"))
    node_pass = tmp_path / "node.pass"

    def issue_pass():
        write_private(node_pass, run(tool_version, tmp_path, "pass", HOST, "--secret", secret))

    issue_pass()
    ports = free_ports(3)
    members = {"a": (tool_version, secret), "b": (node_version, secret), "c": (node_version, node_pass)}
    nodes = [
        spawn(
            version,
            port,
            "--name",
            name,
            "--secret",
            str(file),
            "--join",
            f"{HOST}:{ports[0]}",
            *LONG_TIMEOUTS,
        )
        for port, (name, (version, file)) in zip(ports, members.items(), strict=True)
    ]
    wait_for_states(nodes, dict.fromkeys(members, 0))

    for step in (1, 2, 3):
        run(tool_version, tmp_path, "secret", "--next", secret)
        issue_pass()
        for node in nodes:
            node.ask("reload")
        for node in nodes:
            node.ask(f"state {step}")
        wait_for_states(nodes, dict.fromkeys(members, step))

    (accepted,) = {tuple(json.loads(node.ask("status --json")[0])["secrets"]) for node in nodes}
    assert [name.split()[0] for name in accepted] == ["2"]


@both_directions
def test_roll_and_inventory_work_across_versions(spawn, tmp_path, tool_version, node_version):
    nodes = start_web_nodes(spawn, node_version)
    source = ("--socket", nodes[0].address)

    inventory = json.loads(run(tool_version, tmp_path, "inventory", *source))
    assert inventory["role_web"] == {"hosts": ["web-1", "web-2"]}

    options = ("--json", "--settle-s", "0", "--health-timeout-s", "60")
    output = run(tool_version, tmp_path, "roll", "role=web", *source, *options, "--", "echo", "deployed")
    reports = [json.loads(line) for line in output.splitlines()]
    assert [(each["name"], each["output"], each["is_drained"]) for each in reports] == [
        ("web-1", ["deployed"], False),
        ("web-2", ["deployed"], False),
    ]


def test_the_templates_of_the_release_render_as_they_did(spawn, tmp_path, release):
    node, _ = start_web_nodes(spawn, Node)
    templates = sorted((release / "config" / "templates").iterdir())
    assert len(templates) == 6
    changes = []
    for template in templates:
        rendered = []
        for version in (PREVIOUS, Node):
            output = tmp_path / f"{template.stem}.{version.__name__}"
            options = ("--template", template, "--output", output, "--var", "port_tag=http")
            run(version, tmp_path, "follow", "--once", "--socket", node.address, *options)
            rendered.append(output.read_text())
        assert HOST in rendered[0]
        lines = ndiff(*(text.splitlines(keepends=True) for text in rendered))
        changes += [f"{template.name}: {line.rstrip()}" for line in lines if line.startswith(("-", "+"))]
    assert_listed("templates", changes)


def test_the_scenarios_of_the_release_are_accepted_and_still_shipped(release):
    files = sorted((release / "config" / "scenarios").iterdir())
    assert len(files) == 15
    for file in files:
        assert scenario.read_scenario_file(file).scenario.nodes > 1
        assert file.stem in scenario.list_shipped_scenarios()

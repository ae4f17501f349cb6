"""A command that needs a shell causes a warning, however it reaches the program."""

import pytest

from tests.support import launch
from tests.support.processes import GOSSIPD, Node, environment, free_ports

HIDDEN_FORM = "sh -c 'YOUR COMMAND'"  # for a command from the settings
FORM = "sh -c 'true && false'"


def test_a_node_warns_at_start_up_on_set_and_on_reload(spawn, tmp_path):
    file = tmp_path / "gossipd.toml"
    file.write_text('[checks.db]\nrun = "exec:true && false"\n')
    node = spawn(Node, free_ports(1)[0], "--config", str(file))
    assert node.wait_event("config_warning")[0]["reason"].endswith(f"exec:{HIDDEN_FORM}")
    (warning,) = [line for line in node.ask("set notify.urls exec:cat -;true") if line.startswith("warning")]
    assert warning.endswith(f"exec:{HIDDEN_FORM}")
    file.write_text('[hooks]\nrun = ["user=true && false"]\n')
    assert node.ask("reload")[-1].endswith(f"user={HIDDEN_FORM}")


@pytest.mark.parametrize(
    "arguments",
    [
        ["--check-config", "--set", "checks.db=exec:true && false"],
        ["notify", "--test", "--set", "notify.urls=exec:true && false"],
        ["follow", "--template", "hosts", "--output", "-", "--exec", "true && false"],
        ["roll", "role=web", "--dry-run", "--", "true", "&&", "false"],
    ],
    ids=lambda arguments: arguments[0],
)
def test_subcommands_warn(arguments, tmp_path):
    done = launch.run([*GOSSIPD, *arguments], env=environment(tmp_path), cwd=tmp_path)
    expected = HIDDEN_FORM if "--set" in arguments else FORM
    assert expected in done.stdout + done.stderr

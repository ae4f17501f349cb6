"""A command that needs a shell is refused, however it reaches the program."""

import pytest

from tests.support import launch
from tests.support.processes import GOSSIPD, Node, environment, free_ports

HIDDEN_FORM = "sh -c 'YOUR COMMAND'"  # for a command from the settings
FORM = "sh -c 'true && false'"


def test_a_running_node_refuses_it_on_set_and_on_reload(spawn, tmp_path):
    file = tmp_path / "gossipd.toml"
    file.touch()
    node = spawn(Node, free_ports(1)[0], "--config", str(file))
    assert HIDDEN_FORM in str(node.ask("set notify.urls exec:cat -; true")[0])
    file.write_text('[hooks]\nrun = ["user=true && false"]\n')
    assert HIDDEN_FORM in " ".join(node.ask("reload"))
    changed = " ".join(node.ask("set --changed"))
    assert "hooks.run" not in changed and "notify.urls" not in changed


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
def test_subcommands_refuse_it(arguments, tmp_path):
    done = launch.run([*GOSSIPD, *arguments], env=environment(tmp_path), cwd=tmp_path)
    expected = HIDDEN_FORM if "--set" in arguments else FORM
    assert done.returncode == 2 and expected in done.stderr

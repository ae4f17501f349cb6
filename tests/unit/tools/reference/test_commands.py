"""The generator of docs/COMMANDS.md."""

import os
import subprocess
import sys

import pytest

from gossip.common.usage.subcommands import CLI_SUBCOMMANDS
from gossip.server.commands.registry import sorted_commands
from tools.reference.commands import PAGE_FILE

# Runs in a subprocess, which gets each terminal's variables.
RENDER = "import sys, tools.reference.commands as docs; sys.stdout.buffer.write(docs.render_page().encode())"


@pytest.mark.parametrize(
    "terminal", [{"COLUMNS": "30", "LC_ALL": "C"}, {"COLUMNS": "200", "FORCE_COLOR": "1"}]
)
def test_the_page_is_up_to_date_in_any_terminal(terminal: dict[str, str]) -> None:
    rendered = subprocess.check_output(
        [sys.executable, "-c", RENDER], cwd=PAGE_FILE.parents[1], env=os.environ | terminal, timeout=60
    )
    assert rendered.decode() == PAGE_FILE.read_text("utf-8"), "run `make docs`"


def test_the_page_has_every_subcommand_and_shell_command() -> None:
    page = PAGE_FILE.read_text("utf-8")
    assert [name for name in CLI_SUBCOMMANDS if f"### gossipd {name}\n" not in page] == []
    assert [spec.name for spec in sorted_commands() if f"- `{spec.usage}" not in page] == []
    options = {option.usage for spec in sorted_commands() for option in spec.options}
    assert [usage for usage in options if f"`{usage}`" not in page] == []


def test_a_shared_option_is_described_once_and_named_by_its_commands() -> None:
    page = PAGE_FILE.read_text("utf-8")
    assert page.count("- `--at HOST`: ") == 1
    assert "`--at HOST`" in page.partition("### gossipd roll\n")[2].partition("###")[0]


def test_an_option_without_a_description_keeps_its_default() -> None:
    assert "`--nodes N` (default 5)" in PAGE_FILE.read_text("utf-8")


def test_the_tables_of_a_help_text_become_lists() -> None:
    assert "\n- `dead`: the members that died or left\n" in PAGE_FILE.read_text("utf-8")

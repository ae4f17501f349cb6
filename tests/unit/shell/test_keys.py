"""The shell has vi's keys if a setting or ~/.inputrc says so."""

from __future__ import annotations

from pathlib import Path

import pytest
from prompt_toolkit import PromptSession
from prompt_toolkit.input import create_pipe_input
from prompt_toolkit.output import DummyOutput

from gossip.shell.history import Search
from gossip.shell.keys import bindings, is_vi
from tests.support.library import run_apart


@pytest.mark.parametrize(
    ("text", "wanted"),
    [
        ("# mine\nset  editing-mode vi\n", True),
        ("set editing-mode vi\nSet Editing-Mode emacs\n", False),
        ("$if Bash\nset editing-mode vi\n$endif\n", False),
        ("set completion-ignore-case on\n", False),
    ],
)
def test_the_file_decides_unless_the_setting_does(tmp_path: Path, text: str, wanted: bool) -> None:
    (tmp_path / "inputrc").write_text(text)
    environment = {"INPUTRC": str(tmp_path / "inputrc")}
    assert is_vi("inputrc", environment) is wanted
    assert is_vi("vi", environment)
    assert not is_vi("emacs", environment)


@pytest.mark.parametrize("keys", ["0cwmembers", "0cWmembers", "0cemembers", "02cwmembers role"])
def test_changing_a_word_in_vi_mode_leaves_the_space_after_it(keys: str) -> None:
    async def typed() -> None:
        with create_pipe_input() as terminal:
            session: PromptSession[str] = PromptSession(
                input=terminal,
                output=DummyOutput(),
                key_bindings=bindings(Search(), lambda: None),
                vi_mode=True,
            )
            terminal.send_text(f"membres role=web\x1b{keys}\r")
            assert await session.prompt_async() == "members role=web"

    run_apart(typed())

"""Test vi mode, which `shell.keys` or ~/.inputrc selects."""

from __future__ import annotations

from pathlib import Path

import pytest
from prompt_toolkit import PromptSession
from prompt_toolkit.input import create_pipe_input
from prompt_toolkit.output import DummyOutput

from gossip.features.shell.history import HistorySearch
from gossip.features.shell.keys import prompt_key_bindings, uses_vi_keys
from tests.support.library import run_async_in_thread


@pytest.mark.parametrize(
    ("text", "wanted"),
    [
        ("# mine\nset  editing-mode vi\n", True),
        ("set editing-mode vi\nSet Editing-Mode emacs\n", False),
        ("$if Bash\nset editing-mode vi\n$endif\n", False),
        ("set completion-ignore-case on\n", False),
    ],
)
def test_inputrc_selects_the_key_mode_unless_the_setting_does(
    tmp_path: Path, text: str, wanted: bool
) -> None:
    (tmp_path / "inputrc").write_text(text)
    environment = {"INPUTRC": str(tmp_path / "inputrc")}
    assert uses_vi_keys("inputrc", environment) is wanted
    assert uses_vi_keys("vi", environment)
    assert not uses_vi_keys("emacs", environment)


@pytest.mark.parametrize("keys", ["0cwmembers", "0cWmembers", "0cemembers", "02cwmembers role"])
def test_changing_a_word_in_vi_mode_leaves_the_space_after_it(keys: str) -> None:
    async def typed() -> None:
        with create_pipe_input() as terminal:
            session: PromptSession[str] = PromptSession(
                input=terminal,
                output=DummyOutput(),
                key_bindings=prompt_key_bindings(HistorySearch(), lambda: None),
                vi_mode=True,
            )
            terminal.send_text(f"membres role=web\x1b{keys}\r")
            assert await session.prompt_async() == "members role=web"

    run_async_in_thread(typed())

"""Test vi mode, which `shell.keys` or ~/.inputrc selects."""

from functools import partial
from pathlib import Path
from types import SimpleNamespace

import pytest
from prompt_toolkit import PromptSession
from prompt_toolkit.input import create_pipe_input
from prompt_toolkit.output import DummyOutput

from gossip.features.shell.history import HistorySearch
from gossip.features.shell.keys import MenuCompleter, prompt_key_bindings, uses_vi_keys
from gossip.server.commands.line_completion import complete_line
from tests.support.fake_node import FakeNodeApi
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


@pytest.mark.parametrize(
    ("before", "after", "line"),
    [
        ("mem", "bers", "members"),
        ("mem", "be role=web", "members role=web"),
        ("members --j", "son|wc", "members --json|wc"),
        ("mem", "|wc", "members|wc"),
    ],
)
def test_tab_inside_a_word_completes_the_whole_word(before, after, line):
    async def typed() -> None:
        search = HistorySearch()
        with create_pipe_input() as terminal:
            session = PromptSession(
                input=terminal,
                output=DummyOutput(),
                key_bindings=prompt_key_bindings(search, lambda: None),
                completer=MenuCompleter(
                    SimpleNamespace(complete=partial(complete_line, FakeNodeApi())), search
                ),
                complete_while_typing=False,
            )
            terminal.send_text(before + after + "\x02" * len(after) + "\t\r")
            assert await session.prompt_async() == line

    run_async_in_thread(typed())

"""The cost of the menu that opens as you type."""

from types import SimpleNamespace
from unittest.mock import Mock

from prompt_toolkit import PromptSession
from prompt_toolkit.input import create_pipe_input
from prompt_toolkit.output import DummyOutput

from gossip.features.shell.history import HistorySearch
from gossip.features.shell.preview import CompletionPreview
from tests.support.library import run_async_in_thread


def test_an_unbracketed_paste_is_not_parsed_at_every_key(monkeypatch):
    monkeypatch.setattr("gevent.spawn_later", lambda *args: SimpleNamespace(dead=False))
    line = "event deploy" + " word" * 400
    to_command = Mock(side_effect=str)

    async def paste() -> None:
        with create_pipe_input() as terminal:
            session = PromptSession(input=terminal, output=DummyOutput())
            CompletionPreview(session, Mock(), HistorySearch(), to_command).enable()
            terminal.send_text(f"{line}\r")
            assert await session.prompt_async() == line

    run_async_in_thread(paste())
    assert 0 < to_command.call_count < 20

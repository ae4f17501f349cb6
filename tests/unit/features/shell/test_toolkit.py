"""The internals of prompt_toolkit that `gossip/features/shell/toolkit.py` relies on.

If a test here fails after an upgrade of prompt_toolkit, adapt the function of the adapter that it calls.
"""

import io
import os
import re
import tty
from collections.abc import Iterator

import pytest
from gevent.socket import wait_read
from prompt_toolkit import PromptSession
from prompt_toolkit.buffer import Buffer
from prompt_toolkit.completion import Completion
from prompt_toolkit.data_structures import Size
from prompt_toolkit.formatted_text import FormattedText
from prompt_toolkit.input import DummyInput, Input, create_pipe_input
from prompt_toolkit.key_binding import KeyBindings
from prompt_toolkit.keys import Keys
from prompt_toolkit.layout.menus import MultiColumnCompletionMenuControl
from prompt_toolkit.output import DummyOutput
from prompt_toolkit.output.vt100 import Vt100_Output
from prompt_toolkit.styles import Style

from gossip.features.shell import toolkit
from tests.support.library import run_async_in_thread
from tests.support.processes import ROOT

INTERNALS = re.compile(
    r"\.renderer\b|\.key_processor\b|\.typeahead\b|posix_utils|prompt_toolkit\.utils|CompletionState|Vt100Input"
)


@pytest.fixture
def keyboard(monkeypatch: pytest.MonkeyPatch) -> Iterator[tuple[int, Input]]:
    """Return the descriptor to type at, and the shell's input on that terminal."""
    typing, reading = os.openpty()
    tty.setraw(reading)
    with open(reading, encoding="utf-8") as stdin:
        monkeypatch.setattr("sys.stdin", stdin)
        monkeypatch.setenv("TERM", "xterm")
        opened = toolkit.open_keyboard()
        yield typing, opened
        toolkit.discard_typeahead(opened)
    os.close(typing)


def _type(typing: int, keyboard: Input, data: bytes) -> None:
    os.write(typing, data)
    wait_read(keyboard.fileno(), 30)


def test_only_the_adapter_uses_internals() -> None:
    paths = [*(ROOT / "gossip/features/shell").glob("*.py"), *(ROOT / "gossip/lab/demo").glob("*.py")]
    assert [path.name for path in paths if INTERNALS.search(path.read_text("utf-8"))] == ["toolkit.py"]


def test_the_keyboard_reads_no_further_than_the_line(keyboard: tuple[int, Input]) -> None:
    _type(*keyboard, b"q\rls\r")
    assert [key.data for key in keyboard[1].read_keys()] == ["q", "\r"], "Vt100Input.stdin_reader has changed"


def test_typeahead_is_stored_and_discarded(keyboard: tuple[int, Input]) -> None:
    _type(*keyboard, b"a\x03b")
    assert toolkit.consume_interrupt(keyboard[1])
    assert toolkit.has_typeahead(keyboard[1]), "prompt_toolkit.input.typeahead has changed"
    toolkit.discard_typeahead(keyboard[1])
    assert not toolkit.has_typeahead(keyboard[1])


@pytest.mark.parametrize(("term", "is_dumb"), [("dumb", True), ("xterm", False)])
def test_dumb_terminals_are_recognised(term: str, is_dumb: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TERM", term)
    assert toolkit.is_dumb_terminal() == is_dumb


def test_a_binding_can_type_keys_before_pending_input() -> None:
    bindings = KeyBindings()
    bindings.add("x")(lambda event: toolkit.type_keys(event, [("a", "a"), (Keys.ControlM, "\r")]))

    async def scenario() -> None:
        with create_pipe_input() as pipe:
            pipe.send_text("xb")
            session: PromptSession[str] = PromptSession(
                input=pipe, output=DummyOutput(), key_bindings=bindings
            )
            assert await session.prompt_async() == "a", "KeyProcessor.feed_multiple has changed"

    run_async_in_thread(scenario())


def test_the_menu_opens_synchronously() -> None:
    buffer = Buffer()
    toolkit.show_menu(buffer, [Completion("one"), Completion("two")])
    assert toolkit.selected_completion(buffer) == "one"
    buffer.complete_next(2)
    buffer.complete_next()
    assert buffer.text == toolkit.selected_completion(buffer) == "two", "CompletionState has changed"


def test_the_attributes_that_the_adapter_sets_exist() -> None:
    session: PromptSession[str] = PromptSession(input=DummyInput(), output=DummyOutput())
    assert callable(session.app.renderer.cpr_not_supported_callback), "see silence_cursor_warning"
    controls = session.layout.find_all_controls()
    menus = [control for control in controls if isinstance(control, MultiColumnCompletionMenuControl)]
    assert menus and all(menu.suggested_max_column_width for menu in menus), "see widen_menu"


def test_the_row_for_descriptions_is_found() -> None:
    session: PromptSession[str] = PromptSession(input=DummyInput(), output=DummyOutput())
    assert "Meta" in type(toolkit._find_description_row(session).content).__name__, "see fit_menus"


def test_styled_text_is_printed_at_once() -> None:
    screen = io.StringIO()
    output = Vt100_Output(screen, lambda: Size(10, 40), term="xterm")
    toolkit.print_styled(output, FormattedText([("class:bad", "dead\n")]), Style([("bad", "ansired")]))
    assert "31mdead\r\n" in screen.getvalue(), "renderer.print_formatted_text has changed"


def test_wide_characters_take_two_columns() -> None:
    assert toolkit.rendered_width("a東") == 3, "prompt_toolkit.utils.get_cwidth has changed"

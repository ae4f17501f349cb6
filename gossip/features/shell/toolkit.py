"""The adapter for everything that the shell needs of prompt_toolkit beyond its documented API.

Each function states why the documented way does not serve. `tests/unit/features/shell/test_toolkit.py` fails
if a release of prompt_toolkit changes one of these internals, or if another module of the shell uses one.
"""

import fcntl
import struct
import termios
from collections.abc import Sequence
from contextlib import AbstractContextManager, nullcontext
from typing import TextIO

from prompt_toolkit import PromptSession, renderer, utils
from prompt_toolkit.buffer import Buffer, CompletionState
from prompt_toolkit.completion import Completion
from prompt_toolkit.filters import Condition, Filter, is_done
from prompt_toolkit.formatted_text import FormattedText
from prompt_toolkit.input import Input, create_input
from prompt_toolkit.input.posix_utils import PosixStdinReader
from prompt_toolkit.input.typeahead import clear_typeahead, get_typeahead, store_typeahead
from prompt_toolkit.input.vt100 import Vt100Input
from prompt_toolkit.key_binding import KeyPress, KeyPressEvent
from prompt_toolkit.keys import Keys
from prompt_toolkit.layout import ConditionalContainer, Dimension, Float, FloatContainer, Window, walk
from prompt_toolkit.layout.menus import MultiColumnCompletionMenuControl, MultiColumnCompletionsMenu
from prompt_toolkit.output import Output
from prompt_toolkit.styles import BaseStyle

_TOOLBAR_ROWS = 1
_LOW_ROWS = 2  # the prompt and the toolbar
_LINE_ENDS = ("\r", "\n", "\x04")  # Ctrl-D leaves the shell


def _bytes_available(source: int) -> int:
    """Return how many bytes can be read from a descriptor without blocking, or 0 if the terminal is gone."""
    try:
        return int(struct.unpack("i", fcntl.ioctl(source, termios.FIONREAD, bytes(4)))[0])
    except OSError:
        return 0


class _LineReader(PosixStdinReader):
    """A reader that stops at the end of a line, so that input typed after `quit` reaches the login shell."""

    def read(self, count: int = 1024) -> str:
        """Read at most `count` available bytes, one at a time, stopping after Enter or Ctrl-D."""
        text = ""
        for _ in range(min(max(_bytes_available(self.stdin_fd), 1), count)):
            text += super().read(1)
            if text.endswith(_LINE_ENDS):
                break
        return text


class _RawInput(Vt100Input):
    """Terminal input that stays in raw mode while notices are printed.

    prompt_toolkit would turn echo on meanwhile, and keystrokes would appear among the notices.
    """

    def __init__(self, stdin: TextIO) -> None:
        super().__init__(stdin)
        self.stdin_reader = _LineReader(self.fileno(), encoding=stdin.encoding)

    def cooked_mode(self) -> AbstractContextManager[None]:
        return nullcontext()


def open_keyboard() -> Input:
    """Return prompt_toolkit's input for standard input, as a `_RawInput` if it is a VT100 terminal."""
    default = create_input()
    return _RawInput(default.stdin) if type(default) is Vt100Input else default


def consume_interrupt(keyboard: Input) -> bool:
    """Return whether Ctrl-C was typed while no prompt was open, and discard all keys up to the last one.

    Otherwise the next prompt would run pasted lines before it reached the Ctrl-C. Later keys are kept for it.
    """
    if is_dumb_terminal():
        return False  # the terminal driver buffers the lines
    keys = [*get_typeahead(keyboard), *keyboard.read_keys()]
    while isinstance(keyboard, _RawInput) and _bytes_available(keyboard.fileno()):
        keys += keyboard.read_keys()
    at = max((number for number, key in enumerate(keys, 1) if key.key == Keys.ControlC), default=0)
    store_typeahead(keyboard, keys[at:])
    return at > 0


def has_typeahead(keyboard: Input) -> bool:
    """Return whether typed or pasted input is waiting, which a pager must not receive. Consumes nothing."""
    keys = get_typeahead(keyboard)
    store_typeahead(keyboard, keys)
    return bool(keys) or (isinstance(keyboard, _RawInput) and _bytes_available(keyboard.fileno()) > 0)


def discard_typeahead(keyboard: Input) -> None:
    """Discard the keys that were read but not yet handled. No documented call reaches that store."""
    clear_typeahead(keyboard)


def is_dumb_terminal() -> bool:
    """Return whether TERM names a terminal without cursor movement. This must agree with prompt_toolkit."""
    return utils.is_dumb_terminal()


def rendered_width(text: str) -> int:
    """Return the columns that `text` takes. This must agree with prompt_toolkit, or rows would wrap."""
    return utils.get_cwidth(text)


def type_keys(event: KeyPressEvent, keys: Sequence[tuple[Keys | str, str]]) -> None:
    """Handle (key, data) pairs before all other pending input. A binding cannot call other bindings."""
    event.app.key_processor.feed_multiple([KeyPress(key, data) for key, data in keys], first=True)


def current_key(session: PromptSession[str]) -> str:
    """Return the key being handled, as a character or one of `Keys`, or "". A buffer's events omit it."""
    keys = session.app.key_processor.key_buffer
    return keys[0].key if keys else ""


def count_input_rows(session: PromptSession[str]) -> int:
    """Return the rows that the open line takes with its dim text. PromptSession does not expose them."""
    size = session.output.get_size()
    line = session.layout.current_window
    return line.content.preferred_height(size.columns, size.rows, True, line.get_line_prefix) or 1


def count_menu_rows(session: PromptSession[str]) -> int:
    """Return the most rows that the open line and a menu may take together."""
    return min(session.reserve_space_for_menu, session.output.get_size().rows - _TOOLBAR_ROWS)


def _find_float_container(session: PromptSession[str]) -> FloatContainer:
    return next(each for each in session.layout.walk() if isinstance(each, FloatContainer))


def _find_description_row(session: PromptSession[str]) -> Window:
    """Return the last row of the completion menu, which describes the highlighted entry."""
    menu = next(each for each in session.layout.walk() if isinstance(each, MultiColumnCompletionsMenu))
    return [each for each in walk(menu) if isinstance(each, Window)][-1]


def fit_menus(session: PromptSession[str]) -> None:
    """Reserve only the rows that the open menu fills, and no more than the terminal has.

    PromptSession always takes `reserve_space_for_menu` rows. That scrolls earlier output away, and a lower
    terminal shows only "Window too small". Here that option is the limit. A higher limit would change the
    columns of a long menu, and thereby the entries that Left and Right select.
    """
    floats = _find_float_container(session).floats
    description = _find_description_row(session)

    def height() -> Dimension:
        size = session.output.get_size()
        description.height = None
        menu_rows = 0
        for menu in (each.content for each in floats if each.xcursor):
            width = min(size.columns, menu.preferred_width(size.columns).preferred)
            menu_rows = max(menu_rows, menu.preferred_height(width, size.rows).preferred)
        if not menu_rows:
            return Dimension()
        rows = count_input_rows(session) + menu_rows
        limit = count_menu_rows(session)
        # A long menu keeps even an empty row for descriptions, or its columns would change too.
        may_shrink = rows <= limit or limit < session.reserve_space_for_menu
        state = session.default_buffer.complete_state
        if may_shrink and state is not None and not any(each.display_meta_text for each in state.completions):
            description.height = 0
            rows -= 1
        return Dimension(min=min(rows, limit))

    session.layout.current_window.height = height


def add_menu(session: PromptSession[str], menu: Window, is_open: Filter) -> None:
    """Show `menu` below the line while it `is_open`. PromptSession has no option to extend its layout."""
    floating = Float(ConditionalContainer(menu, is_open), xcursor=True)

    def place_menu(_: object) -> None:
        if is_open():
            floating.top = count_input_rows(session)

    session.app.before_render += place_menu
    _find_float_container(session).floats.append(floating)


def show_menu(buffer: Buffer, completions: list[Completion]) -> None:
    """Open the completion menu now, or close it if there are no completions.

    The documented `start_completion` runs in a task, which the next key could overtake.
    """
    buffer.complete_state = CompletionState(buffer.document, completions) if completions else None


class TrackedMenu:
    """A completion menu whose choice is still known after the buffer has changed.

    prompt_toolkit discards its menu before it reports a change, even if the change is a move in that menu.
    """

    def __init__(self) -> None:
        self._state: CompletionState | None = None

    def show(self, buffer: Buffer, completions: list[Completion]) -> None:
        show_menu(buffer, completions)
        self._state = buffer.complete_state

    def has_choice(self) -> bool:
        return self._state is not None and self._state.current_completion is not None

    def reopen_if_unedited(self, buffer: Buffer) -> bool:
        """Reopen the menu and return True if the text and the cursor are as the menu has set them."""
        if self._state is None or self._state.new_text_and_position() != (
            buffer.text,
            buffer.cursor_position,
        ):
            return False
        buffer.complete_state = self._state
        return True


def selected_completion(buffer: Buffer) -> str | None:
    """Return the text of the menu's selected or first entry, or None if the menu is closed."""
    state = buffer.complete_state
    return None if state is None else (state.current_completion or state.completions[0]).text


def widen_menu(session: PromptSession[str]) -> None:
    """Never truncate a label in the completion menu. PromptSession has no option for the width."""
    for control in session.layout.find_all_controls():
        if isinstance(control, MultiColumnCompletionMenuControl):
            control.suggested_max_column_width = 1000


def silence_cursor_warning(session: PromptSession[str]) -> None:
    """Suppress the warning about a terminal without cursor position reports; the prompt works there too.

    The documented PROMPT_TOOLKIT_NO_CPR would turn the reports off on all terminals.
    """
    session.app.renderer.cpr_not_supported_callback = None


def print_styled(output: Output, text: FormattedText, style: BaseStyle) -> None:
    """Print `text` now. The documented `print_formatted_text` defers it while a prompt is open."""
    renderer.print_formatted_text(output, text, style)


def keep_toolbar_visible(session: PromptSession[str]) -> None:
    """Draw the toolbar at once if the prompt was last at the bottom of the screen, as it usually is.

    By default, prompt_toolkit hides the toolbar until the terminal has reported the cursor position, which
    makes it flicker.
    """
    screen = session.app.renderer
    was_at_bottom = False
    report = screen.report_absolute_cursor_row

    def remember_position() -> None:
        nonlocal was_at_bottom
        if screen.height_is_known:
            was_at_bottom = screen.output.get_size().rows - screen.rows_above_layout <= _LOW_ROWS

    def on_cursor_report(row: int) -> None:
        report(row)
        remember_position()  # notices that waited for this report are printed before the next render

    session.app.after_render += lambda _: remember_position()
    screen.report_absolute_cursor_row = on_cursor_report  # type: ignore[method-assign]
    is_visible = ~is_done & Condition(lambda: was_at_bottom or screen.height_is_known)
    for container in session.layout.walk():
        if isinstance(container, ConditionalContainer) and isinstance(container.content, Window):
            is_toolbar = container.content.style == "class:bottom-toolbar"
            container.filter = is_visible if is_toolbar else container.filter

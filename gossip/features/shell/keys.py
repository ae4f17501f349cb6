"""The prompt's key bindings and its completion menu."""

import os
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial

from prompt_toolkit.application import get_app
from prompt_toolkit.buffer import Buffer
from prompt_toolkit.completion import CompleteEvent, Completer, Completion, get_common_complete_suffix
from prompt_toolkit.document import Document
from prompt_toolkit.filters import Condition, completion_is_selected, vi_navigation_mode
from prompt_toolkit.key_binding import KeyBindings, KeyPressEvent
from prompt_toolkit.keys import Keys

from gossip.common.util.paths import expand_path
from gossip.common.util.tables import align_columns, display_width
from gossip.common.util.text_file import UnreadableError, read_verbatim
from gossip.features.shell import toolkit
from gossip.features.shell.blocking_io import call_in_thread
from gossip.features.shell.history import HistorySearch, fuzzy_search
from gossip.features.shell.pasting import strip_program
from gossip.features.shell.redirection import complete_file_name
from gossip.features.shell.remote import Shell
from gossip.server.commands.completion import Suggestion
from gossip.server.commands.continuation import shorten_overlong
from gossip.server.commands.registry import parse_line
from gossip.server.commands.tokens import scan_tokens

_INPUTRC_MAX_BYTES = 1024 * 1024
_INPUTRC_TIMEOUT_S = 3.0  # the home directory may be on a hung file system


def uses_vi_keys(keys: str, environment: Mapping[str, str] = os.environ) -> bool:
    """Return whether the value `keys` of `shell.keys` selects vi mode.

    For `inputrc`, the first readable file of the user's inputrc and /etc/inputrc decides.
    """
    if keys != "inputrc":
        return keys == "vi"
    for path in (environment.get("INPUTRC") or "~/.inputrc", "/etc/inputrc"):
        with suppress(OSError, UnreadableError):
            text = call_in_thread(partial(_read_inputrc, path), _INPUTRC_TIMEOUT_S)
            return _editing_mode(text.splitlines()) == "vi"
    return False


def _read_inputrc(path: str) -> str:
    return read_verbatim(expand_path(path), _INPUTRC_MAX_BYTES)


def _editing_mode(lines: Iterable[str]) -> str:
    """Return the last `editing-mode` that an inputrc sets outside any `$if` block, or ""."""
    mode = ""
    depth = 0
    for line in lines:
        words = line.lower().split()
        depth += (words[:1] == ["$if"]) - (words[:1] == ["$endif"])
        if not depth and words[:2] == ["set", "editing-mode"]:
            mode = "".join(words[2:3])
    return mode


def prompt_key_bindings(search: HistorySearch, suspend: Callable[[], None]) -> KeyBindings:
    """Return the prompt's bindings for the menu, pasting, searching, and Ctrl-Z, which calls `suspend`."""
    bindings = KeyBindings()

    bindings.add(Keys.ControlZ)(lambda event: suspend())
    bindings.add(Keys.Tab)(lambda event: _complete_on_tab(event.current_buffer))

    for motion in "w", "W":  # as in vi, `cw` keeps the space after the word, like `ce`

        @bindings.add("c", motion, filter=vi_navigation_mode)
        def _change(event: KeyPressEvent, end: str = {"w": "e", "W": "E"}[motion]) -> None:
            times = str(event.arg) if event.arg_present else ""
            toolkit.type_keys(event, [(key, key) for key in (*times, "c", end)])

    @bindings.add(Keys.BracketedPaste)
    def _paste(event: KeyPressEvent) -> None:
        """Type the pasted text with an Enter for each newline; later lines wait for the next prompt."""
        *lines, last = event.data.replace("\r\n", "\n").replace("\r", "\n").split("\n")
        if not lines:
            event.current_buffer.insert_text(shorten_overlong(last))
            return
        keys: list[tuple[Keys | str, str]] = []
        for line in lines:
            keys += [(Keys.BracketedPaste, line), (Keys.ControlM, "\r")]
        toolkit.type_keys(event, [*keys, (Keys.BracketedPaste, last)])

    searching = Condition(lambda: search.is_on)

    @bindings.add(Keys.ControlM, filter=completion_is_selected & ~searching)
    def _accept_completion(event: KeyPressEvent) -> None:
        """Close the menu without running the line, which already contains the highlighted entry."""
        toolkit.show_menu(event.current_buffer, [])

    # Users press Ctrl-Q to resume output. By default it would insert the next key literally.
    bindings.add(Keys.ControlQ)(lambda event: None)

    # A dumb terminal can't show a menu, so it keeps the default search.
    @bindings.add(Keys.ControlS, filter=Condition(lambda: not toolkit.is_dumb_terminal()))
    @bindings.add(Keys.ControlR, filter=Condition(lambda: not toolkit.is_dumb_terminal()))
    def _search(event: KeyPressEvent) -> None:
        if search.is_on:
            event.current_buffer.complete_next()
        else:
            search.begin(event.current_buffer)

    bindings.add(Keys.ControlM, filter=searching, eager=True)(
        lambda event: search.accept(event.current_buffer)
    )
    for key in Keys.Escape, Keys.ControlG, Keys.ControlC, Keys.ControlD:
        bindings.add(key, filter=searching, eager=True)(lambda event: search.cancel(event.current_buffer))
    return bindings


def _complete_on_tab(buffer: Buffer) -> None:
    """Handle Tab: insert the only completion or the common prefix, or open or advance the menu.

    This is synchronous. prompt_toolkit's default starts a task, which an Enter right after the Tab could
    overtake.
    """
    if buffer.complete_state is not None:
        buffer.complete_next()
        return
    typed_at = buffer.cursor_position
    for token in scan_tokens(buffer.text, is_unfinished=True):
        if not token.is_operator and token.start <= buffer.cursor_position < token.end:
            buffer.cursor_position = token.end  # complete the whole word, or its end would be doubled
    completions = _completions(buffer)
    if len(completions) == 1 and len(completions[0].text.rstrip()) == -completions[0].start_position:
        if buffer.cursor_position != typed_at:
            return
        # The word is complete, so show what can come next.
        buffer.insert_text(" ")
        completions = _completions(buffer)
        if not completions:
            buffer.delete_before_cursor()
        elif len(completions) == 1:
            return  # the next Tab inserts it
    if len(completions) == 1:
        buffer.apply_completion(completions[0])
    elif completions:
        suffix = get_common_complete_suffix(buffer.document, completions)
        if suffix:
            buffer.insert_text(suffix)
            completions = _completions(buffer)
        toolkit.show_menu(buffer, completions)


def _completions(buffer: Buffer) -> list[Completion]:
    """Return the completions at the buffer's cursor, synchronously."""
    return list(buffer.completer.get_completions(buffer.document, CompleteEvent(completion_requested=True)))


MENU_ROWS = 8  # the most rows that the prompt and its menu reserve
_MARGIN = 4  # columns that the menu's padding takes


class MenuCompleter(Completer):
    """Fill the menu with the shell's completions or, during a history search, with matching lines.

    `to_command` turns the open line into the command so far, which may have begun on an earlier line.
    """

    def __init__(
        self, shell: Shell, search: HistorySearch, to_command: Callable[[str], str] = strip_program
    ) -> None:
        self._to_command = to_command
        self._shell = shell
        self._search = search

    def get_completions(self, document: Document, complete_event: CompleteEvent) -> Iterator[Completion]:
        """Yield the menu's entries for the text before the cursor."""
        if self._search.is_on:
            lines = get_app().current_buffer.history.get_strings()
            for line in fuzzy_search(document.text_before_cursor, lines):
                yield Completion(line, start_position=-document.cursor_position)
            return
        suggestions = self._suggest(self._to_command(document.text_before_cursor))
        labels = menu_labels(suggestions, get_app().output.get_size().columns)
        for suggestion, display in zip(suggestions, labels, strict=True):
            description = (
                suggestion.description if display == suggestion.text.rstrip() else ""
            )  # otherwise `display` has it
            yield Completion(
                suggestion.text,
                start_position=-min(suggestion.replaces, document.cursor_position),
                display=display,
                display_meta=description,
            )

    def _suggest(self, text: str) -> Sequence[Suggestion]:
        """Return the node's completions or, after `>`, this process's file names."""
        parsed = parse_line(text, is_unfinished=True)
        if parsed.operator.startswith(">"):
            return complete_file_name(text[len(parsed.command + parsed.operator) :].lstrip())
        return self._shell.complete(text)


def menu_labels(suggestions: Sequence[Suggestion], columns: int) -> list[str]:
    """Return the menu's labels: with descriptions if all have one and fit, and otherwise the bare texts."""
    texts = [suggestion.text.rstrip() for suggestion in suggestions]
    full = align_columns(
        [(text, suggestion.description) for text, suggestion in zip(texts, suggestions, strict=True)]
    )
    widest = max(map(display_width, full), default=0)
    room = columns - _MARGIN
    fits = widest <= room and len(suggestions) <= MENU_ROWS * (room // max(1, widest))
    return full if fits and all(suggestion.description for suggestion in suggestions) else texts

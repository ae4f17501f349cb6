"""How a line is typed: the prompt's keys, its menu, and a search in what was typed before."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress

from prompt_toolkit.application import get_app
from prompt_toolkit.buffer import Buffer, CompletionState
from prompt_toolkit.completion import CompleteEvent, Completer, Completion, get_common_complete_suffix
from prompt_toolkit.document import Document
from prompt_toolkit.filters import Condition, vi_navigation_mode
from prompt_toolkit.key_binding import KeyBindings, KeyPressEvent
from prompt_toolkit.key_binding.key_processor import KeyPress
from prompt_toolkit.keys import Keys
from prompt_toolkit.utils import is_dumb_terminal

from gossip.commands.completion import Suggestion
from gossip.commands.registry import LINE_MAX
from gossip.shell.history import HistorySearch, fuzzy_search
from gossip.shell.remote import Shell
from gossip.util.paths import expand_path
from gossip.util.tables import align_columns, display_width
from gossip.util.text_file import UnreadableError, read_verbatim

_INPUTRC_MAX_BYTES = 1024 * 1024


def uses_vi_keys(keys: str, environment: Mapping[str, str] = os.environ) -> bool:
    """Tell whether the setting `shell.keys` asks for vi's keys, or leaves it to a file that does."""
    if keys != "inputrc":
        return keys == "vi"
    for path in (environment.get("INPUTRC") or "~/.inputrc", "/etc/inputrc"):
        with suppress(OSError, UnreadableError):
            return _editing_mode(read_verbatim(expand_path(path), _INPUTRC_MAX_BYTES).splitlines()) == "vi"
    return False


def _editing_mode(lines: Iterable[str]) -> str:
    """Return the last mode that is set for all programs; what follows `$if` is for some."""
    mode, depth = "", 0
    for line in lines:
        words = line.lower().split()
        depth += (words[:1] == ["$if"]) - (words[:1] == ["$endif"])
        if not depth and words[:2] == ["set", "editing-mode"]:
            mode = "".join(words[2:3])
    return mode


def prompt_key_bindings(search: HistorySearch, suspend: Callable[[], None]) -> KeyBindings:
    """Return the key bindings of a prompt with this history search; `suspend` is what Ctrl-Z does."""
    made = KeyBindings()

    made.add(Keys.ControlZ)(lambda event: suspend())
    made.add(Keys.Tab)(lambda event: _complete_on_tab(event.current_buffer))

    for word in "w", "W":  # vi changes a word and leaves the space after it, as `ce` does

        @made.add("c", word, filter=vi_navigation_mode)
        def _change(event: KeyPressEvent, end: str = {"w": "e", "W": "E"}[word]) -> None:
            times = str(event.arg) if event.arg_present else ""
            event.app.key_processor.feed_multiple([KeyPress(key) for key in (*times, "c", end)], first=True)

    @made.add(Keys.BracketedPaste)
    def _paste(event: KeyPressEvent) -> None:
        """Type the pasted text with an Enter for each newline; later lines wait for the next prompt."""
        *lines, last = event.data.replace("\r\n", "\n").replace("\r", "\n").split("\n")
        if not lines:
            event.current_buffer.insert_text(last[: LINE_MAX + 1])
            return
        keys = []
        for line in lines:
            keys += [KeyPress(Keys.BracketedPaste, line), KeyPress(Keys.ControlM, "\r")]
        event.app.key_processor.feed_multiple([*keys, KeyPress(Keys.BracketedPaste, last)], first=True)

    searching = Condition(lambda: search.is_on)

    # Elsewhere, Ctrl-S and Ctrl-Q stop and start the output. Ctrl-Q would make the next key a letter here.
    made.add(Keys.ControlQ)(lambda event: None)

    # A dumb terminal can't show a menu, so it keeps the default search.
    @made.add(Keys.ControlS, filter=Condition(lambda: not is_dumb_terminal()))
    @made.add(Keys.ControlR, filter=Condition(lambda: not is_dumb_terminal()))
    def _search(event: KeyPressEvent) -> None:
        if search.is_on:
            event.current_buffer.complete_next()
        else:
            search.begin(event.current_buffer)

    made.add(Keys.ControlM, filter=searching, eager=True)(lambda event: search.accept(event.current_buffer))
    for key in Keys.Escape, Keys.ControlG, Keys.ControlC, Keys.ControlD:
        made.add(key, filter=searching, eager=True)(lambda event: search.cancel(event.current_buffer))
    return made


def _complete_on_tab(buffer: Buffer) -> None:
    """Complete at once: the default starts a task, and an Enter right after the Tab would overtake it."""
    if buffer.complete_state is not None:
        buffer.complete_next()
        return
    found = _completions(buffer)
    if len(found) == 1 and len(found[0].text.rstrip()) == -found[0].start_position:
        # The word is complete, so show what can come next.
        buffer.insert_text(" ")
        found = _completions(buffer)
        if not found:
            buffer.delete_before_cursor()
        elif len(found) == 1:
            return  # the next Tab inserts it
    if len(found) == 1:
        buffer.apply_completion(found[0])
    elif found:
        suffix = get_common_complete_suffix(buffer.document, found)
        if suffix:
            buffer.insert_text(suffix)
            found = _completions(buffer)
        buffer.complete_state = CompletionState(buffer.document, found)


def _completions(buffer: Buffer) -> list[Completion]:
    return list(buffer.completer.get_completions(buffer.document, CompleteEvent(completion_requested=True)))


MENU_ROWS = 8  # kept free under the prompt
_MARGIN = 4  # columns of the menu besides its texts


class MenuCompleter(Completer):
    """Offers the shell's completions or, during a search, lines from the history."""

    def __init__(self, shell: Shell, search: HistorySearch) -> None:
        self._shell = shell
        self._search = search

    def get_completions(self, document: Document, complete_event: CompleteEvent) -> Iterator[Completion]:
        if self._search.is_on:
            lines = get_app().current_buffer.history.get_strings()
            for line in fuzzy_search(document.text_before_cursor, lines):
                yield Completion(line, start_position=-document.cursor_position)
            return
        offers = self._shell.complete(document.text_before_cursor)
        shown = menu_labels(offers, get_app().output.get_size().columns)
        for offer, display in zip(offers, shown, strict=True):
            meaning = (
                offer.description if display == offer.text.rstrip() else ""
            )  # otherwise `display` has it
            yield Completion(
                offer.text, start_position=-offer.replaces, display=display, display_meta=meaning
            )


def menu_labels(offers: Sequence[Suggestion], columns: int) -> list[str]:
    """Return what the menu shows: the texts with their meanings if all fit, otherwise only the texts."""
    texts = [offer.text.rstrip() for offer in offers]
    full = align_columns([(text, offer.description) for text, offer in zip(texts, offers, strict=True)])
    widest = max(map(display_width, full), default=0)
    room = columns - _MARGIN
    fits = widest <= room and len(offers) <= MENU_ROWS * (room // max(1, widest))
    return full if fits and all(offer.description for offer in offers) else texts

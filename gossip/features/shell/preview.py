"""The menu that opens while a word is typed, as a preview of what Tab would offer.

It is not prompt_toolkit's completion menu, which takes over Tab and the arrows while it is open: `st` and Up
would give `stop` instead of a line from the history. The preview binds no key and never changes the buffer,
so a sequence of keys means the same whether or not the completions have arrived.

One greenlet fetches the completions, one request at a time, and typing never waits for it. Further letters
narrow the last answer, so most words cost the node one request. The line is parsed for each redraw or
request, not for each key: a terminal without bracketed paste delivers a long line as thousands of keys.
"""

from collections.abc import Callable, Sequence
from typing import NamedTuple

import gevent
from prompt_toolkit import PromptSession
from prompt_toolkit.buffer import Buffer
from prompt_toolkit.document import Document
from prompt_toolkit.filters import Condition, emacs_insert_mode, has_completions, is_done, vi_insert_mode
from prompt_toolkit.keys import Keys
from prompt_toolkit.layout import FormattedTextControl, Window

from gossip.common.util.slices import enable_time_slicing
from gossip.common.util.tables import align_columns
from gossip.features.shell import toolkit
from gossip.features.shell.history import HistorySearch
from gossip.features.shell.remote import Shell
from gossip.server.commands.completion import Suggestion
from gossip.server.commands.registry import command_in_line, parse_line

_FETCH_DELAY_S = 0.02  # lets the prompt echo the key first
_SLICE_PAUSE_S = 0.001  # with less, the thread that writes the echo gets the GIL only after the last slice
_is_inserting = emacs_insert_mode | vi_insert_mode


class _Word(NamedTuple):
    """The word being typed, and the part of the command before it."""

    before: str
    text: str


def _find_word(command: str) -> _Word | None:
    """Return the word in which `command` ends, or None after a space, a redirection, a comment or `--`."""
    parsed = parse_line(command, is_unfinished=True)
    if not parsed.words or parsed.operator or parsed.end < len(command) or "--" in parsed.words[:-1]:
        return None
    return _Word(command[: parsed.last_word_start], command[parsed.last_word_start :])


def _drop_unwanted_options(word: _Word, suggestions: Sequence[Suggestion]) -> Sequence[Suggestion]:
    """Keep options only if the word begins like one. Tab finds `--tag` for the `a` of `event deploy a`."""
    dashes = "-" if command_in_line(word.before).text_after is None else "--"
    if word.text.startswith(dashes):
        return suggestions
    return [each for each in suggestions if not each.text.startswith("--")]


class CompletionPreview:
    """The preview under a session's line. `to_command` turns that line into the command so far."""

    def __init__(
        self,
        session: PromptSession[str],
        shell: Shell,
        search: HistorySearch,
        to_command: Callable[[str], str],
    ) -> None:
        self._session = session
        self._shell = shell
        self._search = search
        self._to_command = to_command
        self._typed: Document | None = None  # the buffer, if its last change came from typing
        self._answer: tuple[_Word, Sequence[Suggestion]] | None = None
        self._entries: Sequence[Suggestion] = ()
        self._fetcher: gevent.Greenlet | None = None

    def enable(self) -> None:
        """Add the preview to the session."""
        self._session.default_buffer.on_text_changed += self._handle_edit
        self._session.default_buffer.on_cursor_position_changed += self._handle_move
        self._session.app.before_render += self._refresh
        has_entries = Condition(lambda: bool(self._entries) and not self._search.is_on)
        window = Window(FormattedTextControl(self._render), style="class:completion-menu")
        toolkit.add_menu(self._session, window, has_entries & _is_inserting & ~has_completions & ~is_done)

    def close(self) -> None:
        """Hide the preview until the next letter is typed, and forget its completions."""
        self._typed = None
        self._answer = None
        self._entries = ()

    def _handle_move(self, buffer: Buffer) -> None:
        if buffer.document != self._typed:
            self.close()

    def _handle_edit(self, buffer: Buffer) -> None:
        """Follow a typed character or its correction. Close after any other edit, such as a paste."""
        key = toolkit.current_key(self._session)
        is_typing = len(key) == 1 or (key == Keys.Backspace and self._typed is not None)
        is_inside_word = bool(buffer.document.current_char.strip())
        if not (is_typing and _is_inserting()) or is_inside_word or self._search.is_on:
            self.close()
            return
        self._typed = buffer.document
        if self._fetcher is None or self._fetcher.dead:
            self._fetcher = gevent.spawn_later(_FETCH_DELAY_S, self._fetch)

    def _refresh(self, _: object) -> None:
        self._narrow()

    def _narrow(self) -> _Word | None:
        """Take the entries from the last answer. Return the word to fetch if that answer does not suffice."""
        word = None
        if self._typed is not None:
            word = _find_word(self._to_command(self._typed.text_before_cursor))
        if word is None or self._answer is None or self._answer[0].before != word.before:
            self._answer = None
            self._entries = ()
            return word
        asked, suggestions = self._answer
        if word == asked:
            self._entries = suggestions
            return None
        self._entries = [each for each in suggestions if each.text.startswith(word.text)]
        if self._entries and word.text.startswith(asked.text):
            return None
        # Only the node knows its looser matches. Until it answers, a guess keeps the menu from flickering.
        self._entries = [each for each in suggestions if word.text in each.text]
        return word

    def _fetch(self) -> None:
        """Ask for completions until those of the current word are known."""
        enable_time_slicing(_SLICE_PAUSE_S)
        while (word := self._narrow()) is not None:
            self._answer = word, _drop_unwanted_options(word, self._shell.preview(word.before + word.text))
            self._session.app.invalidate()

    def _render(self) -> str:
        """Return the first entries with their descriptions, and the number of the others."""
        rows = toolkit.count_menu_rows(self._session) - toolkit.count_input_rows(self._session)
        listed = self._entries
        if len(listed) > rows:
            listed = listed[: max(1, rows - 1)]
        lines = align_columns([(each.text.rstrip(), each.description) for each in listed])
        if others := len(self._entries) - len(listed):
            lines.append(f"... and {others:,} more")
        return "\n".join(f" {line} " for line in lines)

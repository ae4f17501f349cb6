"""The shell at a terminal: a prompt with the news above it.

prompt_toolkit runs in the main greenlet. With gevent's patches its event loop waits in gevent's selector, so
the node's greenlets run while the user types. Other greenlets may call only `tell` and `close`.
"""

from __future__ import annotations

import asyncio
import errno
import os
import signal
from collections.abc import Callable, Iterable, Sequence

import gevent
from prompt_toolkit import PromptSession
from prompt_toolkit.application import get_app_or_none, run_in_terminal
from prompt_toolkit.auto_suggest import AutoSuggestFromHistory, ConditionalAutoSuggest
from prompt_toolkit.filters import Condition
from prompt_toolkit.formatted_text import FormattedText, fragment_list_to_text, to_formatted_text
from prompt_toolkit.input.typeahead import clear_typeahead
from prompt_toolkit.layout.menus import MultiColumnCompletionMenuControl
from prompt_toolkit.patch_stdout import patch_stdout
from prompt_toolkit.renderer import print_formatted_text
from prompt_toolkit.shortcuts import CompleteStyle, clear
from prompt_toolkit.styles import Style
from prompt_toolkit.utils import is_dumb_terminal

from gossip.commands import as_text
from gossip.commands.registry import CommandResult, command_in_line, progress_message, risk_of, split_words
from gossip.core.settings import Settings
from gossip.core.text import is_encodable, isolate_rtl
from gossip.shell import output, redirection, terminal
from gossip.shell.history import HistorySearch, open_history
from gossip.shell.keys import MENU_ROWS, MenuCompleter, prompt_key_bindings, uses_vi_keys
from gossip.shell.notice_queue import NoticeQueue, add_timestamp
from gossip.shell.remote import Shell
from gossip.shell.watch import ESCAPE_TIMEOUT_S, WatchScreen
from gossip.util.terminal import flush_output

_SEARCHING, _NOTHING_FOUND = "search> ", "no such line> "
_NOTICES_EVERY_S = 0.1  # because each batch redraws the prompt
_TOOLBAR_EVERY_S = 1.0
_PROGRESS_DELAY_S = 1.0  # longer than most commands take
_SETTING_PREFIXES = tuple(f"{section}." for section in Settings.__struct_encode_fields__)


class _LineCancelled(Exception):
    """The user pressed Ctrl-C at the prompt."""


def is_reported_by_command(news: str, by: str, own: str) -> bool:
    """Tell whether the result of the line `by` reports this news, too; `own` is what people call the node."""
    about = news.subjects if isinstance(news, as_text.StyledLine) else ()
    name, *words = [word for word in split_words(by) if not word.startswith("--")] or [""]
    if name in ("+", "join", "trace", "event"):
        return any(word in about for word in words[:1])
    if name in ("drain", "undrain"):
        return own in about
    return name in ("set", "reload", "tags") and any(each.startswith(_SETTING_PREFIXES) for each in about)


class Prompt:
    def __init__(self, shell: Shell, *, history_file: str = "", keys: str = "emacs") -> None:
        self._shell = shell
        self._notices = NoticeQueue()
        self._is_closing = False
        self._loop: asyncio.AbstractEventLoop | None = None  # while the prompt is open
        self._input_task: asyncio.Task[str] | None = None
        self._is_flush_scheduled = False
        self._is_redirecting = False  # the terminal, to another program
        self._watch: WatchScreen | None = None  # while it is open
        self._running: str | None = None  # the command
        self._main = gevent.getcurrent()
        self._search = HistorySearch()
        self._style = Style.from_dict(dict(output.STYLES))
        self._has_colours = output.has_colours(os.environ)
        history, self._warning = open_history(history_file, self.notify)
        searching = Condition(lambda: self._search.is_on)
        self._session: PromptSession[str] = PromptSession(
            self._message,
            input=terminal.open_keyboard(),
            history=history,
            completer=MenuCompleter(shell, self._search),
            complete_while_typing=False,
            complete_style=CompleteStyle.MULTI_COLUMN,
            reserve_space_for_menu=MENU_ROWS,
            auto_suggest=ConditionalAutoSuggest(AutoSuggestFromHistory(), ~searching),
            enable_history_search=True,  # Up and Down find lines that begin like the typed text
            style=self._style,
            bottom_toolbar=lambda: f" {output.shorten_toolbar(shell.toolbar(), self._columns() - 1)}",
            key_bindings=prompt_key_bindings(self._search, self._suspend),
            vi_mode=uses_vi_keys(keys),
            interrupt_exception=_LineCancelled,
            eof_exception=EOFError,
        )
        self._confirmation: PromptSession[str] = PromptSession(
            input=self._session.input,
            output=self._session.output,
            style=self._style,
            key_bindings=prompt_key_bindings(HistorySearch(), self._suspend),
            interrupt_exception=_LineCancelled,
            eof_exception=EOFError,
        )
        self._active_session = self._session
        for session in (self._session, self._confirmation):
            # Terminals that don't say where their cursor is work, too, so there is nothing to warn of.
            session.app.renderer.cpr_not_supported_callback = None
        self._session.app.ttimeoutlen = ESCAPE_TIMEOUT_S
        for control in self._session.layout.find_all_controls():
            if isinstance(control, MultiColumnCompletionMenuControl):
                control.suggested_max_column_width = 1000  # as wide as its texts
        terminal.keep_toolbar_visible(self._session)
        self._session.default_buffer.on_text_changed += self._search.refresh
        self._session.default_buffer.on_cursor_position_changed += self._search.refresh

    def run(self, banner: Sequence[str] = (), only: str = "") -> None:
        """Run the user's commands until the user leaves or another greenlet closes the prompt.

        With `only`, run that command, and return.
        """
        self._print([*banner, *([self._warning] if self._warning else [])])
        # By default, Python raises KeyboardInterrupt in the current greenlet, which may be one of the node's.
        # With prompt_toolkit's handler that happens, too, at the moment when prompt_toolkit removes it.
        before = signal.signal(signal.SIGINT, self._interrupt)
        # patch_stdout keeps a stray traceback from tearing the prompt.
        with terminal.no_echo(may_suspend=not self._shell.is_local), patch_stdout():
            try:
                if only:
                    self._run_command(only)
                    self._shell.leave()
                else:
                    self._run_commands()
            except OSError as error:
                if error.errno != errno.EIO:
                    raise
                self._shell.leave()  # the terminal is gone
            finally:
                signal.signal(signal.SIGINT, before)
        flush_output()
        self._is_closing = True

    def notify(self, line: str, at: float | None = None) -> None:
        """Show a line of news above the prompt, unless the running command reports it; never waits.

        `at` is when it happened, in Unix seconds; by default now. Any greenlet may call this.
        """
        if self._watch is not None:
            self._watch.notify(add_timestamp(line, at))
            return
        if self._running and is_reported_by_command(line, self._running, self._shell.name()):
            return
        self._notices.add(line, at)
        if self._is_redirecting:
            return
        if self._loop is None:
            self._print_notices()
        elif not self._is_flush_scheduled:
            self._is_flush_scheduled = True
            self._loop.call_soon_threadsafe(self._loop.call_later, _NOTICES_EVERY_S, self._flush_notices)

    def close(self) -> None:
        """Make `run` return soon, even during a command; any greenlet may call this."""
        self._is_closing = True
        self._interrupt()

    def _message(self) -> FormattedText:
        text = f"{self._shell.name()}> "
        if self._search.is_on:
            has_found = self._session.default_buffer.complete_state is not None
            text = _SEARCHING if has_found else _NOTHING_FOUND
        return FormattedText([("class:prompt", text)])

    def _run_commands(self) -> None:
        while not self._is_closing:
            try:
                text = self._read_input(self._session)
                if not is_encodable(text):
                    self._print(
                        ["not run, because the terminal sends no UTF-8; set it to UTF-8"], as_text.BAD
                    )
                    continue
                if not self._confirm(text):
                    self._print(["not done"])
                    continue
            except _LineCancelled:
                continue
            except asyncio.CancelledError:
                clear_typeahead(self._session.input)
                continue
            except EOFError:
                self._shell.leave()
                return
            if not self._run_command(text):
                return
            if terminal.consume_interrupt(self._session.input):
                self._print(["interrupted"])

    def _confirm(self, line: str) -> bool:
        """Ask before a line ends or endangers the node, and name the node."""
        is_habit = self._shell.is_local and command_in_line(line).name == "q"  # from pagers
        risk = "stop" if is_habit else risk_of(line)
        if not risk:
            return True
        self._confirmation.message = FormattedText(
            [("class:bad", f"Shall {self._shell.name()} {risk}? [y/N] ")]
        )
        try:
            return self._read_input(self._confirmation).strip().lower() in ("y", "yes")
        except EOFError:  # Ctrl-D, which mustn't end the shell and its node here
            return False

    def _read_input(self, session: PromptSession[str]) -> str:
        self._active_session = session
        try:
            return asyncio.run(self._read_input_async())
        finally:
            self._print_notices()

    async def _read_input_async(self) -> str:
        self._loop, self._input_task = asyncio.get_running_loop(), asyncio.current_task()
        try:
            if self._is_closing:  # since the last check
                raise asyncio.CancelledError
            refresher = asyncio.create_task(self._refresh_toolbar())
            try:
                return await self._read_line()
            finally:
                refresher.cancel()
        finally:
            self._loop = self._input_task = None
            self._is_flush_scheduled = self._search.is_on = False

    async def _read_line(self) -> str:
        if is_dumb_terminal():
            self._write_message()
            try:
                return await terminal.read_plain_line()
            except (EOFError, asyncio.CancelledError):
                self._print([""])  # end the line
                raise
        return await self._active_session.prompt_async(handle_sigint=False)

    def _write_message(self) -> None:
        self._session.output.write(fragment_list_to_text(to_formatted_text(self._active_session.message)))
        self._session.output.flush()

    async def _refresh_toolbar(self) -> None:
        """Draw the prompt again when the toolbar has changed; an idle terminal gets nothing."""
        shown = self._shell.toolbar()
        while True:
            await asyncio.sleep(_TOOLBAR_EVERY_S)
            if self._shell.toolbar() != shown:
                shown = self._shell.toolbar()
                self._active_session.app.invalidate()

    def _suspend(self) -> None:
        """Lead to the login shell, until `fg` there leads back."""
        if self._shell.is_local:
            self.notify("Ctrl-Z would silence this node; use it in an attached shell")
        else:
            run_in_terminal(terminal.suspend)

    def _run_command(self, line: str) -> bool:
        """Run one command, and tell whether to go on; Ctrl-C ends it and drops the rest of a paste."""
        typed = redirection.parse_redirection(line)
        self._running = typed.command
        try:
            early: list[str] = []
            show = early.append if typed.operator else lambda line: self._print([line])
            result = self._run_with_progress(typed.command, show)
            if typed.operator and result.opens:
                why = f"{result.opens.split()[0]} is live, and can't go to a program or a file"
                result = CommandResult((why,), ok=False)
            if typed.operator and early:  # answers; who gave none is no part of them
                self._redirect(early, typed)
                typed = redirection.RedirectedLine(typed.command)
            self._output_result(result, typed)
            self._print(filter(None, [result.hint]))
        except KeyboardInterrupt:
            clear_typeahead(self._session.input)
            self._print(["interrupted"])
            return not self._is_closing
        finally:
            self._running = None
        if result.opens and not self._is_closing:
            self._print(self._open_view(result.opens))
        return not result.stop and not self._is_closing

    def _run_with_progress(self, command: str, show: Callable[[str], None]) -> CommandResult:
        """Run a command, and say what it waits for if it takes long, as at a node that hangs."""
        hint = gevent.spawn_later(
            _PROGRESS_DELAY_S, self.notify, f"{progress_message(command)}; Ctrl-C ends that"
        )
        try:
            return self._shell.run(command, show)
        finally:
            hint.kill(block=False)

    def _output_result(self, result: CommandResult, typed: redirection.RedirectedLine) -> None:
        """Print a result, or send it where the user wants it; a pager shows what has no room."""
        size, lines = self._session.output.get_size(), result.lines
        if not typed.operator:
            lines = tuple(output.narrow_table(lines, size.columns))
            folded = [output.wrap_line(line, size.columns) for line in lines]
            is_long = "\n".join(folded).count("\n") + 1 >= size.rows
            may_ask = not (is_dumb_terminal() or terminal.has_typeahead(self._session.input))
            if is_long and may_ask and redirection.pager_command():
                lines, typed = (
                    tuple(folded),
                    redirection.RedirectedLine(typed.command, "|", redirection.pager_command()),
                )
        if not (typed.operator and result.ok):
            self._print(lines, "" if result.ok else as_text.BAD)
            return
        self._redirect(lines, typed)

    def _redirect(self, lines: Sequence[str], typed: redirection.RedirectedLine) -> None:
        """Send lines where the user wants them, and lend the terminal meanwhile."""
        self._is_redirecting = True
        try:
            problem = redirection.redirect_output(lines, typed)
        finally:
            self._is_redirecting = False
            self._print_notices()
        self._print(filter(None, [problem]), as_text.BAD)

    def _open_view(self, opens: str) -> Sequence[str]:
        """Show what a command opens until the user leaves it; return what to print afterwards."""
        name, _, wanted = opens.partition(" ")
        if name == "trace":
            return self._trace(opens)
        if name not in ("watch", "clear"):
            return [f"this gossipd can't show {as_text.escape_input(name)}; the node may be newer"]
        if is_dumb_terminal():
            return [f"{name} needs a terminal that can move its cursor, but TERM is dumb"]
        if name == "clear":
            clear()
            return []
        self._watch = WatchScreen(self._shell, self._session.input, self._session.output, wanted)
        try:
            return self._watch.run()
        finally:
            self._watch = None

    def _trace(self, opens: str) -> Sequence[str]:
        _, address, *options = opens.split()
        self._running = opens
        self._print([f"tracing {address}; Ctrl-C ends it"])
        try:
            self._shell.trace(address, lambda line: self._print([line]), json="--json" in options)
            return []
        except KeyboardInterrupt:
            clear_typeahead(self._session.input)
            return [f"no longer tracing {address}"]
        finally:
            self._running = None

    def _flush_notices(self) -> None:
        self._is_flush_scheduled = False
        if is_dumb_terminal() and not terminal.is_echoing():
            self._print(["", *self._notices.drain()])
            self._write_message()
            return
        app = get_app_or_none()
        if app is not None and not app.is_done:  # otherwise `_ask` prints the rest
            run_in_terminal(self._print_notices)

    def _print_notices(self) -> None:
        self._print(self._notices.drain())

    def _print(self, lines: Iterable[str], kind: str = "") -> None:
        """Print lines in the colours of their kinds, or of `kind` where they have none."""
        out, columns = self._session.output, self._columns()
        parts = [
            (
                output.style_for_kind(as_text.line_kind(line) or kind),
                f"{isolate_rtl(output.wrap_line(line, columns))}\n",
            )
            for line in lines
        ]
        if parts and self._has_colours:
            print_formatted_text(out, FormattedText(parts), self._style)
        elif parts:
            out.write("".join(text for _, text in parts))
            out.flush()

    def _columns(self) -> int:
        return self._session.output.get_size().columns

    def _interrupt(self, *signal: object) -> None:
        """End the open watch, the typed line, or the running command."""
        if signal and self._is_redirecting:
            return  # the other program gets it, too
        if self._watch is not None:
            self._watch.close()
        elif self._loop is not None:
            self._loop.call_soon_threadsafe(self._cancel_input)
        else:
            gevent.get_hub().loop.run_callback_threadsafe(self._throw_in_command)

    def _cancel_input(self) -> None:
        if (
            self._input_task is not None and not self._input_task.cancelling()
        ):  # a second one would disturb the first
            self._input_task.cancel()

    def _throw_in_command(self) -> None:
        if self._running is not None:  # it may have ended meanwhile
            self._main.throw(KeyboardInterrupt)

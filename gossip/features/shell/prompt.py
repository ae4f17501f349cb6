"""The interactive prompt, with notices printed above it and a status toolbar below.

prompt_toolkit runs in the main greenlet. Its asyncio loop waits in gevent's selector, so the node's
greenlets keep running while the user types. Other greenlets may call only `Prompt.notify` and `Prompt.close`.

Every write waits for the terminal in a `TerminalWriter`, so a stopped terminal pauses the shell but not the
node. `notify` never writes: notices wait in a bounded queue.
"""

import asyncio
import json
import os
import signal
import sys
import traceback
from collections.abc import Callable, Iterable, Sequence
from contextlib import ExitStack, redirect_stderr, redirect_stdout, suppress
from functools import partial
from itertools import batched
from typing import Any

import gevent
from gevent.event import Event as Flag
from prompt_toolkit import PromptSession
from prompt_toolkit.application import get_app_or_none, run_in_terminal
from prompt_toolkit.auto_suggest import ConditionalAutoSuggest
from prompt_toolkit.enums import EditingMode
from prompt_toolkit.filters import Condition
from prompt_toolkit.formatted_text import FormattedText, fragment_list_to_text, to_formatted_text
from prompt_toolkit.layout.processors import AfterInput
from prompt_toolkit.output import create_output
from prompt_toolkit.shortcuts import CompleteStyle
from prompt_toolkit.styles import Style

from gossip.common.control.rows import MemberRow
from gossip.common.util.folding import fold_departed
from gossip.common.util.slices import in_slices
from gossip.common.util.terminal import print_error
from gossip.core.redaction import redact_secrets
from gossip.core.settings import Settings, ShellSettings
from gossip.core.text import is_encodable, isolate_rtl, printable
from gossip.features.shell import output, redirection, terminal, toolkit
from gossip.features.shell.blocking_io import TerminalWriter, open_wakeup_pipe, run_coroutine
from gossip.features.shell.history import HistorySearch, HistorySuggestion, ShellHistory, open_history
from gossip.features.shell.keys import MENU_ROWS, MenuCompleter, prompt_key_bindings, uses_vi_keys
from gossip.features.shell.notice_queue import NoticeQueue, NoticeStream, add_timestamp
from gossip.features.shell.pasting import strip_program
from gossip.features.shell.preview import CompletionPreview
from gossip.features.shell.remote import Shell
from gossip.features.shell.watch import ESCAPE_TIMEOUT_S, WatchScreen
from gossip.server.commands import as_text, continuation
from gossip.server.commands.line_completion import hint_arguments
from gossip.server.commands.registry import (
    CommandResult,
    ParsedLine,
    command_in_line,
    parse_line,
    progress_message,
    risk_of,
    split_words,
)
from gossip.server.commands.stray_selection import explain_stray_selection

_CONTINUING = "...> "
_SEARCHING = "search> "
_EDITING = "edit> "
_NOTHING_FOUND = "no such line> "
_NOTICES_EVERY_S = 0.1  # because each batch redraws the prompt
_TOOLBAR_EVERY_S = 1.0
_PROGRESS_DELAY_S = 1.0  # longer than most commands take
_CLOSE_GRACE_S = 1.0  # how long a closing shell waits for its terminal
_LINES_PER_WRITE = 100  # Ctrl-C takes effect between writes
_SETTING_PREFIXES = tuple(f"{section}." for section in Settings.__struct_encode_fields__)


class _LineCancelled(Exception):
    """The user pressed Ctrl-C at the prompt, or did not continue a command."""


def _describe_bug(error: Exception) -> list[str]:
    """Return the lines that report an unexpected exception, with its traceback."""
    lines = "".join(traceback.format_exception(error)).splitlines()
    return ["the shell hit a bug in gossipd:", *(printable(redact_secrets(line)) for line in lines)]


def is_reported_by_command(notice: str, command_line: str, local_name: str) -> bool:
    """Return whether the running `command_line` reports this notice itself, so that it would appear twice.

    `local_name` is the node's display name.
    """
    subjects = notice.subjects if isinstance(notice, as_text.StyledLine) else ()
    reports = command_in_line(command_line).reports
    if reports == "argument":
        arguments = [word for word in split_words(command_line)[1:] if not word.startswith("--")]
        return any(word in subjects for word in arguments[:1])
    if reports == "node":
        return local_name in subjects
    return reports == "settings" and any(each.startswith(_SETTING_PREFIXES) for each in subjects)


class Prompt:
    """A read-eval-print loop on a `LocalShell` or `RemoteShell`. Create and run it in the main greenlet.

    The constructor never yields, so the caller can connect `notify` and `close` before the node emits another
    event.
    """

    def __init__(self, shell: Shell, settings: ShellSettings) -> None:
        self._shell = shell
        self._history_file = settings.history
        self._keys = settings.keys
        self._notices = NoticeQueue()
        self._live_output: list[str] = []  # of the running command, not yet printed
        self._has_started = False  # whether the banner is printed
        self._is_closing = False
        self._close_requested = Flag()
        self._loop: asyncio.AbstractEventLoop | None = None  # while the prompt is open
        self._input_task: asyncio.Task[str] | None = None
        self._is_flush_scheduled = False
        self._printer: gevent.Greenlet | None = None  # prints notices while a command runs
        self._is_piping = False  # while another program has the terminal
        self._watch: WatchScreen | None = None  # while it is open
        self._running: str | None = None  # the command being run
        self._command_start = ""  # the earlier lines of a command that is being continued
        self._main = gevent.getcurrent()
        self._wakeup_fd = -1
        self._search = HistorySearch()
        self._style = Style.from_dict(dict(output.STYLES))
        self._has_colours = output.has_colours(os.environ)
        self._terminal = TerminalWriter(sys.stdout, self._on_terminal_lost)
        self._session: PromptSession[str] = PromptSession(
            self._message,
            input=toolkit.open_keyboard(),
            output=create_output(self._terminal.as_text()),
            completer=MenuCompleter(shell, self._search, self._to_command),
            complete_while_typing=False,
            complete_style=CompleteStyle.MULTI_COLUMN,
            reserve_space_for_menu=MENU_ROWS,
            input_processors=[AfterInput(self._hint, style="class:auto-suggestion")],
            enable_history_search=True,  # Up and Down find lines that begin like the typed text
            style=self._style,
            bottom_toolbar=lambda: f" {output.shorten_toolbar(shell.toolbar(), self._columns() - 1)}",
            key_bindings=prompt_key_bindings(self._search, self._suspend),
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
            toolkit.silence_cursor_warning(session)
        self._session.app.ttimeoutlen = ESCAPE_TIMEOUT_S
        toolkit.widen_menu(self._session)
        toolkit.fit_menus(self._session)
        toolkit.keep_toolbar_visible(self._session)
        self._session.default_buffer.on_text_changed += self._search.refresh
        self._session.default_buffer.on_cursor_position_changed += self._search.refresh
        self._preview = CompletionPreview(self._session, shell, self._search, self._to_command)
        if settings.complete_while_typing:
            self._preview.enable()

    def run(self, banner: Sequence[str] = (), only: str = "") -> None:
        """Print the banner, then run commands until the user leaves or another greenlet calls `close`.

        With `only`, run just that command and leave. SIGINT and the terminal's modes are restored on return.
        If a node's own shell breaks down, this waits for `close`, because returning would stop the node.
        """
        try:
            self._run_session(banner, only)
        except Exception as error:
            if not self._shell.is_local:
                raise
            self._wait_without_shell(_describe_bug(error))

    def _wait_without_shell(self, report: Sequence[str]) -> None:
        """Print why the shell has broken down, and block until `close`. Ctrl-C stops the node."""
        interrupted = gevent.signal_handler(signal.SIGINT, self._shell.leave)
        try:
            with suppress(OSError):
                print_error("\n".join(report))
                print_error("the shell has ended, but the node keeps running; Ctrl-C stops it")
            self._close_requested.wait()
        finally:
            interrupted.cancel()

    def _run_session(self, banner: Sequence[str], only: str) -> None:
        """Take over the terminal and do the work of `run`."""
        stray_output: Any = NoticeStream(self.notify, self._terminal.fileno())
        with ExitStack() as stack:
            self._terminal.start_waiting()
            stack.callback(self._terminal.stop)
            # By default, Python raises KeyboardInterrupt in the current greenlet, which may be one of the
            # node's. prompt_toolkit's own handler has the same race at the moment when it is removed.
            stack.callback(signal.signal, signal.SIGINT, signal.signal(signal.SIGINT, self._interrupt))
            self._wakeup_fd = stack.enter_context(open_wakeup_pipe())
            stack.enter_context(terminal.no_echo(may_suspend=not self._shell.is_local))
            stack.enter_context(redirect_stdout(stray_output))
            stack.enter_context(redirect_stderr(stray_output))
            # Not in the constructor: the node runs while these files are read, and its notices would be lost.
            history, warning = open_history(self._history_file, self.notify)
            self._session.default_buffer.history = history
            begins_command = Condition(lambda: not (self._search.is_on or self._command_start))
            self._session.auto_suggest = ConditionalAutoSuggest(HistorySuggestion(history), begins_command)
            if uses_vi_keys(self._keys):
                self._session.editing_mode = EditingMode.VI
            with history.saving():
                self._write_lines([*banner, *filter(None, [warning])])
                self._has_started = True
                self._print_notices()
                if only:
                    self._run_command(only)
                    self._shell.leave()
                else:
                    self._run_commands(history)
            self._is_closing = True
            self._terminal.abandon_after(_CLOSE_GRACE_S)
            self._print_notices()

    def notify(self, line: str, at: float | None = None) -> None:
        """Show a notice above the prompt or in `watch`, unless the running command reports it itself.

        `at` is its Unix time, by default now. Any greenlet may call this; it never blocks.
        """
        if self._watch is not None:
            self._watch.notify(add_timestamp(line, at))
            return
        if self._running and is_reported_by_command(line, self._running, self._shell.name()):
            return
        self._notices.add(line, at)
        self._schedule_notices()

    def close(self) -> None:
        """Make `run` return soon, even if a command runs or the terminal is stopped. For any greenlet."""
        self._is_closing = True
        self._close_requested.set()
        self._terminal.abandon_after(_CLOSE_GRACE_S)
        self._interrupt()

    def _on_terminal_lost(self) -> None:
        if not self._is_closing:
            self._shell.leave()
            self.close()

    def _schedule_notices(self) -> None:
        """Have the queued notices printed soon: by the open prompt's event loop, or else by a greenlet."""
        if self._loop is None:
            if self._printer is None or self._printer.dead:
                self._printer = gevent.spawn(self._print_notices_while_free)
        elif self._notices and not self._is_flush_scheduled:
            self._is_flush_scheduled = True
            self._loop.call_soon_threadsafe(self._loop.call_later, _NOTICES_EVERY_S, self._flush_notices)

    def _print_notices_while_free(self) -> None:
        """Print notices until none is left, or the prompt, `watch` or another program has the terminal."""
        while (self._notices or self._live_output) and self._has_started:
            if self._is_closing or self._is_piping or self._loop is not None or self._watch is not None:
                return
            self._print_notices()

    def _message(self) -> FormattedText:
        """Return the text before the cursor: the node's name, or the state of the history search."""
        text = _CONTINUING if self._command_start else f"{self._shell.name()}> "
        if self._search.is_on and self._search.is_editing:
            text = _EDITING
        elif self._search.is_on:
            has_found = self._session.default_buffer.complete_state is not None
            text = _SEARCHING if has_found else _NOTHING_FOUND
        return FormattedText([("class:prompt", text)])

    def _hint(self) -> str:
        """Return the arguments to show after the open line, unless the history is proposing a line."""
        buffer = self._session.default_buffer
        is_recalling = self._search.is_on or (buffer.suggestion is not None and buffer.suggestion.text)
        if is_recalling or self._session.app.is_done:
            return ""
        return hint_arguments(self._to_command(buffer.text))

    def _to_command(self, line: str) -> str:
        """Return the command so far, given the text of the open line."""
        return strip_program(continuation.join_line(self._command_start, line))

    def _run_commands(self, history: ShellHistory) -> None:
        """Read, confirm and run lines until end of input, a command that ends the shell, or `close`."""
        while not self._is_closing:
            try:
                typed = self._read_command()
                if not toolkit.is_dumb_terminal():
                    history.add(typed)
                text = strip_program(typed)
                if not is_encodable(text):
                    self._print(
                        ["not run: the input is not valid UTF-8; set the terminal's encoding to UTF-8"],
                        as_text.BAD,
                    )
                    continue
                if not self._confirm(text):
                    self._print(["cancelled"])
                    continue
            except _LineCancelled:
                continue
            except asyncio.CancelledError:
                toolkit.discard_typeahead(self._session.input)
                continue
            except EOFError:
                self._shell.leave()
                return
            try:
                if not self._run_command(text, partial(history.record_outcome, typed)):
                    return
            except Exception as error:  # noqa: BLE001 - a bug in one command must not stop the node
                self._print(_describe_bug(error), as_text.BAD)
            if toolkit.consume_interrupt(self._session.input):
                self._print(["interrupted"])

    def _read_command(self) -> str:
        """Read a line and those that continue it, and return them joined. Raises as `_read_input` does."""
        text = self._read_input(self._session)
        while (command_start := continuation.find_typed_start(strip_program(text))) is not None:
            program = text.removesuffix(strip_program(text))
            start = program + command_start
            line = self._read_next_line(start)
            text = continuation.join_line(start, line)
            if continuation.is_abandoned(strip_program(start), strip_program(text)):
                while continuation.continues_refused_command(line):
                    line = self._read_next_line(start)
                self._print([f"not run: {continuation.NOT_CONTINUED}"], as_text.BAD)
                raise _LineCancelled
        return text

    def _read_next_line(self, start: str) -> str:
        """Read the line that continues the command `start`."""
        self._command_start = start
        try:
            return self._read_input(self._session)
        except EOFError:  # Ctrl-D here abandons the command, and must not stop the node
            return ""
        finally:
            self._command_start = ""

    def _confirm(self, line: str) -> bool:
        """Return whether to run a line, asking the user first if it would stop or endanger the node."""
        # `q` may have been meant for a pager.
        is_pager_habit = self._shell.is_local and command_in_line(line).name == "q"
        risk = "stop" if is_pager_habit else risk_of(line)
        if not risk:
            return True
        self._confirmation.message = FormattedText(
            [("class:bad", f"Make {self._shell.name()} {risk}? [y/N] ")]
        )
        try:
            return self._read_input(self._confirmation).strip().lower() in ("y", "yes")
        except EOFError:  # Ctrl-D here means no, and must not stop the node
            return False

    def _read_input(self, session: PromptSession[str]) -> str:
        """Read one line with this session, in a new event loop, then print the queued notices.

        Raise _LineCancelled on Ctrl-C, EOFError on Ctrl-D, and CancelledError after SIGINT or `close`.
        """
        self._active_session = session
        try:
            return run_coroutine(self._read_input_async())
        finally:
            self._print_notices()

    async def _read_input_async(self) -> str:
        """Read one line while refreshing the toolbar, exposing the loop and task to `notify` and `close`."""
        self._loop = asyncio.get_running_loop()
        self._input_task = asyncio.current_task()
        try:
            if self._is_closing:  # `close` was called after the caller checked
                raise asyncio.CancelledError
            self._schedule_notices()
            refresher = asyncio.create_task(self._refresh_toolbar())
            try:
                return await self._read_line()
            finally:
                refresher.cancel()
        finally:
            self._loop = None
            self._input_task = None
            self._is_flush_scheduled = False
            self._search.is_on = False
            self._preview.close()

    async def _read_line(self) -> str:
        """Read one line with prompt_toolkit or, on a dumb terminal, directly."""
        if toolkit.is_dumb_terminal():
            self._write_message()
            try:
                return await terminal.read_plain_line()
            except EOFError, asyncio.CancelledError:
                self._print([""])  # end the line
                raise
        return await self._active_session.prompt_async(handle_sigint=False)

    def _write_message(self) -> None:
        """Write the prompt's text without styles, for a dumb terminal."""
        self._session.output.write(fragment_list_to_text(to_formatted_text(self._active_session.message)))
        self._session.output.flush()

    async def _refresh_toolbar(self) -> None:
        """Redraw the prompt only when the toolbar changes, so that an idle terminal receives nothing."""
        displayed = self._shell.toolbar()
        while True:
            await asyncio.sleep(_TOOLBAR_EVERY_S)
            if self._shell.toolbar() != displayed:
                displayed = self._shell.toolbar()
                self._active_session.app.invalidate()

    def _suspend(self) -> None:
        """Handle Ctrl-Z: suspend an attached shell, but refuse if that would also suspend the node."""
        if self._shell.is_local:
            self.notify("Ctrl-Z would suspend this node; it works only in an attached shell")
        else:
            run_in_terminal(terminal.suspend)

    def _run_command(self, line: str, on_outcome: Callable[[bool], None] = lambda is_refused: None) -> bool:
        """Run one line and output its result. Return whether the shell should continue.

        `on_outcome` receives whether the line was refused. Ctrl-C interrupts the command and discards the
        rest of any pasted input.
        """
        parsed = parse_line(line)
        if parsed.problem:
            on_outcome(True)
            self._print([parsed.problem], as_text.BAD)
            return True
        signal.set_wakeup_fd(self._wakeup_fd)  # asyncio unsets it after each prompt
        self._running = parsed.command
        try:
            partial_lines: list[str] = []
            show = partial_lines.append if parsed.operator else self._show_live_output
            result = self._run_with_progress(parsed.command, show)
            if parsed.operator and result.opens:
                reason = f"{result.opens.split()[0]} is a live view and can't be piped or redirected"
                result = CommandResult((reason,), ok=False, is_usage_error=True)
            on_outcome(self._is_refusal(parsed.command, result))
            if parsed.operator and partial_lines:  # redirect the responses, but print the list of failures
                self._redirect(partial_lines, parsed)
                parsed = ParsedLine(parsed.command)
            self._output_result(result, parsed)
            self._print(filter(None, [result.warning, result.hint]))
        except KeyboardInterrupt:
            self._running = None  # a second Ctrl-C must not interrupt the message
            toolkit.discard_typeahead(self._session.input)
            self._print(["interrupted"])
            return not self._is_closing
        finally:
            self._running = None
        if result.opens and not self._is_closing:
            self._print(self._open_view(result.opens))
        return not result.stop and not self._is_closing

    def _is_refusal(self, command: str, result: CommandResult) -> bool:
        """Return whether a command failed because of what was typed. A `join` may work the next time."""
        may_be_transient = command_in_line(command).is_slow or not self._shell.is_connected()
        return result.is_usage_error or not (result.ok or may_be_transient)

    def _show_live_output(self, line: str) -> None:
        """Queue a line of the running command. Waiting for the terminal would make its queries time out."""
        self._live_output.append(line)
        self._schedule_notices()

    def _run_with_progress(self, command: str, show: Callable[[str], None]) -> CommandResult:
        """Run a command, showing what it is waiting for if it takes more than a second."""
        hint = gevent.spawn_later(
            _PROGRESS_DELAY_S, self.notify, f"{progress_message(command)}; press Ctrl-C to stop waiting"
        )
        try:
            if refusal := explain_stray_selection(command, self._fetch_hosts):
                return CommandResult(tuple(refusal), ok=False, is_usage_error=True)
            return self._shell.run(command, show)
        finally:
            hint.kill(block=False)

    def _fetch_hosts(self) -> list[MemberRow]:
        """Return the node's current and former members, or none if it is disconnected."""
        result = self._shell.run("members --json")
        return [MemberRow(row) for row in in_slices(json.loads(result.lines[0]))] if result.ok else []

    def _output_result(self, result: CommandResult, parsed: ParsedLine) -> None:
        """Print a result or redirect it as typed. Output taller than the terminal goes to the pager.

        A failed result without data is always printed, and so is one that the pager fails to show.
        """
        has_output = result.ok or as_text.DATA in map(as_text.line_kind, result.lines)
        size = self._session.output.get_size()
        lines = result.lines
        if not parsed.operator:
            folded = fold_departed(lines, [*map(as_text.line_kind, lines)])
            lines = tuple(output.fit_tables(folded, size.columns))
            wrapped = [output.wrap_line(line, size.columns) for line in lines]
            is_long = "\n".join(wrapped).count("\n") + 1 >= size.rows
            may_page = not (toolkit.is_dumb_terminal() or toolkit.has_typeahead(self._session.input))
            pager = redirection.pager_command() if is_long and may_page and has_output else ""
            if pager and self._redirect(wrapped, parsed._replace(operator="|", target=pager)):
                return
        if not (parsed.operator and has_output):
            self._print(lines, "" if result.ok else as_text.BAD)
            return
        if self._redirect(lines, parsed) and not result.ok:
            self._print(["the command failed; its output says why"], as_text.BAD)

    def _redirect(self, lines: Sequence[str], parsed: ParsedLine) -> bool:
        """Send lines to a file or a program, undisturbed by notices. Print any error, and return success."""
        self._print_notices()
        self._is_piping = parsed.operator == "|"
        waiting = f"waiting for {as_text.escape_input(parsed.target)}; press Ctrl-C to stop waiting"
        hint = None if self._is_piping else gevent.spawn_later(_PROGRESS_DELAY_S, self.notify, waiting)
        try:
            problem = redirection.redirect_output(lines, parsed, hosts_node=self._shell.is_local)
        finally:
            self._is_piping = False
            if hint is not None:
                hint.kill(block=False)
        self._print(filter(None, [problem]), as_text.BAD)
        return not problem

    def _open_view(self, opens: str) -> Sequence[str]:
        """Run the view `opens` (`trace`, `watch` or `clear`), and return lines to print afterwards."""
        name, _, wanted = opens.partition(" ")
        if name == "trace":
            return self._trace(opens)
        if name not in ("watch", "clear"):
            return [f"this gossipd can't show {as_text.escape_input(name)}; the node may be newer"]
        if toolkit.is_dumb_terminal():
            return [f"{name} needs a terminal that can move its cursor, but TERM is dumb"]
        if name == "clear":
            self._session.output.erase_screen()
            self._session.output.cursor_goto(0, 0)
            self._session.output.flush()
            return []
        self._watch = WatchScreen(self._shell, self._session.input, self._session.output, wanted)
        try:
            return self._watch.run()
        finally:
            self._watch = None

    def _trace(self, opens: str) -> Sequence[str]:
        """Print the trace `trace ADDRESS [--json]` until Ctrl-C; return lines to print afterwards."""
        _, address, *options = opens.split()
        self._running = opens
        try:
            self._show_live_output(f"tracing {address}; press Ctrl-C to stop")  # printed once it has begun
            self._shell.trace(address, lambda line: self._print([line]), json="--json" in options)
            return []
        except KeyboardInterrupt:
            toolkit.discard_typeahead(self._session.input)
            return [f"no longer tracing {address}"]
        finally:
            self._running = None

    def _flush_notices(self) -> None:
        """Print the queued notices above the open prompt and redraw it. Runs in the prompt's event loop."""
        self._is_flush_scheduled = False
        if toolkit.is_dumb_terminal() and not terminal.is_echoing():
            self._write_lines(["", *self._notices.drain()])
            self._write_message()
            return
        app = get_app_or_none()
        if app is not None and not app.is_done:  # otherwise `_read_input` prints the rest
            run_in_terminal(self._print_notices)

    def _print_notices(self) -> None:
        lines = [*self._live_output, *self._notices.drain()]
        self._live_output.clear()
        self._write_lines(lines)

    def _print(self, lines: Iterable[str], kind: str = "") -> None:
        """Print the queued notices, which are older, and then `lines`, with `kind` as their default style."""
        self._print_notices()
        for batch in batched(lines, _LINES_PER_WRITE, strict=False):
            self._write_lines(batch, kind)

    def _write_lines(self, lines: Iterable[str], kind: str = "") -> None:
        """Write lines at once, wrapped to the terminal and styled by their own kind, or else by `kind`."""
        out = self._session.output
        columns = self._columns()
        parts = [
            (
                output.style_for_kind(as_text.line_kind(line) or kind),
                f"{isolate_rtl(output.wrap_line(line, columns))}\n",
            )
            for line in lines
        ]
        if parts and self._has_colours:
            toolkit.print_styled(out, FormattedText(parts), self._style)
        elif parts:
            out.write("".join(text for _, text in parts))
            out.flush()

    def _columns(self) -> int:
        return self._session.output.get_size().columns

    def _interrupt(self, *signal_args: object) -> None:
        """Close `watch`, cancel the line being typed, or interrupt the running command.

        This is also the SIGINT handler, and `signal_args` is empty when `close` calls it.
        """
        if signal_args and self._is_piping:
            return  # the SIGINT is meant for the other program
        if self._watch is not None:
            self._watch.close()
        elif self._loop is not None:
            self._loop.call_soon_threadsafe(self._cancel_input)
        else:
            gevent.get_hub().loop.run_callback_threadsafe(self._throw_in_command)

    def _cancel_input(self) -> None:
        """Cancel the task that reads a line, unless it is already being cancelled."""
        if (
            self._input_task is not None and not self._input_task.cancelling()
        ):  # a second cancellation would interrupt the clean-up
            self._input_task.cancel()

    def _throw_in_command(self) -> None:
        """Raise KeyboardInterrupt in the main greenlet if a command is still running."""
        if self._running is not None:  # it may have ended meanwhile
            self._main.throw(KeyboardInterrupt)

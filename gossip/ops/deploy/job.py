"""Run a user's command on a host as plain `ssh` would, but so that it survives a lost connection.

This is the client of `job_runner`, which describes the protocol. The command's output is only split into
lines. Prompts are looked for on the command's terminal alone, if it has one.

Port forwardings in the SSH config are not set up. A forwarded SSH agent belongs to the first connection, so
the command loses it after an outage of about a minute.
"""

import json
import re
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import asdict, dataclass
from functools import partial
from pathlib import Path
from secrets import token_hex
from threading import Thread, Timer
from typing import Any, Final, Literal, NamedTuple

from gossip.core.text import printable
from gossip.ops.deploy import DeployError, job_runner
from gossip.ops.deploy.job_runner import EVENT_PREFIX
from gossip.ops.deploy.ssh import (
    READY_MARKER,
    LoginPrompt,
    PromptHandler,
    SshSession,
    UnansweredPromptError,
    build_script_command,
)

# A connection that outlasts a short outage keeps a forwarded ssh-agent available to the command.
_KEEPALIVE_OPTION: Final = "-oServerAliveCountMax=12"
_STOP_GRACE_S: Final = 2.0  # for a request to stop to reach the host
_PROMPT_PAUSE_S: Final = 0.3  # silence that makes an unterminated line on the terminal a prompt
_PARTIAL_LINE_S: Final = 1.0  # an unterminated line is shown after this time
_PROMPT_CHARS_MAX: Final = 300
_SECRET_PROMPT: Final = re.compile(r"(?i)pass(word|phrase|code)|\b(code|otp|pin)\b")
_END_OF_FILE: Final = "\x04"
type TerminalMode = Literal["never", "for_sudo", "always"]


@dataclass(frozen=True)
class Command:
    """A shell command and how to run it. `job_runner.Job` describes the fields."""

    line: str
    is_quoted: bool
    terminal: TerminalMode
    timeout_s: float | None
    watches_input: bool = False


class JobResult(NamedTuple):
    """How a command ended. The `status` after a signal is 128 plus its number, as in a shell."""

    status: int
    is_timed_out: bool
    has_read_input: bool = False  # known only with `watches_input`, or on a terminal


class JobLostError(DeployError):
    """The host is reachable, but the job could not be started or no longer exists, as after a reboot."""


class LineSplitter:
    """Splits text that arrives in pieces into lines, in time linear in its size."""

    def __init__(self) -> None:
        self._pieces: list[str] = []  # of the unterminated last line
        self._since = 0.0

    def feed(self, text: str) -> list[str]:
        """Return the lines that `text` completes."""
        *lines, rest = text.split("\n")
        if lines:
            lines[0] = "".join([*self._pieces, lines[0]])
            self._pieces = []
        if rest:
            self._since = self._since if self._pieces else time.monotonic()
            self._pieces.append(rest)
        return lines

    def flush(self, min_age_s: float = 0.0) -> list[str]:
        """Return the unterminated line as a list of one, if it began at least `min_age_s` ago."""
        return self.feed("\n") if self._pieces and time.monotonic() - self._since >= min_age_s else []


def format_output_line(line: str) -> str:
    """Return a line of output in a form that is safe to print. A progress bar keeps its last state."""
    return printable(line.rstrip("\r").rpartition("\r")[2].expandtabs())


class JobSession(SshSession):
    """One connection to a job. `fallback_python` is used if the login user's PATH has no suitable Python."""

    def __init__(self, destination: str, fallback_python: str, on_prompt: PromptHandler) -> None:
        self._script = Path(job_runner.__file__).read_bytes()
        self._is_attached = False
        self.has_events = False  # whether it has reached the job
        remote_command = build_script_command(len(self._script), fallback_python)
        super().__init__(destination, on_prompt, remote_command, _KEEPALIVE_OPTION)

    def read_events(self, build_request: Callable[[], dict[str, Any]]) -> Iterator[dict[str, Any]]:
        """Log in, send the runner its request, and yield the events, with {} for each pause.

        `build_request` is called once the login has succeeded. Raises DeployError when the session ends.
        """
        splitter = LineSplitter()
        while (data := self._read()) != b"":
            if data is None:
                yield {}
            for line in splitter.feed((data or b"").decode("ascii", "replace")):
                if line.startswith(EVENT_PREFIX):
                    self.has_events = True
                    yield json.loads(line.removeprefix(EVENT_PREFIX))
                elif line == READY_MARKER:
                    self._unanswered = None
                    self._write(self._script + json.dumps(build_request()).encode() + b"\n")
                    self._is_attached = True
                else:
                    self._record_line(line)
        raise self._exit_error()

    def send(self, **message: object) -> None:
        """Send a message to the job, from any thread. It is lost if the session has ended."""
        self._write(json.dumps(message).encode() + b"\n")

    def abort(self) -> None:
        """Stop the command, and end the session soon even if the host does not respond."""
        if not (self._is_attached and self.is_open):
            self.kill()
            return
        self.send(stop=True)
        timer = Timer(_STOP_GRACE_S, self.kill)
        timer.daemon = True
        timer.start()

    def finish(self) -> None:
        """Let the host forget the job, and wait briefly for it to do so."""
        self.send(collected=True)
        deadline = time.monotonic() + _STOP_GRACE_S
        while self._read() != b"" and time.monotonic() < deadline:
            pass

    def answer_prompt(self, text: str, context: str, is_hidden: bool, is_pending: Callable[[], bool]) -> None:
        """Forward a prompt on the command's terminal to the user, and send the answer. Blocks.

        `context` is the line before the prompt. If nobody can answer, the command reads the end of a file.
        """
        self._record_line(context)
        if "assword" in text:
            prompt = self._sudo_prompt(text)
        else:
            is_hidden = is_hidden or bool(_SECRET_PROMPT.search(text))
            prompt = LoginPrompt(text, is_hidden, "the command waits for input")
        try:
            answer = self._on_prompt(
                prompt._replace(is_pending=is_pending), self._previous_answers(prompt.cache_key)
            )
        except UnansweredPromptError:
            if is_pending():
                self.send(input=_END_OF_FILE)
        else:
            self._answers.append((prompt.cache_key, answer))
            self.send(input=f"{answer}\n")


class Job:
    """A command on a host, across any number of sessions. The command is started at most once.

    `on_output` receives lines to show, as they arrive, and `on_start` the command's pid. With `keep_output`,
    `output` collects the whole lines that are not blank.
    """

    def __init__(
        self,
        command: Command,
        on_start: Callable[[int], None],
        on_output: Callable[[Sequence[str]], None],
        *,
        keep_output: bool,
    ) -> None:
        self.output: list[str] = []
        self.may_have_started = False
        self._command = command
        self._on_start = on_start
        self._on_output = on_output
        self._id = token_hex(8)
        self._next_event = 0
        self._display_splitter = LineSplitter()
        self._capture_splitter = LineSplitter() if keep_output else None
        self._terminal_lines = ["", ""]  # the last complete line on the terminal, and the unterminated one
        self._terminal_changed_at = 0.0
        self._is_hidden = False
        self._prompted_at = 0.0  # the `_terminal_changed_at` of the last prompt

    def follow(self, session: JobSession, on_login: Callable[[], None] = lambda: None) -> JobResult:
        """Start the command or resume following it, until it ends. Closes the session.

        Raises JobLostError, or another DeployError if the session ends first. Call it again then.
        """

        def build_request() -> dict[str, Any]:
            on_login()
            start = None if self.may_have_started else asdict(self._command)
            self.may_have_started = True
            return {"id": self._id, "next": self._next_event, "start": start}

        events = session.read_events(build_request)
        try:
            while True:
                event = next(events)
                if "problem" in event:
                    raise JobLostError(printable(event["problem"], 300))
                if event:
                    self._handle_event(event)
                if "status" in event:
                    session.finish()
                    has_prompted = self._command.terminal == "always" and bool(self._prompted_at)
                    has_read_input = event.get("has_read_input", False) or has_prompted
                    return JobResult(event["status"], event["is_timed_out"], has_read_input)
                self._detect_prompt(session)
                self._show(self._display_splitter.flush(_PARTIAL_LINE_S))
        finally:
            self._terminal_changed_at = time.monotonic()  # withdraws a prompt; a new session repeats it
            session.close()

    def flush_output(self) -> None:
        """Show and keep the last line of output, if it is unterminated."""
        self._show(self._display_splitter.flush())
        self._keep(self._capture_splitter.flush() if self._capture_splitter else [])

    def _handle_event(self, event: dict[str, Any]) -> None:
        if event["number"] > self._next_event:
            self._add_output("\n(output was dropped while the connection was lost)\n")
        self._next_event = event["number"] + 1
        if "pid" in event:
            self._on_start(event["pid"])
        elif "output" in event:
            self._add_output(event["output"])
        elif "terminal" in event:
            *lines, rest = (self._terminal_lines[1] + event["terminal"]).split("\n")
            previous = next(filter(str.strip, reversed(lines)), self._terminal_lines[0])
            was_prompt = self._prompted_at == self._terminal_changed_at != 0
            self._terminal_lines = [previous, rest[-_PROMPT_CHARS_MAX:]]
            self._terminal_changed_at = time.monotonic()
            self._is_hidden = event["is_hidden"]
            if self._command.terminal == "always":
                self._add_output(event["terminal"])
            else:  # the user has already seen a prompt
                self._show([line for line in lines[1 if was_prompt else 0 :] if line.strip()])

    def _detect_prompt(self, session: JobSession) -> None:
        """Forward the terminal's unterminated line as a prompt, once it has been followed by silence.

        More output on the terminal withdraws the prompt, so a wrong guess blocks nothing.
        """
        context, text = self._terminal_lines
        changed_at = self._terminal_changed_at
        is_new = changed_at != self._prompted_at and time.monotonic() - changed_at >= _PROMPT_PAUSE_S
        if is_new and (text := format_output_line(text)).strip():
            self._prompted_at = changed_at
            self._show(self._display_splitter.flush())
            answer = partial(session.answer_prompt, text, context, self._is_hidden)
            Thread(target=answer, args=[lambda: self._terminal_changed_at == changed_at], daemon=True).start()

    def _add_output(self, text: str) -> None:
        self._show(self._display_splitter.feed(text))
        self._keep(self._capture_splitter.feed(text) if self._capture_splitter else [])

    def _show(self, lines: Sequence[str]) -> None:
        if lines:
            self._on_output([format_output_line(line) for line in lines])

    def _keep(self, lines: Sequence[str]) -> None:
        self.output += filter(None, map(format_output_line, lines))

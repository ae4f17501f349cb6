"""Sessions with a host through the user's own `ssh`, and `sudo` where root is needed.

Many sessions run in parallel, so they cannot share the user's terminal. Each `ssh` gets its own
pseudo-terminal, which the `ssh` for a jump host inherits. A thread watches that terminal, treats an
unterminated line followed by silence as a prompt, and passes the prompt to a `PromptHandler`. Only
`ssh` writes there: the remote program's input and output are pipes.
"""

import json
import os
import pty
import re
import shlex
import shutil
import subprocess
import termios
import time
from codecs import getincrementaldecoder
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import cache
from pathlib import Path
from selectors import EVENT_READ, DefaultSelector
from threading import Event, Thread
from typing import Any, Final, NamedTuple

import msgspec

from gossip.core.text import printable
from gossip.ops.deploy import DeployError, bootstrap
from gossip.ops.deploy.bootstrap import REPLY_PREFIX

_SSH_OPTIONS: Final = ("-T", "-oServerAliveInterval=5", "-oRemoteCommand=none", "-oClearAllForwardings=yes")
_CONNECT_TIMEOUT_S: Final = 10
_LONG_CONNECT_TIMEOUT_S: Final = 120  # allows for prompts from a jump host
_HOST_AND_PORT: Final = re.compile(r"(?:\[([^]]+)\]|([^:]+))(?::(\d+))?")
# The first terminal that a session leader opens becomes its /dev/tty, where ssh prompts.
_ACQUIRE_TERMINAL: Final = ': <"$0"; exec "$@"'
_TERMINAL_SIZE: Final = (24, 250)  # rows and columns, so that programs don't cut their lines
_PROMPT_PAUSE_S: Final = 0.1  # silence that makes an unterminated line a prompt
_HEARTBEAT_INTERVAL_S: Final = 10.0
_HUMAN_DELAY_S: Final = 1.0  # a slower answer was typed, not cached
_FINAL_OUTPUT_S: Final = 1.0  # a ControlMaster process may hold the terminal open
_KILL_WAIT_S: Final = 1.0  # a process that waits for a hung disk outlives SIGKILL
_SUDO_MARKER = "gossipd-sudo"
READY_MARKER: Final = "gossipd-ready"
# These scripts must pass through any login shell. Each is joined into one line and avoids \ ' and !, which
# csh and fish treat differently. Keys and programs go by stdin, because command lines are public.
_BECOME_ROOT: Final = f"""
    echo; exec 2>&1; export LC_ALL=C;
    set -- -c "$1" sh "$SSH_CONNECTION" {READY_MARKER} "$2";
    [ "$(id -u)" = 0 ] && exec sh "$@";
    command -v sudo >/dev/null || {{ echo "$(id -un) is not root and has no sudo; log in as root"; exit 1; }};
    echo {_SUDO_MARKER}; exec sudo -S sh "$@"
"""
# Finds `python3` or else the newest `python3.N`, which prints "$2" and then executes "$3" bytes of its input.
# A node's Python 3.14 may be where this search does not look. The scripts then run on 3.11, so `roll` works.
# The manual puts Python into /usr/local/bin, which the sudo of some systems removes from the PATH.
_START_SCRIPT: Final = """
    versioned=$(IFS=:; for d in $PATH; do for p in "$d"/python3.[1-9][0-9]; do
        [ -x "$p" ] && echo "${p##*/}";
    done; done | sort -ru 2>/dev/null; ls -r /usr/local/bin/python3.[1-9][0-9] 2>/dev/null);
    for minor in 14 11; do for p in python3 $versioned ${4:+"$4"} ""; do
        "$p" -I -c "import ssl, sys, tarfile, tomllib; sys.exit(sys.version_info < (3, $minor))"
            </dev/null >/dev/null 2>&1 && break 2;
    done; done;
    [ "$p" ] || { echo "Python 3.14 or later is required; install it in /usr/local/bin"; exit 1; };
    exec "$p" -I -c "import sys; print(sys.argv[2], flush=True);
        exec(sys.stdin.buffer.read(int(sys.argv[3])))" "$@"
"""
_LINE_CHARS_MAX: Final = 800  # of remote output; enough for a refused credential and its advice
_PROTOCOL_PREFIXES: Final = (_SUDO_MARKER, READY_MARKER, REPLY_PREFIX)
_SSH_ERROR_STATUS: Final = 255  # ssh itself failed, not the remote command
_UNKNOWN_KEY: Final = "unknown host key; log in once with ssh and verify the key"
_NO_PASSWORD: Final = "sudo requires a password; log in as root, allow passwordless sudo (NOPASSWD)"
_SHARED_PASSWORD_NOTE: Final = "This password will be tried on every host where sudo asks for one."
# Prompts that name their host or key, so that the same prompt always has the same answer.
_CACHEABLE_PROMPT: Final = re.compile(
    r"(?is)The authenticity of .*|Enter passphrase for .*|\S+@\S+(?:'s|\)) password:.*"
)
# Error patterns of ssh, sudo and login shells, and the advice shown for each.
_REMEDIES: Final = {
    r"ost key for (\S+) has changed": "the host key has changed, for example after a reinstall; "
    "if you expected this, remove the old key with `ssh-keygen -R '{}'`",
    r"Host key verification failed": _UNKNOWN_KEY,
    r"sudo: (?:a password is required|no password was provided)": _NO_PASSWORD,
    r"(\S+) (?:is not in the sudoers file|may not run sudo|is not allowed to execute )": "{} may not use "
    "sudo on this host; log in as root or as a user with sudo rights",
    r"you must have a tty|a terminal is required": "sudo requires a terminal; "
    "log in as root, or set `Defaults !requiretty` in the host's sudoers",
    r"timed out during banner exchange": "the login timed out; extend this with ConnectTimeout in ssh_config",
    r"account is (?:currently )?not available": "this user may not log in; specify another as USER@HOST",
}


class HostFacts(msgspec.Struct, frozen=True):
    """What the bootstrap script reports about its host. The encoded names are the keys of `gather_facts`."""

    suffix: str  # of its Python's extension modules; identifies the ABI
    libc: str
    ip: str  # the address at which ssh reached the host
    node_address: str = msgspec.field(name="known_as")  # configured address, or ""
    programs: dict[str, str]  # fingerprints of the installed copies of gossipd, by directory
    package_version: str = msgspec.field(name="package")  # "" without the Debian package
    is_running: bool = msgspec.field(name="runs")
    is_unsecured: bool = msgspec.field(name="is_open")  # running, and does not require TLS yet
    boot_id: str  # changes with each boot
    free_bytes: int = msgspec.field(name="free")
    python: str = ""  # the interpreter that runs the script
    is_unfinished: bool = False  # an earlier `install` has changed its running node, and did not succeed


class LoginPrompt(NamedTuple):
    """A prompt from ssh or sudo, such as for a password or to confirm a host key."""

    text: str  # the user types after the last line
    is_hidden: bool  # do not echo the answer
    remedy: str  # advice for when nobody can answer
    cache_key: str = ""  # prompts with the same key share an answer; "" disables caching
    is_pending: Callable[[], bool] = lambda: True  # whether the session still needs the answer


class UnansweredPromptError(DeployError):
    """A prompt could not be answered: there is no terminal, the user gave up, or the session has ended."""


type PromptHandler = Callable[[LoginPrompt, Sequence[str]], str]  # also receives the rejected answers


class SshSession:
    """A command running on a host through `ssh`, or in a local shell if `destination` is empty.

    The constructor starts the process and raises DeployError if it cannot. Subclasses exchange lines of JSON
    with a Python script on the host.
    """

    def __init__(
        self,
        destination: str,
        on_prompt: PromptHandler,
        remote_command: str,
        *options: str,
        connect_timeout_s: int = _CONNECT_TIMEOUT_S,
    ) -> None:
        program = shutil.which("ssh")
        if program is None and destination:
            raise DeployError("ssh is not installed; install the OpenSSH client")
        self._on_prompt = on_prompt
        self._ended = Event()  # set by `kill`
        self._answers: list[tuple[str, str]] = []
        self._unanswered: UnansweredPromptError | None = None
        self._longest_prompt_s = 0.0
        self._transcript = [""]  # non-protocol output, for error messages
        try:
            self._terminal, child_fd = pty.openpty()
        except OSError as error:
            raise DeployError(f"cannot allocate a terminal for ssh: {error.strerror}") from None
        termios.tcsetwinsize(child_fd, _TERMINAL_SIZE)
        self._child_terminal = os.fdopen(child_fd, "wb", buffering=0)  # held open to prevent a hangup
        ssh_command = [
            str(program),
            *_SSH_OPTIONS,
            *options,
            f"-oConnectTimeout={max(connect_timeout_s, _read_connect_timeout(program, destination))}",
            *destination_args(destination),
            remote_command,
        ]
        command = ssh_command if destination else ["sh", "-c", remote_command]
        self._ssh = subprocess.Popen(
            ["sh", "-c", _ACQUIRE_TERMINAL, os.ttyname(child_fd), *command],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=child_fd,
            start_new_session=True,
        )
        self._terminal_reader = Thread(target=self._watch_terminal, daemon=True)
        self._terminal_reader.start()

    @property
    def is_open(self) -> bool:
        """Whether the process is still running. A lost connection takes some seconds to show here."""
        return self._ssh.poll() is None

    def kill(self) -> None:
        """Kill the process. A thread that is reading from the session then sees the end of its output."""
        self._ended.set()
        with suppress(PermissionError):  # a local sudo, which ends when `close` ends its input
            self._ssh.kill()

    def abort(self) -> None:
        """End the session at the user's request. Does not block, and is safe to call from any thread."""
        self.kill()

    def close(self) -> None:
        """Kill the process if it is still running, and release its pipes and terminal."""
        self.kill()
        for pipe in filter(None, (self._ssh.stdin, self._ssh.stdout)):
            with suppress(BrokenPipeError):  # unsent data is discarded
                pipe.close()
        self._wait_for_exit()
        self._child_terminal.close()
        self._terminal_reader.join(_FINAL_OUTPUT_S)

    def _wait_for_exit(self) -> int | None:
        """Return the exit status of the process, or None if it outlives `kill` by `_KILL_WAIT_S`."""
        while True:
            was_killed = self._ended.is_set()
            try:
                return self._ssh.wait(_KILL_WAIT_S)
            except subprocess.TimeoutExpired:
                if was_killed:
                    return None

    def _watch_terminal(self) -> None:
        """Read the pseudo-terminal until it closes: answer ssh's prompts, and record its other output."""
        decode = getincrementaldecoder("utf-8")("replace").decode
        preamble: list[str] = []  # the lines since the last prompt
        rest = ""  # the unterminated last line
        answer = ""
        while data := _read_terminal(self._terminal):
            *lines, rest = (rest + decode(data)).split("\n")
            for line in lines:
                visible = line.rstrip("\r").rpartition("\r")[2]
                self._record_line(visible)
                if visible != answer:  # skip the echo of the answer
                    preamble.append(visible)
            if rest.strip() and _is_silent(self._terminal):
                is_hidden = not termios.tcgetattr(self._terminal)[3] & termios.ECHO
                answer = self._get_answer(_ssh_prompt("\n".join([*preamble, rest]), is_hidden))
                with suppress(OSError):  # ssh has already exited
                    os.write(self._terminal, f"{answer}\n".encode())
                preamble = []
                rest = ""
        self._record_line(rest)
        os.close(self._terminal)

    def _read(self) -> bytes | None:
        """Return the next remote output, None after `_PROMPT_PAUSE_S` of silence, or b"" at its end.

        After `kill`, silence counts as the end, because a child of ssh may still hold the pipe open.
        """
        assert self._ssh.stdout is not None
        if _is_silent(self._ssh.stdout.fileno()):
            return b"" if self._ended.is_set() else None
        return os.read(self._ssh.stdout.fileno(), 1 << 16)

    def _write(self, data: bytes) -> bool:
        """Write to the remote standard input, from any thread. Return False if the session has ended."""
        assert self._ssh.stdin is not None
        try:
            self._ssh.stdin.write(data)
            self._ssh.stdin.flush()
        except BrokenPipeError, ValueError:  # ValueError: the pipe is closed
            return False
        return True

    def _record_line(self, line: str) -> None:
        """Add a non-blank line to the transcript, sanitised and truncated."""
        if line.strip():
            self._transcript.append(printable(line.strip(), _LINE_CHARS_MAX))

    def _get_answer(self, prompt: LoginPrompt) -> str:
        """Return the prompt handler's answer. If it has none, return "" and kill the session.

        An unanswered key passphrase does not kill the session.
        """
        prompt = prompt._replace(is_pending=lambda: self.is_open)
        answer = ""
        began = time.monotonic()
        try:
            answer = self._on_prompt(prompt, self._previous_answers(prompt.cache_key))
        except UnansweredPromptError as error:
            self._unanswered = self._unanswered or error
            if "passphrase" not in prompt.text:  # without a passphrase, ssh tries the next key
                self.kill()
        self._longest_prompt_s = max(self._longest_prompt_s, time.monotonic() - began)
        self._answers.append((prompt.cache_key, answer))
        return answer

    def _previous_answers(self, cache_key: str) -> list[str]:
        """Return the answers that this session has already given to prompts with this key."""
        return [answer for key, answer in self._answers if key == cache_key]

    def _sudo_prompt(self, text: str) -> LoginPrompt:
        """Build the prompt for sudo's `text`. A password is cached for all hosts; a one-time code is not."""
        cache_key = text if "assword" in text else ""
        if self._previous_answers(cache_key):
            preamble = self._transcript[-1]  # sudo's message about the rejected answer
        else:
            preamble = _SHARED_PASSWORD_NOTE if cache_key else ""
        return LoginPrompt(f"{preamble}\n{text}", is_hidden=True, remedy=_NO_PASSWORD, cache_key=cache_key)

    def _exit_error(self) -> DeployError:
        """Wait for the process, close the session, and return the error that best explains its exit."""
        status = self._wait_for_exit()
        self.close()
        if self._unanswered is not None:
            return self._unanswered
        if status is None:
            return DeployError(f"ssh (pid {self._ssh.pid}) cannot be killed; look for a hung file system")
        for pattern, remedy in _REMEDIES.items():
            if found := re.search(pattern, "\n".join(self._transcript)):
                return DeployError(remedy.format(*found.groups()))
        return DeployError(
            self._transcript[-1].removeprefix("gossipd: ") or f"ssh exited with status {status}"
        )


class BootstrapSession(SshSession):
    """A root session with a host that runs the `bootstrap` script, whose docstring describes the protocol.

    Call `handshake` first; it sets `facts`. Then call `request` any number of times, or `use_program` or
    `upload_program` followed by `run_program`. `report` collects the `has_begun` and `end` that the program
    reports.
    """

    facts: HostFacts

    def __init__(self, destination: str, on_prompt: PromptHandler, *, use_long_timeout: bool = False) -> None:
        self._script = Path(bootstrap.__file__).read_bytes()
        self._buffer = b""
        self._is_in_sudo = False  # sudo is starting and may prompt
        self.report: dict[str, Any] = {}
        remote_command = (
            f"sh -c '{_one_line(_BECOME_ROOT)}' sh '{_one_line(_START_SCRIPT)}' {len(self._script)}"
        )
        timeout_s = _LONG_CONNECT_TIMEOUT_S if use_long_timeout else _CONNECT_TIMEOUT_S
        super().__init__(destination, on_prompt, remote_command, connect_timeout_s=timeout_s)

    def handshake(self) -> bool:
        """Log in, become root, start the bootstrap script and read `facts`. Return True on success.

        Return False if ssh may have timed out while the user was answering a prompt; a new session will find
        the answer cached. Raises DeployError for any other failure.
        """
        for line in self._read_lines():
            if line in (_SUDO_MARKER, READY_MARKER):
                self._is_in_sudo = line == _SUDO_MARKER
                self._unanswered = None
            if line == READY_MARKER:
                self._send(self._script)
            elif line.startswith(REPLY_PREFIX):
                self._transcript = [""]
                self.facts = msgspec.json.decode(line.removeprefix(REPLY_PREFIX), type=HostFacts)
                return True
        problem = self._exit_error()
        has_ssh_failed = self._ssh.returncode == _SSH_ERROR_STATUS
        was_typed = self._longest_prompt_s > _HUMAN_DELAY_S
        if has_ssh_failed and was_typed and "denied" not in str(self._transcript):
            return False
        raise problem

    def request(self, **message: object) -> dict[str, Any]:
        """Send one message to the bootstrap script and return its reply. Raises DeployError if the session
        ends.

        `bootstrap.serve_requests` lists the messages. A failure on the host is returned under the key
        `problem`.
        """
        self._send_json(**message)
        for line in self._read_lines():
            if line.startswith(REPLY_PREFIX):
                return dict(json.loads(line.removeprefix(REPLY_PREFIX)))
        raise self._exit_error()

    def start_heartbeat(self) -> None:
        """Send heartbeats from a thread until the session ends, so that the host keeps a `RollLock`."""

        def send_heartbeats() -> None:
            while not self._ended.wait(_HEARTBEAT_INTERVAL_S) and self._write(b'{"heartbeat": true}\n'):
                pass

        Thread(target=send_heartbeats, daemon=True).start()

    def use_program(self, program: str) -> None:
        """Select the copy of gossipd that the host already has in the directory `program`."""
        self._send_json(program=program, size=0, is_package=False)

    def upload_program(self, archive: Path) -> None:
        """Send a tar archive or a Debian package for `run_program`.

        Raises DeployError if the session ends.
        """
        self._send_json(program="", size=archive.stat().st_size, is_package=archive.suffix == ".deb")
        with archive.open("rb") as file:
            while chunk := file.read(1 << 16):
                self._send(chunk)

    def run_program(
        self, args: Sequence[str], secret: str, on_output: Callable[[str], None], listing: object = ()
    ) -> None:
        """Run the selected gossipd with `args`, plus `--secret` if the text `secret` is not empty.

        `on_output` receives each line that it prints. `listing` is `HostSpec.listing`.
        Raises DeployError if the program fails.
        """
        self._send_json(args=args, secret=secret, listing=listing)
        for line in self._read_lines():
            if line.startswith(REPLY_PREFIX):
                self.report |= json.loads(line.removeprefix(REPLY_PREFIX))
            else:
                on_output(line)
        if self._wait_for_exit() != 0:
            raise self._exit_error()

    def _send_json(self, **message: object) -> None:
        self._send(json.dumps(message).encode() + b"\n")

    def _send(self, data: bytes) -> None:
        """Write to the remote standard input. Raises DeployError if the session has ended."""
        if not self._write(data):
            for _ in self._read_lines():  # record the remaining output, which has the reason
                pass
            raise self._exit_error()

    def _read_lines(self) -> Iterator[str]:
        """Yield the remote output line by line until it ends, answering sudo's prompts on the way."""
        while True:
            data, end, rest = self._buffer.partition(b"\n")
            if end:
                self._buffer = rest
                line = data.decode("utf-8", "replace").strip()
                if not line.startswith(_PROTOCOL_PREFIXES):
                    line = printable(line, _LINE_CHARS_MAX)
                    self._record_line(line)
                yield line
            elif more := self._read():
                self._buffer += more
            elif more is None:
                if data and self._is_in_sudo:
                    self._buffer = b""
                    answer = self._get_answer(self._sudo_prompt(data.decode("utf-8", "replace")))
                    self._send(answer.encode() + b"\n")
            elif data:
                self._buffer += b"\n"
            else:
                return


def build_script_command(size: int, fallback_python: str) -> str:
    """Return a remote command that prints `READY_MARKER`, then runs `size` bytes of its input as Python.

    The script runs as the login user. `fallback_python` is tried if PATH has no suitable Python.
    """
    start = f"echo; exec 2>&1; {_one_line(_START_SCRIPT)}"
    return f"sh -c '{start}' sh - {READY_MARKER} {size} {shlex.quote(fallback_python)}"


class Destination(NamedTuple):
    """The parts of an ssh destination. Absent parts are empty, and an IPv6 `host` has no brackets."""

    user: str
    host: str
    port: str

    @classmethod
    def parse(cls, text: str) -> Destination:
        """Split `[ssh://][USER@]HOST[:PORT]`. Anything else, such as a bare IPv6 address, is the host."""
        user, _, address = text.removeprefix("ssh://").rpartition("@")
        found = _HOST_AND_PORT.fullmatch(address)
        return cls(user, found[1] or found[2], found[3] or "") if found else cls(user, address, "")

    def __str__(self) -> str:
        host = f"[{self.host}]" if self.port and ":" in self.host else self.host
        return f"{self.user and f'{self.user}@'}{host}{self.port and f':{self.port}'}"


@cache
def _read_connect_timeout(program: str | None, destination: str) -> int:
    """Return the ConnectTimeout that the user's ssh config sets for a destination, or 0."""
    if not (program and destination):
        return 0
    command = [program, "-G", *destination_args(destination)]
    output = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True).stdout
    found = re.search(rb"^connecttimeout (\d+)$", output, re.M)
    return int(found[1]) if found else 0


def _one_line(script: str) -> str:
    """Collapse all whitespace in a script, including newlines, to single spaces."""
    return " ".join(script.split())


def destination_args(destination: str) -> list[str]:
    """Convert `[USER@]HOST[:PORT]` to ssh arguments: the port as `-p`, and IPv6 without brackets."""
    if destination.startswith("ssh://"):
        return ["--", destination]
    parts = Destination.parse(destination)
    port_option = ["-p", parts.port] if parts.port else []
    return [*port_option, "--", str(parts._replace(port=""))]


def _ssh_prompt(text: str, is_hidden: bool) -> LoginPrompt:
    """Build the prompt for ssh's `text`, with a cache key if the text names its host or key."""
    last_line = printable(text.splitlines()[-1].strip(), 100)
    remedy = _UNKNOWN_KEY if "yes/no" in last_line else f"ssh asks: {last_line} Use a key and ssh-agent"
    cacheable = _CACHEABLE_PROMPT.search(text)
    return LoginPrompt(text, is_hidden, remedy, cacheable[0] if cacheable else "")


def _is_silent(stream: int) -> bool:
    """Return whether a file descriptor stays unreadable for `_PROMPT_PAUSE_S`."""
    with DefaultSelector() as selector:
        selector.register(stream, EVENT_READ)
        return not selector.select(_PROMPT_PAUSE_S)


def _read_terminal(terminal: int) -> bytes:
    """Block until a pseudo-terminal has output and return it, or return b"" once it is closed."""
    try:
        return os.read(terminal, 1 << 12)
    except OSError:  # Linux reports a closed pseudo-terminal as EIO
        return b""

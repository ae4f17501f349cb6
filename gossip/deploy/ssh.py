"""A machine that the user's own `ssh` leads to, and `sudo` there to the rights of root.

What they ask goes to `ask`, not to the user's terminal, where a dozen would ask at once: each `ssh` has a
terminal of its own, which it shares with the `ssh` that it starts for a jump host.
"""

from __future__ import annotations

import json
import os
import pty
import re
import select
import shutil
import subprocess
import termios
import time
from base64 import b64encode
from codecs import getincrementaldecoder
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from threading import Thread
from typing import Any, Final, NamedTuple

import msgspec

from gossip.core.text import printable
from gossip.deploy import DeployError, bootstrap
from gossip.deploy.bootstrap import REPLY_PREFIX

_SSH_OPTIONS: Final = ("-oServerAliveInterval=5", "-oRemoteCommand=none", "-oClearAllForwardings=yes")
_CONNECT_TIMEOUT_S, _LONG_CONNECT_TIMEOUT_S = (
    10,
    120,
)  # how long a machine may take to answer; a jump host may ask meanwhile
_DESTINATION: Final = re.compile(r"(.*@)?(?:\[([^]]+)\]|([^:]+))(?::(\d+))?")
# The first terminal that a new session opens is its /dev/tty, where ssh asks.
_ACQUIRE_TERMINAL: Final = ': <"$0"; exec "$@"'
_TERMINAL_SIZE: Final = (24, 250)  # rows and columns, so that programs don't cut their lines
_PROMPT_PAUSE_S: Final = 0.1  # a question is a line without an end, and with nothing after it
_HUMAN_DELAY_S: Final = 1.0  # nobody answers by hand in less
_FINAL_OUTPUT_S: Final = 1.0  # a connection that ssh keeps for others may hold the terminal open
_SUDO_MARKER, _READY_MARKER = "gossipd-sudo", "gossipd-ready"
# The login shell may be any. So these become one line each, and have none of \ ' ! in them, which csh or fish
# read in their own way. Keys and programs come by standard input, as anybody there can read a command line.
_BECOME_ROOT: Final = f"""
    echo; exec 2>&1; export LC_ALL=C;
    set -- -c "$1" sh "$SSH_CONNECTION" {_READY_MARKER} "$2";
    [ "$(id -u)" = 0 ] && exec sh "$@";
    command -v sudo >/dev/null || {{ echo "$(id -un) is not root and has no sudo; log in as root"; exit 1; }};
    echo {_SUDO_MARKER}; exec sudo -S sh "$@"
"""
_START_BOOTSTRAP: Final = """
    for p in python3 python3.14 python3.13 python3.12 python3.11 ""; do
        "$p" -I -c "import ssl, sys, tarfile, tomllib" </dev/null >/dev/null 2>&1 && break;
    done;
    [ "$p" ] || { echo "there is no Python 3.11 or later, such as Debian 12 has"; exit 1; };
    exec "$p" -I -c "import sys; print(sys.argv[2], flush=True);
        exec(sys.stdin.buffer.read(int(sys.argv[3])))" "$@"
"""
_RUN_COMMAND: Final = f"""
    echo; echo {_READY_MARKER}; export TERM=dumb PAGER=cat NO_COLOR=1 SUDO_PROMPT="[sudo] password for %p: ";
    eval "$(echo "$0" | base64 -d)" </dev/null
"""
_PROMPT: Final = re.compile(r"(?i)(pass(word|phrase|code)|\b(code|otp|pin)\b).*:\s*$|[(\[]y(es)?/n.*$")
_PROTOCOL_PREFIXES: Final = (
    _SUDO_MARKER,
    _READY_MARKER,
    REPLY_PREFIX,
)  # what begins the lines that are for this program
SSH_ERROR_STATUS: Final = 255  # the status if ssh itself has failed
_UNKNOWN_KEY: Final = "its host key is unknown here; log in by ssh once, and compare it"
_NO_PASSWORD: Final = "sudo asks for a password there; log in as root, allow sudo without one (NOPASSWD)"
_SHARED_PASSWORD_NOTE: Final = "This password is tried on each machine whose sudo asks for it."
# The questions that say what they are about. Others have the same answer only by accident.
_CACHEABLE_PROMPT: Final = re.compile(
    r"(?is)The authenticity of .*|Enter passphrase for .*|\S+@\S+(?:'s|\)) password:.*"
)
# What ssh, sudo and login shells say, and what people can do about it.
_REMEDIES: Final = {
    r"ost key for (\S+) has changed": "its host key has changed, as after a new installation; "
    "if you know why, `ssh-keygen -R '{}'` forgets the old one",
    r"Host key verification failed": _UNKNOWN_KEY,
    r"sudo: (?:a password is required|no password was provided)": _NO_PASSWORD,
    r"(\S+) (?:is not in the sudoers file|may not run sudo|is not allowed to execute )": "{} may not use "
    "sudo there; log in as root, or as a user who may",
    r"you must have a tty|a terminal is required": "sudo wants a terminal there; "
    "log in as root, or set `Defaults !requiretty` in its sudoers",
    r"account is (?:currently )?not available": "this user may not log in there; name another: USER@HOST",
}


class HostFacts(msgspec.Struct, frozen=True):
    """What a machine says of itself."""

    suffix: str  # of the modules that its Python loads
    libc: str
    ip: str  # where ssh reached it
    node_address: str = msgspec.field(name="known_as")  # the address of its node, or nothing
    programs: dict[str, str]  # the versions of this program that it has, by their folders
    package_version: str = msgspec.field(name="package")  # the version of its Debian package, or nothing
    is_running: bool = msgspec.field(name="runs")
    is_unsecured: bool = msgspec.field(name="is_open")  # anybody can join, or could before it got a secret
    boot_id: str  # another one after each start
    free_bytes: int = msgspec.field(name="free")


class LoginPrompt(NamedTuple):
    """What a machine, or the way to it, wants to know."""

    text: str  # the last line is where the user types
    is_hidden: bool  # the answer isn't shown
    remedy: str  # what to do where nobody can answer
    cache_key: str = ""  # all questions with the same one have the same answer, if it is right
    is_pending: Callable[[], bool] = lambda: True  # whether somebody still waits for the answer


class UnansweredPromptError(DeployError):
    """Nobody can answer, or the answer came too late."""


PromptHandler = Callable[
    [LoginPrompt, Sequence[str]], str
]  # takes what was answered already, and raises Unanswered


class SshSession:
    """What runs on a machine: by `ssh`, or without it on this one, where `where` is empty.

    With `tell`, that gets the lines of a command, which has the terminal. Others have a pipe.
    """

    def __init__(
        self,
        destination: str,
        on_prompt: PromptHandler,
        remote_command: str,
        *options: str,
        on_output: Callable[[str], None] | None = None,
        connect_timeout_s: int = _CONNECT_TIMEOUT_S,
    ) -> None:
        program = shutil.which("ssh")
        if program is None and destination:
            raise DeployError("there is no ssh here; install OpenSSH's client")
        self._on_prompt, self._on_output = on_prompt, on_output
        self._answers: list[tuple[str, str]] = []
        self._unanswered: UnansweredPromptError | None = None
        self._longest_prompt_s = 0.0  # for the slowest answer
        self._transcript = [""]  # by ssh and by the machine, and for people
        try:
            self._terminal, theirs = pty.openpty()
        except OSError as error:
            raise DeployError(f"there is no terminal for ssh here: {error.strerror}") from None
        termios.tcsetwinsize(theirs, _TERMINAL_SIZE)
        self._child_terminal = os.fdopen(
            theirs, "wb", buffering=0
        )  # a terminal that nobody has open would hang up
        by_ssh = [
            str(program),
            *_SSH_OPTIONS,
            *options,
            f"-oConnectTimeout={connect_timeout_s}",
            *_destination_args(destination),
            remote_command,
        ]
        self._ssh = subprocess.Popen(
            [
                "sh",
                "-c",
                _ACQUIRE_TERMINAL,
                os.ttyname(theirs),
                *(by_ssh if destination else ["sh", "-c", remote_command]),
            ],
            stdin=theirs if on_output else subprocess.PIPE,
            stdout=theirs if on_output else subprocess.PIPE,
            stderr=theirs,
            start_new_session=True,
        )
        self._terminal_reader = Thread(target=self._watch_terminal, daemon=True)
        self._terminal_reader.start()

    def kill(self) -> None:
        """End the connection; another thread may be waiting for what comes."""
        self._ssh.kill()

    def close(self) -> None:
        self.kill()
        for pipe in filter(None, (self._ssh.stdin, self._ssh.stdout)):
            with suppress(BrokenPipeError):  # what was to be sent
                pipe.close()
        self._ssh.wait()
        self._child_terminal.close()
        self._terminal_reader.join(_FINAL_OUTPUT_S)

    def wait(self) -> int:
        """Return the exit status, or 255 if the connection has broken; raise Unanswered."""
        status = self._ssh.wait()
        self.close()
        if self._unanswered is not None:
            raise self._unanswered
        return status

    def _watch_terminal(self) -> None:
        """Answer what is asked at the terminal, and keep or pass on what else is said there."""
        decode = getincrementaldecoder("utf-8")("replace").decode
        before, rest, answer, has_begun = list[str](), "", "", False
        while data := _read_terminal(self._terminal):
            *lines, rest = (rest + decode(data)).split("\n")
            for line in lines:
                shown = line.rstrip("\r").rpartition("\r")[2]  # the end of a progress bar
                self._record_line(shown)
                if has_begun and self._on_output:
                    self._on_output(printable(shown))
                elif shown != answer:  # which the terminal shows, too
                    before.append(shown)
                has_begun = has_begun or shown == _READY_MARKER
            is_asked = _PROMPT.search(rest) if self._on_output else rest
            if is_asked and self._is_silent(self._terminal):
                is_hidden = not termios.tcgetattr(self._terminal)[3] & termios.ECHO
                asked = "\n".join([*before, rest])
                answer = self._get_answer(
                    self._sudo_prompt(rest) if has_begun else _ssh_prompt(asked, is_hidden)
                )
                with suppress(OSError):  # it came too late
                    os.write(self._terminal, f"{answer}\n".encode())
                before, rest = [], ""
        self._record_line(rest)
        if rest.strip() and has_begun and self._on_output:
            self._on_output(printable(rest))
        os.close(self._terminal)

    @staticmethod
    def _is_silent(stream: int) -> bool:
        return not select.select([stream], [], [], _PROMPT_PAUSE_S)[0]

    def _record_line(self, line: str) -> None:
        if line.strip():
            self._transcript.append(printable(line.strip(), 300))

    def _get_answer(self, question: LoginPrompt) -> str:
        """Return the user's answer. Without one, end the connection if that needs it."""
        question = question._replace(is_pending=lambda: self._ssh.poll() is None)
        answer, began = "", time.monotonic()
        try:
            answer = self._on_prompt(question, self._previous_answers(question.cache_key))
        except UnansweredPromptError as error:
            self._unanswered = self._unanswered or error
            if "passphrase" not in question.text:  # without one, ssh tries the next key
                self.kill()
        self._longest_prompt_s = max(self._longest_prompt_s, time.monotonic() - began)
        self._answers.append((question.cache_key, answer))
        return answer

    def _previous_answers(self, subject: str) -> list[str]:
        return [answer for about, answer in self._answers if about == subject]

    def _sudo_prompt(self, asked: str) -> LoginPrompt:
        """Return what sudo asks. Most people have one password for all machines, but a code is for one."""
        subject = asked if "assword" in asked else ""
        before = (
            self._transcript[-1]
            if self._previous_answers(subject)
            else _SHARED_PASSWORD_NOTE
            if subject
            else ""
        )
        return LoginPrompt(f"{before}\n{asked}", True, _NO_PASSWORD, subject)

    def _exit_error(self) -> DeployError:
        status = self._ssh.wait()
        self.close()
        if self._unanswered is not None:
            return self._unanswered
        for complaint, remedy in _REMEDIES.items():
            if found := re.search(complaint, "\n".join(self._transcript)):
                return DeployError(remedy.format(*found.groups()))
        return DeployError(
            self._transcript[-1].removeprefix("gossipd: ") or f"ssh ended with status {status}"
        )


class BootstrapSession(SshSession):
    """A connection to a machine, with the rights of root. `boot.py` runs at its other end.

    `facts` are there after `hello`. `report` is what a program that `run` has started says of its work.
    """

    facts: HostFacts

    def __init__(self, destination: str, on_prompt: PromptHandler, *, use_long_timeout: bool = False) -> None:
        self._script = Path(bootstrap.__file__).read_bytes()
        self._buffer = b""
        self._is_in_sudo = False  # what comes is by sudo, which may ask
        self.report: dict[str, Any] = {}
        there = f"sh -c '{_one_line(_BECOME_ROOT)}' sh '{_one_line(_START_BOOTSTRAP)}' {len(self._script)}"
        reach_s = _LONG_CONNECT_TIMEOUT_S if use_long_timeout else _CONNECT_TIMEOUT_S
        super().__init__(destination, on_prompt, there, "-T", connect_timeout_s=reach_s)

    def handshake(self) -> bool:
        """Find out what the machine is like; raise InstallError if it can't be reached.

        Return False if the connection may have ended because the user took long to answer. Another one has
        the answers at once.
        """
        for line in self._read_lines():
            if line in (_SUDO_MARKER, _READY_MARKER):
                self._is_in_sudo, self._unanswered = line == _SUDO_MARKER, None
            if line == _READY_MARKER:
                self._send(self._script)
            elif line.startswith(REPLY_PREFIX):
                self._transcript = [""]
                self.facts = msgspec.json.decode(line.removeprefix(REPLY_PREFIX), type=HostFacts)
                return True
        problem = self._exit_error()
        if (
            self._ssh.returncode == SSH_ERROR_STATUS
            and self._longest_prompt_s > _HUMAN_DELAY_S
            and "denied" not in str(self._transcript)
        ):
            return False
        raise problem

    def request(self, **order: object) -> dict[str, Any]:
        """Return what the machine answers; raise InstallError if it can't be reached any more.

        An order is a `request` for the `node` with this address, or for any if that is empty, or a
        `new_secret` for the service, or "" to see what it has. An answer may be a `problem`.
        """
        self._send_json(**order)
        for line in self._read_lines():
            if line.startswith(REPLY_PREFIX):
                return dict(json.loads(line.removeprefix(REPLY_PREFIX)))
        raise self._exit_error()

    def use_program(self, program: str) -> None:
        """Let the machine use a program that it has, in this folder."""
        self._send_json(program=program, size=0, is_package=False)

    def upload_program(self, archive: Path) -> None:
        self._send_json(program="", size=archive.stat().st_size, is_package=archive.suffix == ".deb")
        with archive.open("rb") as file:
            while chunk := file.read(1 << 16):
                self._send(chunk)

    def run_program(self, args: Sequence[str], secret: str, on_output: Callable[[str], None]) -> None:
        """Run the program with these arguments; raise InstallError if it fails. `tell` gets its lines."""
        self._send_json(args=args, secret=secret)
        for line in self._read_lines():
            if line.startswith(REPLY_PREFIX):
                self.report |= json.loads(line.removeprefix(REPLY_PREFIX))
            else:
                on_output(line)
        if self._ssh.wait():
            raise self._exit_error()

    def _send_json(self, **what: object) -> None:
        self._send(json.dumps(what).encode() + b"\n")

    def _send(self, data: bytes) -> None:
        assert self._ssh.stdin is not None
        try:
            self._ssh.stdin.write(data)
            self._ssh.stdin.flush()
        except BrokenPipeError:
            for _ in self._read_lines():  # the last one says why
                pass
            raise self._exit_error() from None

    def _read_lines(self) -> Iterator[str]:
        """Yield the lines that the machine says, and answer what its sudo asks."""
        assert self._ssh.stdout is not None
        said = self._ssh.stdout.fileno()
        while True:
            data, end, rest = self._buffer.partition(b"\n")
            if end:
                self._buffer = rest
                line = data.decode("utf-8", "replace").strip()
                if not line.startswith(_PROTOCOL_PREFIXES):
                    line = printable(line, 300)
                    self._record_line(line)
                yield line
            elif data and self._is_in_sudo and self._is_silent(said):
                self._buffer = b""
                self._send(
                    self._get_answer(self._sudo_prompt(data.decode("utf-8", "replace"))).encode() + b"\n"
                )
            elif more := os.read(said, 1 << 16):
                self._buffer += more
            elif data:
                self._buffer += b"\n"
            else:
                return


def start_command(
    destination: str, on_prompt: PromptHandler, line: str, on_output: Callable[[str], None]
) -> SshSession:
    """Run a line of shell on a machine, without any input, as the user who logs in."""
    there = f"sh -c '{_one_line(_RUN_COMMAND)}' {b64encode(line.encode('utf-8', 'surrogateescape')).decode()}"
    return SshSession(destination, on_prompt, there, "-t", "-enone", "-oLogLevel=ERROR", on_output=on_output)


def _one_line(script: str) -> str:
    return " ".join(script.split())


def _destination_args(where: str) -> list[str]:
    """Return a machine as ssh takes it, which wants a port by itself and IPv6 without brackets."""
    found = _DESTINATION.fullmatch(where)
    if found is None or where.startswith("ssh://"):
        return ["--", where]
    user, ip, name, port = found.groups("")
    return [*(["-p", port] if port else []), "--", f"{user}{ip or name}"]


def _ssh_prompt(text: str, is_hidden: bool) -> LoginPrompt:
    asked = printable(text.splitlines()[-1].strip(), 100)
    remedy = _UNKNOWN_KEY if "yes/no" in asked else f"ssh asks: {asked} Use a key and ssh-agent"
    named = _CACHEABLE_PROMPT.search(text)
    return LoginPrompt(text, is_hidden, remedy, named[0] if named else "")


def _read_terminal(terminal: int) -> bytes:
    try:
        return os.read(terminal, 1 << 12)
    except OSError:  # so Linux says that nobody has it open any more
        return b""

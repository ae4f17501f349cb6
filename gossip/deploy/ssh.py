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
from gossip.deploy import InstallError, bootstrap
from gossip.deploy.bootstrap import HELLO

_OPTIONS: Final = ("-oServerAliveInterval=5", "-oRemoteCommand=none", "-oClearAllForwardings=yes")
_REACH_S, _PATIENT_S = 10, 120  # how long a machine may take to answer; a jump host may ask meanwhile
_PORT: Final = re.compile(r"(.*@)?(?:\[([^]]+)\]|([^:]+))(?::(\d+))?")
# The first terminal that a new session opens is its /dev/tty, where ssh asks.
_OWN_TERMINAL: Final = ': <"$0"; exec "$@"'
_SIZE: Final = (24, 250)  # rows and columns, so that programs don't cut their lines
_PAUSE_S: Final = 0.1  # a question is a line without an end, and with nothing after it
_SLOW_S: Final = 1.0  # nobody answers by hand in less
_LAST_WORDS_S: Final = 1.0  # a connection that ssh keeps for others may hold the terminal open
_BY_SUDO, _READY = "gossipd-sudo", "gossipd-ready"
# The login shell may be any. So these become one line each, and have none of \ ' ! in them, which csh or fish
# read in their own way. Keys and programs come by standard input, as anybody there can read a command line.
_BECOME_ROOT: Final = f"""
    echo; exec 2>&1; export LC_ALL=C;
    set -- -c "$1" sh "$SSH_CONNECTION" {_READY} "$2";
    [ "$(id -u)" = 0 ] && exec sh "$@";
    command -v sudo >/dev/null || {{ echo "$(id -un) is not root and has no sudo; log in as root"; exit 1; }};
    echo {_BY_SUDO}; exec sudo -S sh "$@"
"""
_START: Final = """
    for p in python3 python3.14 python3.13 python3.12 python3.11 ""; do
        "$p" -I -c "import ssl, sys, tarfile, tomllib" </dev/null >/dev/null 2>&1 && break;
    done;
    [ "$p" ] || { echo "there is no Python 3.11 or later, such as Debian 12 has"; exit 1; };
    exec "$p" -I -c "import sys; print(sys.argv[2], flush=True);
        exec(sys.stdin.buffer.read(int(sys.argv[3])))" "$@"
"""
_RUN: Final = f"""
    echo; echo {_READY}; export TERM=dumb PAGER=cat NO_COLOR=1 SUDO_PROMPT="[sudo] password for %p: ";
    eval "$(echo "$0" | base64 -d)" </dev/null
"""
_ASKS: Final = re.compile(r"(?i)(pass(word|phrase|code)|\b(code|otp|pin)\b).*:\s*$|[(\[]y(es)?/n.*$")
_OURS: Final = (_BY_SUDO, _READY, HELLO)  # what begins the lines that are for this program
BY_SSH: Final = 255  # the status if ssh itself has failed
_UNKNOWN_KEY: Final = "its host key is unknown here; log in by ssh once, and compare it"
_NO_PASSWORD: Final = "sudo asks for a password there; log in as root, allow sudo without one (NOPASSWD)"
_SHARED: Final = "This password is tried on each machine whose sudo asks for it."
# The questions that say what they are about. Others have the same answer only by accident.
_NAMED: Final = re.compile(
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


class Facts(msgspec.Struct, frozen=True):
    """What a machine says of itself."""

    suffix: str  # of the modules that its Python loads
    libc: str
    ip: str  # where ssh reached it
    known_as: str = msgspec.field(name="known_as")  # the address of its node, or nothing
    programs: dict[str, str]  # the versions of this program that it has, by their folders
    package: str = msgspec.field(name="package")  # the version of its Debian package, or nothing
    runs: bool = msgspec.field(name="runs")
    is_open: bool = msgspec.field(name="is_open")  # anybody can join, or could before it got a secret
    boot_id: str  # another one after each start
    free: int = msgspec.field(name="free")


class Question(NamedTuple):
    """What a machine, or the way to it, wants to know."""

    text: str  # the last line is where the user types
    is_hidden: bool  # the answer isn't shown
    remedy: str  # what to do where nobody can answer
    subject: str = ""  # all questions with the same one have the same answer, if it is right
    is_open: Callable[[], bool] = lambda: True  # whether somebody still waits for the answer


class Unanswered(InstallError):
    """Nobody can answer, or the answer came too late."""


Ask = Callable[[Question, Sequence[str]], str]  # takes what was answered already, and raises Unanswered


class Session:
    """What runs on a machine: by `ssh`, or without it on this one, where `where` is empty.

    With `tell`, that gets the lines of a command, which has the terminal. Others have a pipe.
    """

    def __init__(
        self,
        where: str,
        ask: Ask,
        there: str,
        *options: str,
        tell: Callable[[str], None] | None = None,
        reach_s: int = _REACH_S,
    ) -> None:
        program = shutil.which("ssh")
        if program is None and where:
            raise InstallError("there is no ssh here; install OpenSSH's client")
        self._ask, self._tell = ask, tell
        self._answered: list[tuple[str, str]] = []
        self._unanswered: Unanswered | None = None
        self._waited_s = 0.0  # for the slowest answer
        self._said = [""]  # by ssh and by the machine, and for people
        try:
            self._terminal, theirs = pty.openpty()
        except OSError as error:
            raise InstallError(f"there is no terminal for ssh here: {error.strerror}") from None
        termios.tcsetwinsize(theirs, _SIZE)
        self._theirs = os.fdopen(theirs, "wb", buffering=0)  # a terminal that nobody has open would hang up
        by_ssh = [str(program), *_OPTIONS, *options, f"-oConnectTimeout={reach_s}", *_target(where), there]
        self._ssh = subprocess.Popen(
            ["sh", "-c", _OWN_TERMINAL, os.ttyname(theirs), *(by_ssh if where else ["sh", "-c", there])],
            stdin=theirs if tell else subprocess.PIPE,
            stdout=theirs if tell else subprocess.PIPE,
            stderr=theirs,
            start_new_session=True,
        )
        self._listener = Thread(target=self._listen, daemon=True)
        self._listener.start()

    def end(self) -> None:
        """End the connection; another thread may be waiting for what comes."""
        self._ssh.kill()

    def close(self) -> None:
        self.end()
        for pipe in filter(None, (self._ssh.stdin, self._ssh.stdout)):
            with suppress(BrokenPipeError):  # what was to be sent
                pipe.close()
        self._ssh.wait()
        self._theirs.close()
        self._listener.join(_LAST_WORDS_S)

    def wait(self) -> int:
        """Return the exit status, or 255 if the connection has broken; raise Unanswered."""
        status = self._ssh.wait()
        self.close()
        if self._unanswered is not None:
            raise self._unanswered
        return status

    def _listen(self) -> None:
        """Answer what is asked at the terminal, and keep or pass on what else is said there."""
        decode = getincrementaldecoder("utf-8")("replace").decode
        before, rest, answer, has_begun = list[str](), "", "", False
        while data := _read(self._terminal):
            *lines, rest = (rest + decode(data)).split("\n")
            for line in lines:
                shown = line.rstrip("\r").rpartition("\r")[2]  # the end of a progress bar
                self._keep(shown)
                if has_begun and self._tell:
                    self._tell(printable(shown))
                elif shown != answer:  # which the terminal shows, too
                    before.append(shown)
                has_begun = has_begun or shown == _READY
            is_asked = _ASKS.search(rest) if self._tell else rest
            if is_asked and self._is_silent(self._terminal):
                is_hidden = not termios.tcgetattr(self._terminal)[3] & termios.ECHO
                asked = "\n".join([*before, rest])
                answer = self._answer(self._by_sudo(rest) if has_begun else _question(asked, is_hidden))
                with suppress(OSError):  # it came too late
                    os.write(self._terminal, f"{answer}\n".encode())
                before, rest = [], ""
        self._keep(rest)
        if rest.strip() and has_begun and self._tell:
            self._tell(printable(rest))
        os.close(self._terminal)

    @staticmethod
    def _is_silent(stream: int) -> bool:
        return not select.select([stream], [], [], _PAUSE_S)[0]

    def _keep(self, line: str) -> None:
        if line.strip():
            self._said.append(printable(line.strip(), 300))

    def _answer(self, question: Question) -> str:
        """Return the user's answer. Without one, end the connection if that needs it."""
        question = question._replace(is_open=lambda: self._ssh.poll() is None)
        answer, began = "", time.monotonic()
        try:
            answer = self._ask(question, self._tried(question.subject))
        except Unanswered as error:
            self._unanswered = self._unanswered or error
            if "passphrase" not in question.text:  # without one, ssh tries the next key
                self.end()
        self._waited_s = max(self._waited_s, time.monotonic() - began)
        self._answered.append((question.subject, answer))
        return answer

    def _tried(self, subject: str) -> list[str]:
        return [answer for about, answer in self._answered if about == subject]

    def _by_sudo(self, asked: str) -> Question:
        """Return what sudo asks. Most people have one password for all machines, but a code is for one."""
        subject = asked if "assword" in asked else ""
        before = self._said[-1] if self._tried(subject) else _SHARED if subject else ""
        return Question(f"{before}\n{asked}", True, _NO_PASSWORD, subject)

    def _ended(self) -> InstallError:
        status = self._ssh.wait()
        self.close()
        if self._unanswered is not None:
            return self._unanswered
        for complaint, remedy in _REMEDIES.items():
            if found := re.search(complaint, "\n".join(self._said)):
                return InstallError(remedy.format(*found.groups()))
        return InstallError(self._said[-1].removeprefix("gossipd: ") or f"ssh ended with status {status}")


class Remote(Session):
    """A connection to a machine, with the rights of root. `boot.py` runs at its other end.

    `facts` are there after `hello`. `report` is what a program that `run` has started says of its work.
    """

    facts: Facts

    def __init__(self, where: str, ask: Ask, *, is_patient: bool = False) -> None:
        self._boot = Path(bootstrap.__file__).read_bytes()
        self._heard = b""
        self._is_sudo = False  # what comes is by sudo, which may ask
        self.report: dict[str, Any] = {}
        there = f"sh -c '{_in_line(_BECOME_ROOT)}' sh '{_in_line(_START)}' {len(self._boot)}"
        reach_s = _PATIENT_S if is_patient else _REACH_S
        super().__init__(where, ask, there, "-T", reach_s=reach_s)

    def hello(self) -> bool:
        """Find out what the machine is like; raise InstallError if it can't be reached.

        Return False if the connection may have ended because the user took long to answer. Another one has
        the answers at once.
        """
        for line in self._lines():
            if line in (_BY_SUDO, _READY):
                self._is_sudo, self._unanswered = line == _BY_SUDO, None
            if line == _READY:
                self._send(self._boot)
            elif line.startswith(HELLO):
                self._said = [""]
                self.facts = msgspec.json.decode(line.removeprefix(HELLO), type=Facts)
                return True
        problem = self._ended()
        if self._ssh.returncode == BY_SSH and self._waited_s > _SLOW_S and "denied" not in str(self._said):
            return False
        raise problem

    def ask(self, **order: object) -> dict[str, Any]:
        """Return what the machine answers; raise InstallError if it can't be reached any more.

        An order is a `request` for the `node` with this address, or for any if that is empty, or a
        `new_secret` for the service, or "" to see what it has. An answer may be a `problem`.
        """
        self._order(**order)
        for line in self._lines():
            if line.startswith(HELLO):
                return dict(json.loads(line.removeprefix(HELLO)))
        raise self._ended()

    def use(self, program: str) -> None:
        """Let the machine use a program that it has, in this folder."""
        self._order(program=program, size=0, is_package=False)

    def bring(self, archive: Path) -> None:
        self._order(program="", size=archive.stat().st_size, is_package=archive.suffix == ".deb")
        with archive.open("rb") as file:
            while chunk := file.read(1 << 16):
                self._send(chunk)

    def run(self, args: Sequence[str], secret: str, tell: Callable[[str], None]) -> None:
        """Run the program with these arguments; raise InstallError if it fails. `tell` gets its lines."""
        self._order(args=args, secret=secret)
        for line in self._lines():
            if line.startswith(HELLO):
                self.report |= json.loads(line.removeprefix(HELLO))
            else:
                tell(line)
        if self._ssh.wait():
            raise self._ended()

    def _order(self, **what: object) -> None:
        self._send(json.dumps(what).encode() + b"\n")

    def _send(self, data: bytes) -> None:
        assert self._ssh.stdin is not None
        try:
            self._ssh.stdin.write(data)
            self._ssh.stdin.flush()
        except BrokenPipeError:
            for _ in self._lines():  # the last one says why
                pass
            raise self._ended() from None

    def _lines(self) -> Iterator[str]:
        """Yield the lines that the machine says, and answer what its sudo asks."""
        assert self._ssh.stdout is not None
        said = self._ssh.stdout.fileno()
        while True:
            data, end, rest = self._heard.partition(b"\n")
            if end:
                self._heard = rest
                line = data.decode("utf-8", "replace").strip()
                if not line.startswith(_OURS):
                    line = printable(line, 300)
                    self._keep(line)
                yield line
            elif data and self._is_sudo and self._is_silent(said):
                self._heard = b""
                self._send(self._answer(self._by_sudo(data.decode("utf-8", "replace"))).encode() + b"\n")
            elif more := os.read(said, 1 << 16):
                self._heard += more
            elif data:
                self._heard += b"\n"
            else:
                return


def command(where: str, ask: Ask, line: str, tell: Callable[[str], None]) -> Session:
    """Run a line of shell on a machine, without any input, as the user who logs in."""
    there = f"sh -c '{_in_line(_RUN)}' {b64encode(line.encode('utf-8', 'surrogateescape')).decode()}"
    return Session(where, ask, there, "-t", "-enone", "-oLogLevel=ERROR", tell=tell)


def _in_line(script: str) -> str:
    return " ".join(script.split())


def _target(where: str) -> list[str]:
    """Return a machine as ssh takes it, which wants a port by itself and IPv6 without brackets."""
    found = _PORT.fullmatch(where)
    if found is None or where.startswith("ssh://"):
        return ["--", where]
    user, ip, name, port = found.groups("")
    return [*(["-p", port] if port else []), "--", f"{user}{ip or name}"]


def _question(text: str, is_hidden: bool) -> Question:
    asked = printable(text.splitlines()[-1].strip(), 100)
    remedy = _UNKNOWN_KEY if "yes/no" in asked else f"ssh asks: {asked} Use a key and ssh-agent"
    named = _NAMED.search(text)
    return Question(text, is_hidden, remedy, named[0] if named else "")


def _read(terminal: int) -> bytes:
    try:
        return os.read(terminal, 1 << 12)
    except OSError:  # so Linux says that nobody has it open any more
        return b""

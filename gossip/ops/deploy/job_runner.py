"""The job runner, which `JobSession` runs as the login user on the target host.

The source of this file is sent over ssh and executed on its own, so it may use only the standard library of
Python 3.11. It runs a command so that the command survives the loss of the connection:

    roll --ssh-- relay --Unix socket-- supervisor --pipe-- command

The supervisor is a daemon with a session of its own. It numbers the command's events and keeps the latest in
memory, so a new relay can resume where a lost one ended. All messages are lines of JSON.

1. The client sends `{"id", "next", "start"}`. With `start` (see `Job`), the relay starts the supervisor.
2. The relay sends the events from the number `next` on, each after `EVENT_PREFIX` and with its `number`:
   `{"pid"}`, then any number of `{"output"}` and `{"terminal", "is_hidden"}`, then `{"status",
   "is_timed_out", "has_read_input"}`. `{"problem"}` means that the job could not be started or is gone.
3. Meanwhile the client may send `{"input"}` for the terminal or `{"stop"}`. It ends with `{"collected"}`.
"""

import fcntl
import json
import os
import pwd
import shutil
import signal
import socket
import subprocess
import sys
import termios
import time
from codecs import getincrementaldecoder
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from glob import glob
from threading import Condition, Event, Thread
from typing import Any

EVENT_PREFIX = "gossipd-job "
PROCESS_NAME = "gossipd-job"
SOCKET_DIRS = ("/tmp", "/var/tmp", "/dev/shm")
CHUNK_BYTES = 1 << 15
RETAINED_BYTES = 32 << 20  # of events; far more than ssh can have in flight
UNSENT_EVENTS_MAX = 32  # beyond this, a slow client slows the command down, as it does under ssh
FINAL_OUTPUT_S = 1.0  # background processes may hold the output open
KILL_AFTER_S = 5.0  # from SIGTERM to SIGKILL
SUDO_WAIT_S = 5.0  # sudo may hang on a name server or a user directory
RESULT_RETENTION_S = 86_400.0
TERMINAL_SIZE = (24, 250)  # rows and columns, so that programs don't cut their lines
# Nobody can operate a pager, and sudo's prompt must be the one whose answer the client has cached.
TERMINAL_VARIABLES = {"TERM": "dumb", "PAGER": "cat", "SUDO_PROMPT": "[sudo] password for %p: "}


def encode_event(**event: object) -> bytes:
    """Return the line that carries an event."""
    return f"{EVENT_PREFIX}{json.dumps(event)}\n".encode()


def start_thread(function: Callable[..., object], *args: object) -> Thread:
    """Call `function` in a thread that does not keep the process alive."""
    thread = Thread(target=function, args=args, daemon=True)
    thread.start()
    return thread


def choose_shell(*, needs_posix: bool) -> str:
    """Return the user's login shell. Use /bin/sh if there is none, or for POSIX quoting that it lacks."""
    try:
        shell = pwd.getpwuid(os.getuid()).pw_shell
    except KeyError:  # as in a container
        shell = ""
    unsuitable = ("nologin", "false", *(("csh", "fish", "nu", "xonsh") if needs_posix else ()))
    return shell if os.access(shell, os.X_OK) and not shell.endswith(unsuitable) else "/bin/sh"


def read_login_environment() -> dict[str, str]:
    """Return the environment that sshd and the login shell passed on, without what Python has added."""
    environment = dict(os.environ)
    with suppress(OSError), open("/proc/self/environ", "rb") as file:
        if b"\0LC_CTYPE=" not in b"\0" + file.read():
            environment.pop("LC_CTYPE", None)
    environment.pop("SHLVL", None)  # bash reads ~/.bashrc under sshd only at the first level
    return environment


def open_one_space() -> int:
    """Return a pipe that yields a space and then ends. A newline would answer a prompt with its default."""
    reader, writer = os.pipe()
    os.write(writer, b" ")
    os.close(writer)
    with suppress(OSError):  # Linux checks the mode when another user opens /dev/stdin, as after `sudo -u`
        os.fchmod(reader, 0o444)
    return reader


def set_process_name() -> None:
    """Rename this process, so that a command's `pkill python3` does not end its own supervisor."""
    with suppress(OSError), open("/proc/self/comm", "w", encoding="ascii") as file:
        file.write(PROCESS_NAME)


def list_process_groups(session: int) -> set[int]:
    """Return the process groups of the running processes in a session. The result is empty without /proc."""
    groups = set()
    for path in glob("/proc/[0-9]*/stat"):
        with suppress(OSError, ValueError), open(path, "rb") as file:
            state, _parent, group, its_session = file.read().rpartition(b")")[2].split()[:4]
            if int(its_session) == session and state != b"Z":
                groups.add(int(group))
    return groups


def wait_for_group(group: int, signal_name: str, deadline: float) -> bool:
    """Wait for a signalled process group to end, and return whether it did before `deadline`.

    If only processes that sudo started are left, the signal is repeated through sudo.
    """
    while True:
        time.sleep(0.1)
        try:
            os.killpg(group, 0)
        except ProcessLookupError:
            return True
        except PermissionError:
            with suppress(OSError):
                run_sudo("kill", "-s", signal_name, "--", f"-{group}")
            time.sleep(max(0.0, deadline - time.monotonic()))
        if time.monotonic() >= deadline:
            return False


def run_sudo(*args: str) -> bool:
    """Run `sudo -n` with these arguments, and return whether it succeeded within `SUDO_WAIT_S`.

    A slower sudo keeps running, so that its `kill` still takes effect. Raises OSError without sudo.
    """
    null = subprocess.DEVNULL
    sudo = subprocess.Popen(["sudo", "-n", *args], stdin=null, stdout=null, stderr=null)
    try:
        return sudo.wait(SUDO_WAIT_S) == 0
    except subprocess.TimeoutExpired:
        return False


class EventLog:
    """The numbered events of a job, of which the latest `RETAINED_BYTES` are kept, and their one reader."""

    def __init__(self) -> None:
        self._changed = Condition()
        self._lines: dict[int, bytes] = {}
        self._size = 0
        self._end = 0  # the number of the next event
        self._reader: socket.socket | None = None
        self._sent = 0  # the number of the next event for the reader
        self._is_closed = False

    def append(self, **event: object) -> None:
        """Add an event without blocking. Events after the one with `status` are discarded."""
        with self._changed:
            if self._is_closed:
                return
            self._is_closed = "status" in event
            self._lines[self._end] = line = encode_event(number=self._end, **event)
            self._end += 1
            self._size += len(line)
            while self._size > RETAINED_BYTES:
                self._size -= len(self._lines.pop(self._end - len(self._lines)))
            self._changed.notify_all()

    def clear(self) -> None:
        """Free the memory of all events, and disconnect the reader."""
        with self._changed:
            self._lines.clear()
            self._sent = self._end
            self._reader = None
            self._changed.notify_all()

    def wait_for_reader(self, is_urgent: Event) -> None:
        """Block while a connected reader is far behind, unless `is_urgent` is set."""
        with self._changed:
            while self._reader and self._end - self._sent > UNSENT_EVENTS_MAX and not is_urgent.is_set():
                self._changed.wait(0.1)

    def send_to(self, reader: socket.socket, first: int) -> None:
        """Send the events from the number `first` on, until `reader` disconnects or another replaces it."""
        with self._changed:
            self._reader = reader
            self._sent = first
            self._changed.notify_all()
        while True:
            with self._changed:
                self._changed.wait_for(lambda: self._reader is not reader or self._sent < self._end)
                if self._reader is not reader:
                    return
                self._sent = max(self._sent, self._end - len(self._lines))
                line = self._lines[self._sent]
                self._sent += 1
                self._changed.notify_all()
            try:
                reader.sendall(line)
            except OSError:
                with self._changed:
                    if self._reader is reader:
                        self._reader = None
                return


class Job:
    """A command and its supervisor. The constructor starts the command and raises OSError if it cannot.

    `start` has the shell command `line`, whether that `is_quoted` for a POSIX shell, `timeout_s` or None, and
    `terminal`, which is one of:

    - "never": no terminal, as under plain ssh.
    - "always": input and output are a terminal, as under `ssh -t`.
    - "for_sudo": if sudo needs a password, the command gets a terminal as /dev/tty only. Its input and output
      stay as they are, so that prompts can be told from output.

    With `watches_input`, the input is one space instead of nothing. If it is gone, the command has read it.
    """

    def __init__(self, start: dict[str, Any]) -> None:
        self._events = EventLog()
        self._timeout_s = start["timeout_s"]
        self._has_exited = Event()
        self._is_collected = Event()
        self._is_timed_out = False
        self._stopper: Thread | None = None
        self._terminal = -1
        self._child_terminal = -1
        environment = read_login_environment()
        if start["terminal"] == "always" or (
            start["terminal"] == "for_sudo" and shutil.which("sudo") and not run_sudo("true")
        ):
            self._terminal, self._child_terminal = os.openpty()
            termios.tcsetwinsize(self._child_terminal, TERMINAL_SIZE)
            # The supervisor leads the session, so the command's exit does not hang up on its children.
            fcntl.ioctl(self._child_terminal, termios.TIOCSCTTY, 0)
            environment |= TERMINAL_VARIABLES
        is_on_terminal = start["terminal"] == "always"
        output, child_output = os.pipe()
        self._input = open_one_space() if start["watches_input"] else subprocess.DEVNULL
        shell = choose_shell(needs_posix=start["is_quoted"])
        home = environment.get("HOME", "")
        self._process = subprocess.Popen(
            [os.path.basename(shell), "-c", start["line"]],
            executable=shell,
            stdin=self._child_terminal if is_on_terminal else self._input,
            stdout=self._child_terminal if is_on_terminal else child_output,
            stderr=subprocess.STDOUT,
            cwd=home if os.path.isdir(home) else "/",
            env=environment,
            start_new_session=self._terminal < 0,
            process_group=None if self._terminal < 0 else 0,
            preexec_fn=self._take_foreground,  # safe: no thread has been started yet
        )
        os.close(child_output)
        self._events.append(pid=self._process.pid)
        self._readers = [start_thread(self._read_output, output)]
        if self._terminal >= 0:
            self._readers.append(start_thread(self._read_output, self._terminal))

    def supervise(self, listener: socket.socket, clean_up: Callable[[], None]) -> None:
        """Serve relays until one has collected the result. Return once nothing can write output any more."""
        start_thread(self._accept_relays, listener)
        start_thread(self._enforce_timeout)
        status = self._process.wait()
        self._has_exited.set()
        if self._terminal >= 0:
            with suppress(OSError):
                self._take_foreground()  # the supervisor's own exit hangs up on the foreground
            os.close(self._child_terminal)
        deadline = time.monotonic() + FINAL_OUTPUT_S
        for reader in self._readers:
            reader.join(max(0.0, deadline - time.monotonic()))
        self._events.append(
            status=status if status >= 0 else 128 - status,
            is_timed_out=self._is_timed_out,
            has_read_input=self._input != subprocess.DEVNULL and not os.read(self._input, 1),
        )
        self._is_collected.wait(
            RESULT_RETENTION_S if self._stopper is None or self._is_timed_out else KILL_AFTER_S
        )
        self._events.clear()
        clean_up()
        if self._stopper is not None:
            self._stopper.join()
        for reader in self._readers:  # a background process would die of SIGPIPE without a reader
            reader.join()

    def _take_foreground(self) -> None:
        """Make the caller's process group the foreground of the terminal, if there is one."""
        if self._terminal >= 0:
            mask = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTTOU})
            os.tcsetpgrp(self._child_terminal, os.getpgrp())
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)

    def _read_output(self, source: int) -> None:
        """Turn the output on the pipe or the terminal into events, until its last writer closes it."""
        decode = getincrementaldecoder("utf-8")("replace").decode
        with suppress(OSError):  # Linux reports a closed pseudo-terminal as EIO
            while data := os.read(source, CHUNK_BYTES):
                if source == self._terminal:
                    is_hidden = not termios.tcgetattr(source)[3] & termios.ECHO
                    self._events.append(terminal=decode(data), is_hidden=is_hidden)
                else:
                    self._events.append(output=decode(data))
                self._events.wait_for_reader(self._has_exited)

    def _accept_relays(self, listener: socket.socket) -> None:
        while True:
            start_thread(self._serve_relay, listener.accept()[0])

    def _serve_relay(self, relay: socket.socket) -> None:
        """Handle the messages of one connection."""
        with suppress(OSError, ValueError):  # the connection ended, perhaps in the middle of a line
            for message in map(json.loads, relay.makefile("rb")):
                if "next" in message:
                    start_thread(self._events.send_to, relay, message["next"])
                elif "input" in message:
                    os.write(self._terminal, message["input"].encode())
                elif "stop" in message:
                    self._stopper = start_thread(self._stop)
                elif "collected" in message:
                    self._is_collected.set()
                    break
        with suppress(OSError):
            relay.shutdown(socket.SHUT_RDWR)

    def _enforce_timeout(self) -> None:
        if not self._has_exited.wait(self._timeout_s):
            self._is_timed_out = True
            self._stopper = start_thread(self._stop)
            if not self._has_exited.wait(2 * KILL_AFTER_S):  # it cannot be killed
                self._events.append(status=128 + signal.SIGKILL, is_timed_out=True)

    def _stop(self) -> None:
        """End the command and its children: first with SIGTERM, then with SIGKILL.

        Programs such as `timeout` start a process group of their own, so the whole session is searched. A
        daemon, which has left the session, keeps running.
        """
        session = self._process.pid if self._terminal < 0 else os.getpid()
        for name in ("TERM", "KILL"):
            groups = {self._process.pid, *list_process_groups(session)} - {os.getpgrp()}
            for group in groups:
                with suppress(OSError):
                    os.killpg(group, signal.Signals[f"SIG{name}"])
            deadline = time.monotonic() + KILL_AFTER_S
            survivors = [group for group in groups if not wait_for_group(group, name, deadline)]
            if not survivors:
                return


def listen_privately(directories: list[str]) -> tuple[socket.socket, str]:
    """Create the first of `directories` that is possible, and listen there. Raises the last OSError."""
    directory, *others = directories
    listener = socket.socket(socket.AF_UNIX)
    try:
        os.mkdir(directory, 0o700)
        listener.bind(f"{directory}/socket")
    except OSError:
        listener.close()
        if not others:
            raise
        return listen_privately(others)
    listener.listen()
    return listener, directory


def start_supervisor(directories: list[str], start: dict[str, Any], first_relay: socket.socket) -> None:
    """Fork the supervisor, which listens in one of `directories`, and connect `first_relay` to it."""
    listener, directory = listen_privately(directories)
    first_relay.connect(f"{directory}/socket")  # before the command can clean that directory
    if os.fork():
        listener.close()
        return
    clean_up = partial(shutil.rmtree, directory, ignore_errors=True)
    try:
        first_relay.close()
        os.setsid()
        null = os.open(os.devnull, os.O_RDWR)
        for stream in range(3):
            os.dup2(null, stream)
        signal.pthread_sigmask(signal.SIG_SETMASK, ())
        try:
            job = Job(start)
        except (OSError, ValueError, subprocess.SubprocessError) as error:
            listener.accept()[0].sendall(encode_event(problem=f"cannot start the command: {error}"))
            clean_up()
        else:
            job.supervise(listener, clean_up)
    finally:
        os._exit(0)


def run_relay() -> None:
    """Start or find the job that the first line of input names, and relay messages in both directions."""
    request = json.loads(sys.stdin.buffer.readline())
    directories = [f"{parent}/gossipd-job-{request['id']}" for parent in SOCKET_DIRS]
    supervisor = socket.socket(socket.AF_UNIX)
    if request["start"]:
        start_supervisor(directories, request["start"], supervisor)
    elif not any(
        supervisor.connect_ex(f"{each}/socket") == 0
        for each in directories
        if os.path.isdir(each) and os.lstat(each).st_uid == os.getuid()
    ):
        raise OSError("the command's result is no longer on the host")

    def relay_input() -> None:
        with suppress(OSError):
            supervisor.sendall(json.dumps({"next": request["next"]}).encode() + b"\n")
            for line in sys.stdin.buffer:
                supervisor.sendall(line)
            supervisor.shutdown(socket.SHUT_WR)

    start_thread(relay_input)
    with suppress(OSError):
        while data := supervisor.recv(CHUNK_BYTES):
            sys.stdout.buffer.write(data)
            sys.stdout.buffer.flush()


if __name__ == "__main__":
    set_process_name()
    try:
        run_relay()
    except OSError as problem:
        os.write(1, encode_event(problem=str(problem)))
    os._exit(0)  # a thread may still be reading the input

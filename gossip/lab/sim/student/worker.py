"""Run a student's program in a separate process: `python worker.py FILE SEED`.

Limits on time and memory keep a buggy program from taking the simulator down. This is not a security sandbox.

Each request is a JSON line on standard input, with a function name and its arguments. Each reply is a JSON
line on standard output, with the result or the error and its location, and with what the program printed.
"""

import json
import linecache
import os
import random
import reprlib
import resource
import signal
import sys
import traceback
from contextlib import suppress
from importlib import import_module
from importlib.machinery import ModuleSpec, SourceFileLoader
from importlib.util import spec_from_loader
from io import TextIOBase
from types import FrameType, ModuleType, TracebackType
from typing import Any, NoReturn

FUNCTIONS = ("start", "ask", "told")
# CPU seconds.
_CALL_S = 1.0
_LOAD_S = 5.0
_WAIT_S = 10.0  # wall-clock seconds, to catch a program that sleeps
_MEMORY_BYTES = 2 << 30
_PRINTED_MAX = 2_000  # characters per call
_MODULE_NAME = "own_node"


class _ProgramFinder:
    """An import finder that makes the student's file importable as _MODULE_NAME, whatever it is called."""

    def __init__(self, path: str) -> None:
        self._path = path

    def find_spec(self, name: str, path: object, target: object = None) -> ModuleSpec | None:
        return spec_from_loader(name, SourceFileLoader(name, self._path)) if name == _MODULE_NAME else None


class _CapturedOutput(TextIOBase):
    """Replaces stdout and stderr, and keeps the start of what the program prints during one call."""

    def __init__(self) -> None:
        self.text = ""

    def write(self, text: str, /) -> int:
        self.text = (self.text + text[:_PRINTED_MAX])[:_PRINTED_MAX]
        return len(text)


class _Worker:
    """Loads the program and serves calls to it. It takes over the standard streams and the alarm signals."""

    def __init__(self, path: str) -> None:
        self._path = path
        self._requests = os.fdopen(os.dup(0), encoding="utf-8")
        self._replies = os.fdopen(os.dup(1), "w", encoding="utf-8")
        nowhere = os.open(os.devnull, os.O_RDWR)
        for standard in range(3):
            os.dup2(nowhere, standard)
        self._printed = _CapturedOutput()
        self._running = ""  # the name of the function being called
        sys.stdout = sys.stderr = self._printed
        sys.excepthook = self._on_exception
        for alarm in (signal.SIGVTALRM, signal.SIGALRM):
            signal.signal(alarm, self._on_timeout)

    def run(self) -> None:
        """Serve requests until standard input ends, passing the program's state from call to call."""
        self._set_time_limits(_LOAD_S)
        program = self._load()
        node: Any = None
        for line in self._requests:
            name, *arguments = json.loads(line)
            function = getattr(program, name)
            self._running = name
            self._set_time_limits(_CALL_S)
            if name == "ask":
                self._reply(result=self._validate_addresses(function(node)))
            else:
                if name == "told":
                    peer, table = arguments
                    arguments = [node, peer, {address: tuple(entry) for address, entry in table.items()}]
                node = function(*arguments)
                self._reply(result=self._validate_table(node))

    def _load(self) -> ModuleType:
        """Import the student's file, and abort if a required function is missing."""
        sys.meta_path.insert(0, _ProgramFinder(self._path))
        program = import_module(_MODULE_NAME)
        for name in FUNCTIONS:
            if not callable(getattr(program, name, None)):
                self._abort(f"has no function {name}()")
        return program

    # Validating results.

    def _validate_addresses(self, found: object) -> list[str]:
        """Return the result of `ask` as a list, or abort if it is no collection of strings."""
        if not isinstance(found, list | tuple | set) or not all(isinstance(each, str) for each in found):
            self._abort_wrong_type(found, "a list of addresses")
        return sorted(found) if isinstance(found, set) else list(found)

    def _validate_table(self, node: object) -> dict[str, tuple[int, int]]:
        """Return the `believed` table in the program's state, or abort if it is malformed."""
        believed = node.get("believed") if isinstance(node, dict) else None
        if not isinstance(believed, dict):
            self._abort_wrong_type(node, "a dict with a table as 'believed'")
        for address, entry in believed.items():
            is_entry = isinstance(entry, tuple | list) and [type(each) for each in entry] == [int, int]
            if not isinstance(address, str) or not is_entry or entry[0] < 0 or not 0 <= entry[1] <= 9:
                row = f"{reprlib.repr(address)}: {reprlib.repr(entry)}"
                self._abort(f"returned the belief {row}, and not an address: (time, digit)")
        return believed

    def _abort_wrong_type(self, found: object, expected: str) -> NoReturn:
        """Abort because a function returned `found` instead of what `expected` describes."""
        hint = "; is a `return` missing?" if found is None else ""
        self._abort(f"returned {reprlib.repr(found)}, and not {expected}{hint}")

    # Reporting errors.

    def _on_exception(
        self, kind: type[BaseException], error: BaseException, trace: TracebackType | None
    ) -> None:
        """Report an uncaught exception, with the innermost line in the student's file, and exit."""
        lines = [each.lineno for each in traceback.extract_tb(trace) if each.filename == self._path]
        text = str(error)
        if isinstance(error, SyntaxError) and error.filename == self._path:
            lines = [error.lineno]
            text = error.msg
        self._abort(f"fails with {kind.__name__}{': ' if text else ''}{text}", lines[-1] if lines else None)

    def _on_timeout(self, _: int, frame: FrameType | None) -> None:
        """Handle an alarm signal: report the line that the program was executing, and exit."""
        while frame is not None and frame.f_code.co_filename != self._path:
            frame = frame.f_back
        self._abort("never returns", frame.f_lineno if frame else None)

    def _abort(self, problem: str, line: int | None = None) -> NoReturn:
        """Send an error reply, with the source of `line` if given, and exit the process."""
        code = linecache.getline(self._path, line).strip() if line else ""
        self._reply(problem=problem, function=self._running, line=line, code=code)
        os._exit(1)  # even if the program started threads

    def _set_time_limits(self, busy_s: float, wait_s: float = _WAIT_S) -> None:
        """Arm the timers for CPU time (`busy_s`) and wall time (`wait_s`). 0 disarms a timer."""
        signal.setitimer(signal.ITIMER_VIRTUAL, busy_s)
        signal.setitimer(signal.ITIMER_REAL, wait_s)

    def _reply(self, **reply: object) -> None:
        """Disarm the timers, and send a reply with the output captured since the last one."""
        self._set_time_limits(0.0, 0.0)
        printed = self._printed.text
        self._printed.text = ""
        self._replies.write(json.dumps(reply | {"printed": printed}) + "\n")
        self._replies.flush()


if __name__ == "__main__":
    with suppress(ValueError, OSError):  # not every system has this limit
        resource.setrlimit(resource.RLIMIT_AS, (_MEMORY_BYTES, _MEMORY_BYTES))
    random.seed(int(sys.argv[2]))
    sys.dont_write_bytecode = True
    sys.path.append(os.path.dirname(sys.argv[1]))
    _Worker(sys.argv[1]).run()

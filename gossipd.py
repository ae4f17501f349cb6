#!/usr/bin/env python3
"""gossipd: a pull-gossip daemon. Run `python gossipd.py --help` for the options.

This entry point prepares the process (signals, standard streams, the right interpreter and the right `gossip`
package) and then calls `gossip.cli.main.main`. It is the only module that applies gevent's monkey patches.
"""

import gc
import os
import signal
import sys
from types import FrameType

if os.name == "nt":
    sys.exit("gossipd runs on Linux, macOS and BSD; on Windows, run it in WSL")
_IS_PROGRAM = __name__ == "__main__" or os.path.basename(sys.argv[0]) == "gossipd"
if _IS_PROGRAM and signal.getsignal(signal.SIGINT) is signal.default_int_handler:
    # Until `run` installs its handler, Ctrl-C ends the process without a traceback.
    signal.signal(signal.SIGINT, signal.SIG_DFL)
# Block SIGHUP until the node can handle it; otherwise a reload would kill a node that is still starting.
signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGHUP})
gc.set_threshold(100_000)  # startup creates almost no garbage; this saves 40 ms

_HERE = os.path.dirname(os.path.realpath(__file__))
_VENV = os.path.join(_HERE, ".venv", "bin", "python")  # created by `make run` and `make install`
_INTERRUPT_RETRY_S = 0.01
_PACKAGE_SIGNATURE = b'"""gossipd:'  # how gossip/__init__.py begins


def _reexec_in_venv() -> None:
    """Replace this process with the same command under .venv's Python.

    Returns only if there is no .venv, or if its Python is already running.
    """
    if sys.executable != _VENV and os.access(_VENV, os.X_OK):
        os.execv(_VENV, [_VENV, *sys.argv])


def _import_own_package() -> bool:
    """Import the `gossip` package next to this file; return False if its `__init__.py` is not gossipd's.

    PyPI has an unrelated package called `gossip`. Installing or removing that package overwrites or deletes
    `__init__.py`; gossipd's submodules then still work, but the library's exports do not. The package is
    loaded by path because the other one may come first on `sys.path`, and PYTHONSAFEPATH omits this
    directory.
    """
    from importlib.util import module_from_spec, spec_from_file_location  # after SIGINT is set up

    folder = os.path.join(_HERE, "gossip")
    if getattr(sys.modules.get("gossip"), "__path__", None) == [folder]:
        return True
    first = os.path.join(folder, "__init__.py")
    try:
        with open(first, "rb") as file:
            is_ours = file.read(len(_PACKAGE_SIGNATURE)) == _PACKAGE_SIGNATURE
    except FileNotFoundError:  # uninstalling the other package removed the file
        is_ours = False
    spec = spec_from_file_location("gossip", first, submodule_search_locations=[folder])
    assert spec is not None and spec.loader is not None
    package = sys.modules["gossip"] = module_from_spec(spec)
    if is_ours:
        spec.loader.exec_module(package)
    else:
        from importlib.metadata import version

        package.__dict__["__version__"] = version("gossipd")
    return is_ours


if sys.hexversion < 0x030B0000:
    _reexec_in_venv()
    sys.exit(f"gossipd needs Python 3.11 or later; this is {sys.version.split()[0]}")
_IS_PACKAGE_INTACT = _import_own_package()

from gossip.cli.main import main  # noqa: E402
from gossip.util.program import missing_module_hint  # noqa: E402
from gossip.util.terminal import flush_output, print_error  # noqa: E402


def patch() -> None:
    """Apply gevent's monkey patches, so that blocking calls (also prompt_toolkit's) yield to the hub."""
    is_load = sys.argv[1:2] == ["load"]  # locust needs `ssl` patched; other code imports gevent's own
    if not is_load:
        from gossip.agent import install_lazy_imports

        install_lazy_imports()
    from gevent import config, events, monkey

    # Otherwise gevent searches all installed packages for plugins 25 times: 170 ms and 2 MiB.
    events.notify_and_call_entry_points = events.notify
    config.format_context = str  # the default imports pprint (1 MiB); we log errors ourselves
    if not monkey.is_module_patched("threading"):
        # No lock is held yet, so skip gevent's search of every object for one (16 ms).
        monkey.patch_thread(existing_locks=False)
    monkey.patch_all(thread=False, ssl=is_load)


def _open_standard_streams() -> None:
    """Open the null device for each closed standard stream, so that no socket gets descriptor 0, 1 or 2."""
    while (fd := os.open(os.devnull, os.O_RDWR)) < 3:  # open() returns the lowest free number
        os.set_inheritable(fd, True)
    os.close(fd)
    for fd, name, mode in ((0, "stdin", "r"), (1, "stdout", "w"), (2, "stderr", "w")):
        if getattr(sys, name) is None:
            setattr(sys, name, os.fdopen(fd, mode, closefd=False))


def _interrupt(_: int, frame: FrameType | None) -> None:
    """Handle SIGINT by raising KeyboardInterrupt, but defer it (by SIGALRM) during an import or `patch`.

    msgspec can crash if an import is interrupted, and Python can hang at exit if the patch is.
    """
    while frame is not None:
        if frame.f_code is patch.__code__ or frame.f_globals.get("__name__") == "importlib._bootstrap":
            signal.setitimer(signal.ITIMER_REAL, _INTERRUPT_RETRY_S)
            return
        frame = frame.f_back
    raise KeyboardInterrupt


def run() -> int:
    """Run the program `gossipd`, and return its exit status."""
    _open_standard_streams()
    if not _IS_PACKAGE_INTACT:
        taken = f"another package called gossip is in {_HERE}, so `from gossip import Cluster` fails"
        print_error(f"{taken}; install the two packages in separate environments")
    if signal.getsignal(signal.SIGINT) is signal.SIG_DFL:
        signal.signal(signal.SIGINT, _interrupt)
        signal.signal(signal.SIGALRM, _interrupt)
    try:
        status = main(sys.argv[1:], patch)
    except ModuleNotFoundError as missing:
        if missing.name is None or missing.name.partition(".")[0] == "gossip":
            raise
        _reexec_in_venv()
        print_error(f"{missing}; {missing_module_hint(missing.name)}")
        status = 1
    flush_output()  # the terminal may have been closed meanwhile
    return status


if __name__ == "__main__":
    sys.exit(run())

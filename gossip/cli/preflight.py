"""Check the environment before gossipd starts, and explain in one line what is wrong with it.

`gossipd.py` loads this file by its path, before it imports the package. The file must therefore load on old
versions of Python 3, and import `gossip` only inside functions.
"""

import os
import signal
import sys
from contextlib import contextmanager
from importlib.util import find_spec, module_from_spec, spec_from_file_location

TYPE_CHECKING = False  # type checkers recognise this name, and importing `typing` is slow
if TYPE_CHECKING:
    from collections.abc import Iterator

_PACKAGE_DIR = os.path.dirname(os.path.dirname(os.path.realpath(__file__)))
_ROOT = os.path.dirname(_PACKAGE_DIR)
_INIT_FILE = os.path.join(_PACKAGE_DIR, "__init__.py")
_INIT_SIGNATURE = b'"""gossipd:'  # how gossip/__init__.py begins
_VENV_PYTHON = os.path.join(_ROOT, ".venv", "bin", "python")  # created by `make run` and `make install`


def check_environment() -> None:
    """Exit on Windows or an old Python. Otherwise make sure that `import gossip` finds gossipd's package."""
    if os.name == "nt":
        sys.exit("gossipd runs on Linux, macOS and BSD; on Windows, run it in WSL")
    if sys.hexversion < 0x030E0000:
        _switch_to_venv()
        remedy = ", from .venv, which `make install` replaces" if sys.executable == _VENV_PYTHON else ""
        sys.exit(f"gossipd needs Python 3.14 or later; this is {sys.version.split()[0]}{remedy}")
    if not _is_init_file_intact():
        _import_package_by_path(run_init_file=False)
        from gossip.common.util.terminal import print_error

        print_error(
            f"another package called gossip is in {_ROOT}, so `from gossip import Cluster` fails; "
            "install the two packages in separate environments"
        )
    elif not _is_package_found_first():
        _import_package_by_path(run_init_file=True)


@contextmanager
def explain_missing_package() -> "Iterator[None]":
    """If the block lacks a third-party package, restart in .venv, or exit and say how to install it."""
    try:
        yield
    except ModuleNotFoundError as missing:
        if missing.name is None or missing.name.partition(".")[0] == "gossip":
            raise
        _switch_to_venv()
        from gossip.common.util.program import missing_module_hint
        from gossip.common.util.terminal import print_error

        print_error(f"{missing}; {missing_module_hint(missing.name)}")
        sys.exit(1)


@contextmanager
def exit_quietly_on_interrupt() -> "Iterator[None]":
    """Within the block, let Ctrl-C end the process without a traceback. An ignored SIGINT stays ignored."""
    handler = signal.getsignal(signal.SIGINT)
    if handler is signal.default_int_handler:
        signal.signal(signal.SIGINT, signal.SIG_DFL)
    try:
        yield
    finally:
        signal.signal(signal.SIGINT, handler)


def open_standard_streams() -> None:
    """Open the null device for each closed standard stream, so that no socket gets descriptor 0, 1 or 2."""
    fd = os.open(os.devnull, os.O_RDWR)
    while fd < 3:  # open() returns the lowest free number
        os.set_inheritable(fd, True)
        fd = os.open(os.devnull, os.O_RDWR)
    os.close(fd)
    for fd, name, mode in ((0, "stdin", "r"), (1, "stdout", "w"), (2, "stderr", "w")):
        if getattr(sys, name) is None:
            setattr(sys, name, os.fdopen(fd, mode, closefd=False))


def _switch_to_venv() -> None:
    """Replace this process with the same command under .venv's Python.

    Returns only if there is no .venv, or if its Python is already running.
    """
    if sys.executable != _VENV_PYTHON and os.access(_VENV_PYTHON, os.X_OK):
        # Not imported here, because this Python may be too old for the package.
        python_settings = sys.modules.get("gossip.common.util.python_settings")
        if python_settings is not None:
            python_settings.keep_settings_across_exec()
        os.execv(_VENV_PYTHON, [_VENV_PYTHON, *sys.argv])


def _is_init_file_intact() -> bool:
    """Return whether gossip/__init__.py is gossipd's own.

    PyPI has an unrelated package called `gossip`. Installing it into the same environment overwrites the
    file, and uninstalling it deletes the file.
    """
    try:
        with open(_INIT_FILE, "rb") as file:
            return file.read(len(_INIT_SIGNATURE)) == _INIT_SIGNATURE
    except FileNotFoundError:
        return False


def _is_package_found_first() -> bool:
    """Return whether `sys.path` leads to this package. PYTHONSAFEPATH or the other package may prevent it."""
    found = find_spec("gossip")
    return found is not None and os.path.realpath(found.origin or "") == os.path.realpath(_INIT_FILE)


def _import_package_by_path(*, run_init_file: bool) -> None:
    """Import this package as `gossip`, by importlib's recipe for importing a source file directly.

    Without its `__init__.py` the package lacks the library's exports, but the program still works.
    """
    spec = spec_from_file_location("gossip", _INIT_FILE, submodule_search_locations=[_PACKAGE_DIR])
    assert spec is not None and spec.loader is not None
    package = sys.modules["gossip"] = module_from_spec(spec)
    if run_init_file:
        spec.loader.exec_module(package)

"""How this program was started, which version it is, and where the files are that come with it.

What names a command, an option or a file for the user asks here, because such a name has to work where the
user is: in a clone, a package or an image, or in a Python program.
"""

from __future__ import annotations

import os
import re
import shlex
import sys
from contextlib import suppress
from functools import cache
from importlib.util import find_spec
from pathlib import Path
from typing import Final

from gossip import __version__

_PACKAGE: Final = Path(__file__).resolve().parents[1]
_INSTALLED: Final = _PACKAGE / "shipped"  # where pyproject.toml puts these files in a wheel
_IS_INSTALLED: Final = _INSTALLED.is_dir()
ROOT: Final = _PACKAGE.parent
_VENV: Final = ROOT / ".venv" / "bin" / "python"  # in a clone, once `make` has run
SHIPPED_DIR: Final = _INSTALLED if _IS_INSTALLED else ROOT / "config"
MANUAL_DIR: Final = _PACKAGE / "manual" if _IS_INSTALLED else ROOT / "docs"
EXTRAS: Final = {"dns": "dnspython", "templates": "jinja2", "plot": "matplotlib", "dask": "distributed"}
_PACKAGE_BY_MODULE = {"nacl": "pynacl", "dns": "dnspython"}  # not named like their modules
_SCRIPT = "gossipd.py"
# As our own texts name things: the program, a page of the manual, a file in SHIPPED.
_CLONE_REFERENCE = re.compile(r"(?:python )?gossipd\.py\b|\bdocs/([A-Z]+\.md)|\bconfig/([\w/.-]*\w)")
# The settings with an option of their own, which is also their name in Python.
_SETTINGS_WITH_OPTION = ("node.listen", "node.join", "node.name", "node.state", "tls.secret")
FROM_PYTHON_OPTION: Final = "--from-python"  # the option by which a Python program gives its node settings


@cache
def program_command() -> str:
    """Return what a user types to start this program."""
    started, name = sys.argv[0], os.path.basename(sys.argv[0])
    if sys.orig_argv[1:3] == ["-m", "gossipd"]:
        return f"{_python_command()} -m gossipd"
    if name == _SCRIPT:
        return f"{_python_command()} {shlex.quote(started)}"
    if name == "gossipd":
        return name if _which(name) == started else shlex.quote(started)
    return default_program_command()  # a test, or a module of ours


def default_program_command() -> str:
    return "gossipd" if _IS_INSTALLED else f"python {_SCRIPT}"


def _python_command() -> str:
    """Return a Python that can run this program: any one where there is a .venv, or the one that does now."""
    usual = (name for name in ("python", "python3") if _VENV.exists() and _which(name))
    return next(usual, shlex.quote(sys.orig_argv[0]))


def _which(name: str) -> str | None:
    from shutil import which  # see `import_late`

    return which(name)


def option_for_setting(key: str) -> str:
    """Return how a user here gives a setting."""
    if any(word.startswith(FROM_PYTHON_OPTION) for word in sys.argv):
        return format_python_argument(key)
    return f"--{key.partition('.')[2]}" if key in _SETTINGS_WITH_OPTION else f"--set {key}"


def format_python_argument(key: str, value: str = "") -> str:
    """Return a setting as a program gives it to `Cluster`."""
    section, _, name = key.partition(".")
    if key in _SETTINGS_WITH_OPTION:
        return f"{name}={value}"
    value = f'{{"{name}": {value or "..."}}}' if name else value
    return f"tags={value}" if section == "tags" else f'settings={{"{section}": {value}}}'


def list_shipped_directory(directory: str) -> dict[str, Path]:
    return {path.stem: path for path in sorted((SHIPPED_DIR / directory).iterdir())}


def list_bundled_files() -> dict[str, Path]:
    """Return all that comes with gossipd to be read or copied, by name: `templates/nginx.j2`, `TLS.md`."""
    found = {
        str(path.relative_to(SHIPPED_DIR)): path for path in sorted(SHIPPED_DIR.rglob("*")) if path.is_file()
    }
    return found | {path.name: path for path in sorted(MANUAL_DIR.glob("*.md"))}


def read_bundled_file(name: str) -> str:
    """Return the text of one of `files`, also by the end of its name; raise ValueError if there is none.

    The unit for systemd names this program and its manual where they are.
    """
    found = {path for full, path in list_bundled_files().items() if name in (full, path.name, path.stem)}
    if len(found) != 1:
        several = "several files are" if found else "no file is"
        raise ValueError(f"{several} called {name}; `{program_command()} files` lists them")
    is_unit = name.startswith("gossipd.service")
    return (
        render_systemd_unit(python_executable(), ROOT, MANUAL_DIR)
        if is_unit
        else found.pop().read_text("utf-8")
    )


def python_executable() -> Path:
    """Return the Python that has what this program needs."""
    return _VENV if _VENV.exists() else Path(sys.executable)


def render_systemd_unit(python: Path, program_dir: Path, manual_dir: Path) -> str:
    text = (SHIPPED_DIR / "gossipd.service").read_text("utf-8")
    text = text.replace("/opt/gossipd/.venv/bin/python /opt/gossipd/", f"{python} {program_dir}/")
    return text.replace("/opt/gossipd/docs", str(manual_dir))


def manual_page_reference(name: str) -> str:
    return f"`{program_command()} files {name}`" if _IS_INSTALLED else f"docs/{name}"


def adapt_commands(text: str) -> str:
    """Return a message with our commands as one types them here; it has them as `gossipd COMMAND`."""
    return text.replace("`gossipd ", f"`{program_command()} ")


def adapt_references(text: str) -> str:
    """Return a text of ours, which names things as they are in a clone, with the names that work here."""

    def here(named: re.Match[str]) -> str:
        if named[1]:
            return manual_page_reference(named[1])
        if named[2]:
            return str(SHIPPED_DIR / named[2]) if _IS_INSTALLED else named[0]
        return program_command()

    return _CLONE_REFERENCE.sub(here, text)


def install_extra_command(extra: str) -> str:
    """Return the command that installs the packages which only a part of gossipd needs."""
    return _install_command(_requirements_argument(f"requirements/{extra}.txt") or EXTRAS[extra])


def missing_module_hint(module: str) -> str:
    """Return what to do if a module of another package is missing."""
    package = _PACKAGE_BY_MODULE.get(module, module)
    for extra, packages in EXTRAS.items():
        if package in packages.split():
            return install_extra_command(extra)
    listed = _requirements_argument("requirements.txt")
    return f"run `make install`, or `{_install_command(listed)}`" if listed else _install_command(package)


def _requirements_argument(name: str) -> str:
    """Return what installs the packages that a file of a clone lists, or nothing if there is no such file."""
    path = ROOT / name
    if _IS_INSTALLED or not path.is_file():
        return ""
    is_here = os.path.exists(name) and os.path.samefile(name, path)
    return f"-r {name if is_here else shlex.quote(str(path))}"


def _install_command(what: str) -> str:
    environment = Path(sys.prefix)
    if (environment / "pipx_metadata.json").is_file():
        return f"pipx inject gossipd {what}"
    if find_spec("pip") is None:  # uv makes environments without it
        return f"uv pip install --python {shlex.quote(sys.prefix)} {what}"
    if os.environ.get("VIRTUAL_ENV") == sys.prefix:
        return f"pip install {what}"
    return f"{shlex.quote(sys.executable)} -m pip install {what}"


# The version: the number in `gossip/__init__.py` and, for a later commit, a suffix.
#
# The commit that changes the line with the number is that version; to make it again later, change the date in
# that line. What comes after it gets its time, so that pip and apt take it for newer than the number alone,
# and for older than the next number.

# Prints the last commit if it is the one, also as a merge; nothing in a clone without history.
_GIT_VERSION_CHANGED: Final = (
    *("log", "--first-parent", "-m", "--format=%h", "-G^__version__", "HEAD~..HEAD", "--"),
    f"{_PACKAGE.name}/__init__.py",
)
_GIT_COMMIT_TIME: Final = ("log", "-1", "--format=%cd", "--date=format-local:+%Y%m%d%H%M%S")


def full_version() -> str:
    """Return the version with its suffix; just the number where neither git nor pip knows more."""
    from importlib.metadata import PackageNotFoundError, distribution

    if (ROOT / ".git").exists():
        return __version__ if _git(*_GIT_VERSION_CHANGED) else __version__ + _git(*_GIT_COMMIT_TIME)
    with suppress(PackageNotFoundError):
        installed = distribution("gossipd")
        if Path(str(installed.locate_file(_PACKAGE.name))).resolve() == _PACKAGE:
            return installed.version
    return __version__


def _git(*arguments: str) -> str:
    """Return what git says about this folder, also if another user owns it; if there is no git, nothing."""
    import subprocess

    command = ("git", "-C", str(ROOT), "-c", "safe.directory=*", *arguments)
    with suppress(OSError, subprocess.CalledProcessError):
        done = subprocess.run(command, env=os.environ | {"TZ": "UTC"}, check=True, capture_output=True)
        return done.stdout.decode().strip()
    return ""

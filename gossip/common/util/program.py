"""How this program was started, and where its bundled files are.

Messages that name a command, an option or a file get the name from here, because it differs between a clone,
an installed package, a container image and a Python program that embeds a node.

`gossip/cli/preflight.py` reports a missing package with this module, so it imports no third-party package.
"""

import os
import re
import shlex
import shutil
import sys
from functools import cache
from importlib.util import find_spec
from pathlib import Path
from typing import Final

_PACKAGE: Final = Path(__file__).resolve().parents[2]
_INSTALLED: Final = _PACKAGE / "shipped"  # where manifest.py puts these files in a wheel
_IS_INSTALLED: Final = _INSTALLED.is_dir()
ROOT: Final = _PACKAGE.parent
_VENV: Final = ROOT / ".venv" / "bin" / "python"  # in a clone, once `make` has run
SHIPPED_DIR: Final = _INSTALLED if _IS_INSTALLED else ROOT / "config"
MANUAL_DIR: Final = _PACKAGE / "manual" if _IS_INSTALLED else ROOT / "docs"
EXTRAS: Final = {"dns": "dnspython", "templates": "jinja2", "plot": "matplotlib", "dask": "distributed"}
_PACKAGE_BY_MODULE = {"nacl": "pynacl", "dns": "dnspython"}  # where the two names differ
_SCRIPT = "gossipd.py"
# How messages refer to the program, a manual page, and a file in SHIPPED_DIR.
_CLONE_REFERENCE = re.compile(r"(?:python )?gossipd\.py\b|\bdocs/([\w/-]+\.md)|\bconfig/([\w/.-]*\w)")
# Settings that have a dedicated option, whose name is also a keyword argument of `Cluster`.
_SETTINGS_WITH_OPTION = ("node.listen", "node.join", "node.name", "node.state", "tls.secret")
FROM_PYTHON_OPTION: Final = "--from-python"  # passes settings from a Python program to its node
_MANUAL_TEXT_SUFFIXES: Final = (".md", ".py", ".json")
# What a link has around the name of a bundled file: the directories of a clone, and an anchor.
_LINK_AFFIXES: Final = re.compile(r"^(?:\.\.?/)*(?:docs/|config/)?|#.*")


@cache
def program_command() -> str:
    """Return the shell command that starts this program, based on how this process was started."""
    started = sys.argv[0]
    name = os.path.basename(sys.argv[0])
    if sys.orig_argv[1:3] == ["-m", "gossipd"]:
        return f"{_python_command()} -m gossipd"
    if name == _SCRIPT:
        return f"{_python_command()} {shlex.quote(started)}"
    if name == "gossipd":
        return name if shutil.which(name) == started else shlex.quote(started)
    return "gossipd" if _IS_INSTALLED else f"python {_SCRIPT}"  # started by a test, or as one of our modules


@cache
def operator_command() -> str:
    """Return the command with which an operator, who may not have started this process, runs the program."""
    return "gossipd" if shutil.which("gossipd") else program_command()


def _python_command() -> str:
    """Return a command for a Python that can run this program.

    With a .venv any Python on the PATH will do, because gossipd.py switches to the .venv's. Otherwise this is
    the running interpreter.
    """
    usual = (name for name in ("python", "python3") if _VENV.exists() and shutil.which(name))
    return next(usual, shlex.quote(sys.orig_argv[0]))


def option_for_setting(key: str) -> str:
    """Return how the user would set `key`: an option, `--set key`, or an argument of `Cluster`."""
    if any(word.startswith(FROM_PYTHON_OPTION) for word in sys.argv):
        return format_python_argument(key)
    return f"--{key.partition('.')[2]}" if key in _SETTINGS_WITH_OPTION else f"--set {key}"


def format_python_argument(key: str, value: str = "") -> str:
    """Return the keyword argument of `Cluster` that sets `key` to `value`, as source text for a message."""
    section, _, name = key.partition(".")
    if key in _SETTINGS_WITH_OPTION:
        return f"{name}={value}"
    value = f'{{"{name}": {value or "..."}}}' if name else value
    return f"tags={value}" if section == "tags" else f'settings={{"{section}": {value}}}'


def list_shipped_directory(directory: str) -> dict[str, Path]:
    """Return the files in a subdirectory of SHIPPED_DIR, keyed by name without suffix."""
    return {path.stem: path for path in sorted((SHIPPED_DIR / directory).iterdir())}


def list_bundled_files() -> dict[str, Path]:
    """Return the bundled files and the manual's text files, keyed by names such as `templates/nginx.j2`."""
    shipped = (path for path in sorted(SHIPPED_DIR.rglob("*")) if path.is_file())
    manual = (path for path in sorted(MANUAL_DIR.rglob("*")) if path.suffix in _MANUAL_TEXT_SUFFIXES)
    found = {str(path.relative_to(SHIPPED_DIR)): path for path in shipped}
    return found | {str(path.relative_to(MANUAL_DIR)): path for path in manual if path.is_file()}


def read_bundled_file(name: str) -> str:
    """Return the text of a bundled file. The systemd unit is returned with this installation's paths.

    `name` is the end of the file's path, with or without the suffix, or a link to the file. Of several
    matches, the least deeply nested wins. Raises ValueError unless that leaves one file.
    """
    wanted = _LINK_AFFIXES.sub("", name)
    files = list_bundled_files()
    matches = [
        full
        for full, path in files.items()
        if any(f"/{form}".endswith(f"/{wanted}") for form in (full, full.removesuffix(path.suffix)))
    ]
    depth = min((full.count("/") for full in matches), default=0)
    found = [full for full in matches if full.count("/") == depth]
    if len(found) != 1:
        several = "several files are" if found else "no file is"
        raise ValueError(f"{several} called {name}; `{program_command()} files` lists them")
    if found[0] == "gossipd.service":
        return render_systemd_unit(python_executable(), ROOT, MANUAL_DIR)
    return files[found[0]].read_text("utf-8")


def python_executable() -> Path:
    """Return the interpreter that has gossipd's dependencies: the clone's .venv, or else the running one.

    A .venv that remains from an older Python does not count.
    """
    import subprocess

    probe = (_VENV, "-I", _PACKAGE / "__init__.py")  # which refuses an older Python
    if _VENV.exists() and subprocess.run(probe, capture_output=True).returncode == 0:
        return _VENV
    return Path(sys.executable)


def render_systemd_unit(python: Path, program_dir: Path, manual_dir: Path) -> str:
    """Return the shipped systemd unit with these paths in place of those under /opt/gossipd."""
    text = (SHIPPED_DIR / "gossipd.service").read_text("utf-8")
    text = text.replace("/opt/gossipd/.venv/bin/python /opt/gossipd/", f"{python} {program_dir}/")
    return text.replace("/opt/gossipd/docs", str(manual_dir))


def manual_page_reference(name: str) -> str:
    """Return how a message refers to a manual page: its path in a clone, else the command that prints it."""
    return f"`{program_command()} files {name}`" if _IS_INSTALLED else f"docs/{name}"


def describe_default_config() -> str:
    """Return how `--help` names the default of `--config`. A package's file has only the default settings."""
    return "none" if _IS_INSTALLED else "config/gossipd.toml in a clone"


def adapt_commands(text: str) -> str:
    """Rewrite each backquoted `gossipd COMMAND` in a message to use `program_command()`."""
    return text.replace("`gossipd ", f"`{program_command()} ")


def adapt_references(text: str) -> str:
    """Rewrite references to gossipd.py, docs/ and config/ in a message to suit this installation."""

    def adapt(reference: re.Match[str]) -> str:
        if reference[1]:
            return manual_page_reference(reference[1])
        if reference[2]:
            return str(SHIPPED_DIR / reference[2]) if _IS_INSTALLED else reference[0]
        return program_command()

    return _CLONE_REFERENCE.sub(adapt, text)


def install_extra_command(extra: str) -> str:
    """Return the shell command that installs the packages of an optional feature, a key of EXTRAS."""
    return _install_command(_requirements_argument(f"requirements/{extra}.txt") or EXTRAS[extra])


def missing_module_hint(module: str) -> str:
    """Return advice on how to install the third-party `module` that could not be imported."""
    package = _PACKAGE_BY_MODULE.get(module, module)
    for extra, packages in EXTRAS.items():
        if package in packages.split():
            return install_extra_command(extra)
    listed = _requirements_argument("requirements/node.txt")
    return f"run `make install`, or `{_install_command(listed)}`" if listed else _install_command(package)


def _requirements_argument(name: str) -> str:
    """Return pip's `-r FILE` for a requirements file of the clone, or "" if there is no such file."""
    path = ROOT / name
    if _IS_INSTALLED or not path.is_file():
        return ""
    is_here = os.path.exists(name) and os.path.samefile(name, path)
    return f"-r {name if is_here else shlex.quote(str(path))}"


def _install_command(requirement: str) -> str:
    """Return the pipx, uv or pip command that installs `requirement` into the running environment."""
    environment = Path(sys.prefix)
    if (environment / "pipx_metadata.json").is_file():
        return f"pipx inject gossipd {requirement}"
    if find_spec("pip") is None:  # uv creates environments without pip
        return f"uv pip install --python {shlex.quote(sys.prefix)} {requirement}"
    if os.environ.get("VIRTUAL_ENV") == sys.prefix:
        return f"pip install {requirement}"
    return f"{shlex.quote(sys.executable)} -m pip install {requirement}"

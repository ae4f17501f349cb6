"""Collect the files of gossipd and its dependencies, to copy them locally or pack them for another host.

A copy is one directory for `sys.path`, with its fingerprint in `VERSION_FILE`. Dependencies come from this
environment if the target has the same Python ABI. Otherwise pip downloads wheels of the same versions.
"""

import re
import subprocess
import sys
import tarfile
import zipfile
from collections import defaultdict
from collections.abc import Iterable
from functools import cache
from hashlib import sha256
from importlib.machinery import EXTENSION_SUFFIXES
from importlib.metadata import Distribution, PackageNotFoundError, distribution, distributions
from importlib.util import find_spec
from pathlib import Path, PurePath
from threading import Lock
from typing import Final

from gossip.common.util.manifest import list_installed_files
from gossip.common.util.program import EXTRAS, ROOT, SHIPPED_DIR
from gossip.core.text import printable
from gossip.ops.deploy import DeployError

VERSION_FILE: Final = "gossipd.version"  # marks a directory as a copy, and holds its fingerprint
_SOURCE_DIR: Final = ROOT / "gossip"
_EXTRAS: Final = ("dns", "templates")  # included if installed here
_REQUIREMENT_NAME: Final = re.compile(r"[\w.-]+")
# Matches a requirement that only an extra needs, or only a Python before 3.14.
_UNNEEDED: Final = re.compile(r"""extra ==|python_(full_)?version *< *['"]3\.(\d|1[0-4])['"]$""")
_TESTS_HEADING: Final = "# The tests."  # in requirements.txt
_SKIPPED_DIRS: Final = {"__pycache__", "tests"}
# These are specific to this host. RECORD stays, so that a copy can tell its own files from added ones.
_SKIPPED_FILES: Final = {"INSTALLER", "REQUESTED", "direct_url.json"}
_SUFFIX: Final = re.compile(r"\.cpython-3(\d+)-(\w+)-linux-gnu\.so")
_GLIBC: Final = re.compile(r"glibc 2\.(\d+)")
_GLIBC_MINOR_MIN: Final = 17  # glibc 2.17, as in manylinux2014
_archive_locks: Final = defaultdict[str, Lock](Lock)  # one lock per ABI suffix


def dependency_files() -> dict[str, Path]:
    """Return the files of the installed dependencies, keyed by relative path in a copy."""
    files: dict[str, Path] = {}
    for package in _dependencies().values():
        # A distribution's own packages list no files. The system's Python finds them where they are.
        names = [name for name in map(str, package.files or ()) if _should_copy(name)]
        files |= {name: Path(str(package.locate_file(name))) for name in names}
    return {name: path for name, path in files.items() if path.is_file()}


def _should_copy(name: str) -> bool:
    """Return whether a package's file belongs in a copy: no tests, bytecode, scripts or pip's notes."""
    path = PurePath(name)
    return not {"..", *_SKIPPED_DIRS} & {*path.parts} and path.name not in _SKIPPED_FILES


def pinned_requirements() -> list[str]:
    """Return `name==version` for each installed dependency, sorted."""
    return sorted({f"{package.name}=={package.version}" for package in _dependencies().values()})


@cache
def program_fingerprint(suffix: str = EXTENSION_SUFFIXES[0]) -> str:
    """Return a hash of gossipd's files, its dependency versions and the extension suffix (the Python ABI)."""
    digest = sha256("\n".join([suffix, *pinned_requirements(), ""]).encode())
    for name, path in sorted(list_installed_files().items()):
        digest.update(f"{name}\0{sha256(path.read_bytes()).hexdigest()}\n".encode())
    return digest.hexdigest()


@cache
def _dependencies() -> dict[str, Distribution]:
    """Return the installed direct and transitive dependencies by name, including those of `_EXTRAS`."""
    if (ROOT / VERSION_FILE).is_file():
        return {each.name: each for each in distributions(path=[str(ROOT)])}
    found: dict[str, Distribution] = {}
    waiting = [*_requirement_names(_read_node_requirements()), *(EXTRAS[extra] for extra in _EXTRAS)]
    while waiting:
        name = waiting.pop().lower().replace("_", "-")
        if name not in found:
            try:
                found[name] = distribution(name)
            except PackageNotFoundError:  # for another platform, or an extra that is not installed
                continue
            waiting += _requirement_names(found[name].requires or ())
    return found


def _read_node_requirements() -> list[str]:
    """Return the lines that name what a node needs, from the source or else from the installed package.

    A copy that was made by hand may have only requirements.txt, whose tests' section no host must get.
    """
    if SHIPPED_DIR.parent != _SOURCE_DIR:
        for listed in (ROOT / "requirements" / "node.txt", ROOT / "requirements.txt"):
            if listed.is_file():
                return listed.read_text("utf-8").partition(_TESTS_HEADING)[0].splitlines()
    return distribution("gossipd").requires or []


def _requirement_names(requirements: Iterable[str]) -> list[str]:
    """Return the names of required packages, without those that only an extra or an old Python needs."""
    found = (_REQUIREMENT_NAME.match(each) for each in requirements if not _UNNEEDED.search(each))
    return [each[0] for each in found if each]


# Archives for other hosts.


def build_archive(suffix: str, libc: str, directory: Path) -> Path:
    """Return a tar archive of gossipd for a host with this extension suffix and C library.

    Each archive is built once, under `directory`. Thread-safe. Raises DeployError.
    """
    with _archive_locks[suffix]:
        result = _build_archive_once(suffix, libc, directory / suffix.strip("."))
    if isinstance(result, str):
        raise DeployError(result)
    return result


@cache
def _build_archive_once(suffix: str, libc: str, directory: Path) -> Path | str:
    """Build the archive in a new directory. Return its path or an error message, so that both are cached."""
    directory.mkdir()
    try:
        if suffix == EXTENSION_SUFFIXES[0]:
            packages = dependency_files()
        else:
            packages = _download_dependencies(suffix, libc, directory)
    except DeployError as error:
        return str(error)
    version_file = directory / VERSION_FILE
    archive_path = directory / "program.tar.gz"
    version_file.write_text(program_fingerprint(suffix), "utf-8")
    with tarfile.open(archive_path, "w:gz", compresslevel=3) as archive:
        for name, path in {**packages, **list_installed_files(), VERSION_FILE: version_file}.items():
            archive.add(path.resolve(), name, recursive=False)
    return archive_path


def _download_dependencies(suffix: str, libc: str, directory: Path) -> dict[str, Path]:
    """Download and unpack wheels for another platform; return the files by relative path.

    Raises DeployError.
    """
    failure = f"cannot download packages for the host's Python ({suffix.strip('.').removesuffix('.so')})"
    python = sys.executable
    if find_spec("pip") is None:  # as after `uv tool install`; a new virtual environment has pip
        if subprocess.run([python, "-m", "venv", directory / "venv"], capture_output=True).returncode:
            raise DeployError(
                f"{failure}: the local Python has no pip, and `-m venv` failed; "
                "on Debian, run `apt-get install python3-venv`"
            )
        python = str(directory / "venv" / "bin" / "python")
    command = [python, "-m", "pip", "download", "--quiet", "--disable-pip-version-check", "--no-deps"]
    command += [
        f"--dest={directory}",
        "--retries=1",
        "--only-binary=:all:",
        *_pip_platform_options(suffix, libc),
        *pinned_requirements(),
    ]
    result = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True)
    if result.returncode:
        reason = next(
            (line for line in result.stderr.splitlines() if line.startswith("ERROR: ")), "pip failed"
        )
        raise DeployError(f"{failure}: {printable(reason.removeprefix('ERROR: '), 150)}")
    lib = directory / "lib"
    for wheel in directory.glob("*.whl"):
        with zipfile.ZipFile(wheel) as packed:
            packed.extractall(lib, [name for name in packed.namelist() if _should_copy(name)])
    return {str(path.relative_to(lib)): path for path in lib.rglob("*") if path.is_file()}


def _pip_platform_options(suffix: str, libc: str) -> list[str]:
    """Return the `pip download` options for a host's Python version, CPU and glibc.

    Raises DeployError unless `suffix` is that of CPython 3.14 or later on GNU/Linux.
    """
    found = _SUFFIX.fullmatch(suffix)
    if found is None:
        raise DeployError(f"no packages are available for the host's Python ({printable(suffix, 60)})")
    minor, processor = found.groups()
    if int(minor) < 14:
        raise DeployError(f"Python 3.14 or later is required, not 3.{minor}; install it in /usr/local/bin")
    glibc = _GLIBC.fullmatch(libc)
    newest = int(glibc[1]) if glibc else _GLIBC_MINOR_MIN
    systems = [*(f"manylinux_2_{each}" for each in range(newest, _GLIBC_MINOR_MIN - 1, -1)), "manylinux2014"]
    abis = [f"--abi={each}" for each in (f"cp3{minor}", "abi3", "none")]
    tags = [f"--platform={each}_{processor}" for each in systems]
    return [f"--python-version=3.{minor}", "--implementation=cp", *abis, *tags]

"""The files of this program and of the packages that it needs, and both as an archive for another machine."""

from __future__ import annotations

import re
import subprocess
import sys
import tarfile
import zipfile
from collections import defaultdict
from collections.abc import Iterable, Iterator
from functools import cache
from hashlib import sha256
from importlib.machinery import EXTENSION_SUFFIXES
from importlib.metadata import Distribution, PackageNotFoundError, distribution, distributions
from importlib.util import find_spec
from pathlib import Path, PurePath
from threading import Lock
from typing import Final

from gossip.core.text import printable
from gossip.deploy import DeployError
from gossip.util.program import EXTRAS, MANUAL_DIR, ROOT, SHIPPED_DIR

VERSION_FILE: Final = "gossipd.version"  # in a folder that has a copy, and nothing else: which one it is
_SOURCE_DIR: Final = ROOT / "gossip"
_EXTRAS: Final = ("dns", "templates")  # what a node can use, if it is installed here
_REQUIREMENT_NAME: Final = re.compile(r"[\w.-]+")
_SKIPPED_DIRS: Final = {"__pycache__", "tests"}
_SKIPPED_FILES: Final = {"RECORD", "INSTALLER", "REQUESTED", "direct_url.json"}  # they tell of this machine
_SUFFIX: Final = re.compile(r"\.cpython-3(\d+)-(\w+)-linux-gnu\.so")
_GLIBC: Final = re.compile(r"glibc 2\.(\d+)")
_GLIBC_MINOR_MIN: Final = 17  # its second number, in the oldest wheels
_archive_locks: Final = defaultdict[str, Lock](Lock)  # one kind of machine doesn't wait for another


@cache
def source_files() -> dict[str, Path]:
    """Return this program's own files, by their names in a copy."""
    files = {"gossipd.py": ROOT / "gossipd.py", **dict(_walk_files(_SOURCE_DIR, "gossip/"))}
    if SHIPPED_DIR.parent != _SOURCE_DIR:  # a clone
        files |= {
            **dict(_walk_files(SHIPPED_DIR, "gossip/shipped/")),
            **dict(_walk_files(MANUAL_DIR, "gossip/manual/")),
        }
    return files


def dependency_files() -> dict[str, Path]:
    """Return the files of the packages that the program needs, by their names in a copy."""
    files: dict[str, Path] = {}
    for package in _dependencies().values():
        if package.files is None:  # this program is a copy
            return {
                name: path
                for name, path in _walk_files(ROOT, "")
                if name not in {VERSION_FILE, *source_files()}
            }
        names = [name for name in map(str, package.files) if _should_copy(name)]
        files |= {name: Path(str(package.locate_file(name))) for name in names}
    return {name: path for name, path in files.items() if path.is_file()}


def _should_copy(name: str) -> bool:
    path = PurePath(name)
    return not {"..", *_SKIPPED_DIRS} & {*path.parts} and path.name not in _SKIPPED_FILES


def pinned_requirements() -> list[str]:
    return sorted({f"{package.name}=={package.version}" for package in _dependencies().values()})


@cache
def program_fingerprint(suffix: str = EXTENSION_SUFFIXES[0]) -> str:
    """Return a text that is the same only for copies that do the same on machines of one kind."""
    whole = sha256("\n".join([suffix, *pinned_requirements(), ""]).encode())
    for name, path in sorted(source_files().items()):
        whole.update(f"{name}\0{sha256(path.read_bytes()).hexdigest()}\n".encode())
    return whole.hexdigest()


@cache
def _dependencies() -> dict[str, Distribution]:
    """Return the installed packages that the program needs, directly or not."""
    if (ROOT / VERSION_FILE).is_file():
        return {each.name: each for each in distributions(path=[str(ROOT)])}
    found: dict[str, Distribution] = {}
    listed = ROOT / "requirements.txt"
    if SHIPPED_DIR.parent != _SOURCE_DIR and listed.is_file():
        needed = [line for line in listed.read_text("utf-8").splitlines() if _REQUIREMENT_NAME.match(line)]
    else:
        needed = distribution("gossipd").requires or []
    waiting = [*_requirement_names(needed), *(EXTRAS[extra] for extra in _EXTRAS)]
    while waiting:
        name = waiting.pop().lower().replace("_", "-")
        if name not in found:
            try:
                found[name] = distribution(name)
            except PackageNotFoundError:  # for other systems, or an extra that isn't here
                continue
            waiting += _requirement_names(found[name].requires or ())
    return found


def _requirement_names(requirements: Iterable[str]) -> list[str]:
    """Return the names of required packages, without those that only an extra needs."""
    found = (_REQUIREMENT_NAME.match(each) for each in requirements if "extra ==" not in each)
    return [each[0] for each in found if each]


def _walk_files(folder: Path, prefix: str) -> Iterator[tuple[str, Path]]:
    for path in folder.rglob("*"):
        name = path.relative_to(folder)
        if path.is_file() and not _SKIPPED_DIRS & {*name.parts}:
            yield f"{prefix}{name}", path


# For another machine.


def build_archive(suffix: str, libc: str, directory: Path) -> Path:
    """Return the program as an archive for such a Python, made once in this folder; raise InstallError."""
    with _archive_locks[suffix]:
        made = _build_archive_once(suffix, libc, directory / suffix.strip("."))
    if isinstance(made, str):
        raise DeployError(made)
    return made


@cache
def _build_archive_once(suffix: str, libc: str, folder: Path) -> Path | str:
    """Return the archive, or why there can be none."""
    folder.mkdir()
    try:
        packages = (
            dependency_files()
            if suffix == EXTENSION_SUFFIXES[0]
            else _download_dependencies(suffix, libc, folder)
        )
    except DeployError as error:
        return str(error)
    mark, packed = folder / VERSION_FILE, folder / "program.tar.gz"
    mark.write_text(program_fingerprint(suffix), "utf-8")
    with tarfile.open(packed, "w:gz", compresslevel=3) as archive:
        for name, path in {**packages, **source_files(), VERSION_FILE: mark}.items():
            archive.add(path.resolve(), name, recursive=False)
    return packed


def _download_dependencies(suffix: str, libc: str, folder: Path) -> dict[str, Path]:
    """Fetch the packages for another kind of machine, and return their files; raise InstallError."""
    unlike = f"packages for its Python ({suffix.strip('.').removesuffix('.so')}) can't be fetched here"
    if find_spec("pip") is None:
        raise DeployError(f"{unlike}: there is no pip")
    command = [sys.executable, "-m", "pip", "download", "--quiet", "--disable-pip-version-check", "--no-deps"]
    command += [
        f"--dest={folder}",
        "--retries=1",
        "--only-binary=:all:",
        *_pip_platform_options(suffix, libc),
        *pinned_requirements(),
    ]
    done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True)
    if done.returncode:
        said = next((line for line in done.stderr.splitlines() if line.startswith("ERROR: ")), "pip failed")
        raise DeployError(f"{unlike}: {printable(said.removeprefix('ERROR: '), 150)}")
    lib = folder / "lib"
    for wheel in folder.glob("*.whl"):
        with zipfile.ZipFile(wheel) as packed:
            packed.extractall(lib, [name for name in packed.namelist() if _should_copy(name)])
    return dict(_walk_files(lib, ""))


def _pip_platform_options(suffix: str, libc: str) -> list[str]:
    """Return what tells pip of a machine with another Python, processor or C library; raise InstallError."""
    found = _SUFFIX.fullmatch(suffix)
    if found is None:
        raise DeployError(f"there are no packages for a Python like {printable(suffix, 60)}")
    minor, processor = found.groups()
    glibc = _GLIBC.fullmatch(libc)
    newest = int(glibc[1]) if glibc else _GLIBC_MINOR_MIN
    systems = [*(f"manylinux_2_{each}" for each in range(newest, _GLIBC_MINOR_MIN - 1, -1)), "manylinux2014"]
    abis = [f"--abi={each}" for each in (f"cp3{minor}", "abi3", "none")]
    tags = [f"--platform={each}_{processor}" for each in systems]
    return [f"--python-version=3.{minor}", "--implementation=cp", *abis, *tags]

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
from gossip.deploy import InstallError
from gossip.util.program import EXTRAS, PAGES, ROOT, SHIPPED

MARK: Final = "gossipd.version"  # in a folder that has a copy, and nothing else: which one it is
_PACKAGE: Final = ROOT / "gossip"
_EXTRAS: Final = ("dns", "templates")  # what a node can use, if it is installed here
_NAME: Final = re.compile(r"[\w.-]+")
_NEEDLESS: Final = {"__pycache__", "tests"}
_NOT_KEPT: Final = {"RECORD", "INSTALLER", "REQUESTED", "direct_url.json"}  # they tell of this machine
_SUFFIX: Final = re.compile(r"\.cpython-3(\d+)-(\w+)-linux-gnu\.so")
_GLIBC: Final = re.compile(r"glibc 2\.(\d+)")
_GLIBC_LEAST: Final = 17  # its second number, in the oldest wheels
_packing: Final = defaultdict[str, Lock](Lock)  # one kind of machine doesn't wait for another


@cache
def own_files() -> dict[str, Path]:
    """Return this program's own files, by their names in a copy."""
    files = {"gossipd.py": ROOT / "gossipd.py", **dict(_below(_PACKAGE, "gossip/"))}
    if SHIPPED.parent != _PACKAGE:  # a clone
        files |= {**dict(_below(SHIPPED, "gossip/shipped/")), **dict(_below(PAGES, "gossip/manual/"))}
    return files


def package_files() -> dict[str, Path]:
    """Return the files of the packages that the program needs, by their names in a copy."""
    files: dict[str, Path] = {}
    for package in _needed().values():
        if package.files is None:  # this program is a copy
            return {name: path for name, path in _below(ROOT, "") if name not in {MARK, *own_files()}}
        names = [name for name in map(str, package.files) if _is_kept(name)]
        files |= {name: Path(str(package.locate_file(name))) for name in names}
    return {name: path for name, path in files.items() if path.is_file()}


def _is_kept(name: str) -> bool:
    path = PurePath(name)
    return not {"..", *_NEEDLESS} & {*path.parts} and path.name not in _NOT_KEPT


def pins() -> list[str]:
    return sorted({f"{package.name}=={package.version}" for package in _needed().values()})


@cache
def version(suffix: str = EXTENSION_SUFFIXES[0]) -> str:
    """Return a text that is the same only for copies that do the same on machines of one kind."""
    whole = sha256("\n".join([suffix, *pins(), ""]).encode())
    for name, path in sorted(own_files().items()):
        whole.update(f"{name}\0{sha256(path.read_bytes()).hexdigest()}\n".encode())
    return whole.hexdigest()


@cache
def _needed() -> dict[str, Distribution]:
    """Return the installed packages that the program needs, directly or not."""
    if (ROOT / MARK).is_file():
        return {each.name: each for each in distributions(path=[str(ROOT)])}
    found: dict[str, Distribution] = {}
    listed = ROOT / "requirements.txt"
    if SHIPPED.parent != _PACKAGE and listed.is_file():
        needed = [line for line in listed.read_text("utf-8").splitlines() if _NAME.match(line)]
    else:
        needed = distribution("gossipd").requires or []
    waiting = [*_names(needed), *(EXTRAS[extra] for extra in _EXTRAS)]
    while waiting:
        name = waiting.pop().lower().replace("_", "-")
        if name not in found:
            try:
                found[name] = distribution(name)
            except PackageNotFoundError:  # for other systems, or an extra that isn't here
                continue
            waiting += _names(found[name].requires or ())
    return found


def _names(requirements: Iterable[str]) -> list[str]:
    """Return the names of required packages, without those that only an extra needs."""
    found = (_NAME.match(each) for each in requirements if "extra ==" not in each)
    return [each[0] for each in found if each]


def _below(folder: Path, prefix: str) -> Iterator[tuple[str, Path]]:
    for path in folder.rglob("*"):
        name = path.relative_to(folder)
        if path.is_file() and not _NEEDLESS & {*name.parts}:
            yield f"{prefix}{name}", path


# For another machine.


def archive_for(suffix: str, libc: str, folder: Path) -> Path:
    """Return the program as an archive for such a Python, made once in this folder; raise InstallError."""
    with _packing[suffix]:
        made = _packed(suffix, libc, folder / suffix.strip("."))
    if isinstance(made, str):
        raise InstallError(made)
    return made


@cache
def _packed(suffix: str, libc: str, folder: Path) -> Path | str:
    """Return the archive, or why there can be none."""
    folder.mkdir()
    try:
        packages = package_files() if suffix == EXTENSION_SUFFIXES[0] else _fetched(suffix, libc, folder)
    except InstallError as error:
        return str(error)
    mark, packed = folder / MARK, folder / "program.tar.gz"
    mark.write_text(version(suffix), "utf-8")
    with tarfile.open(packed, "w:gz", compresslevel=3) as archive:
        for name, path in {**packages, **own_files(), MARK: mark}.items():
            archive.add(path.resolve(), name, recursive=False)
    return packed


def _fetched(suffix: str, libc: str, folder: Path) -> dict[str, Path]:
    """Fetch the packages for another kind of machine, and return their files; raise InstallError."""
    unlike = f"packages for its Python ({suffix.strip('.').removesuffix('.so')}) can't be fetched here"
    if find_spec("pip") is None:
        raise InstallError(f"{unlike}: there is no pip")
    command = [sys.executable, "-m", "pip", "download", "--quiet", "--disable-pip-version-check", "--no-deps"]
    command += [f"--dest={folder}", "--retries=1", "--only-binary=:all:", *_options(suffix, libc), *pins()]
    done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True)
    if done.returncode:
        said = next((line for line in done.stderr.splitlines() if line.startswith("ERROR: ")), "pip failed")
        raise InstallError(f"{unlike}: {printable(said.removeprefix('ERROR: '), 150)}")
    lib = folder / "lib"
    for wheel in folder.glob("*.whl"):
        with zipfile.ZipFile(wheel) as packed:
            packed.extractall(lib, [name for name in packed.namelist() if _is_kept(name)])
    return dict(_below(lib, ""))


def _options(suffix: str, libc: str) -> list[str]:
    """Return what tells pip of a machine with another Python, processor or C library; raise InstallError."""
    found = _SUFFIX.fullmatch(suffix)
    if found is None:
        raise InstallError(f"there are no packages for a Python like {printable(suffix, 60)}")
    minor, processor = found.groups()
    glibc = _GLIBC.fullmatch(libc)
    newest = int(glibc[1]) if glibc else _GLIBC_LEAST
    systems = [*(f"manylinux_2_{each}" for each in range(newest, _GLIBC_LEAST - 1, -1)), "manylinux2014"]
    abis = [f"--abi={each}" for each in (f"cp3{minor}", "abi3", "none")]
    tags = [f"--platform={each}_{processor}" for each in systems]
    return [f"--python-version=3.{minor}", "--implementation=cp", *abis, *tags]

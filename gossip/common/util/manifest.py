"""The one rule for which files go into a wheel, a source archive, an image or an installed copy.

Users keep secrets in their clone, in new files and in the settings files of config/. So a package takes only
the files that `gossip/manifest.txt` lists, and the originals of the settings files. `make manifest` writes
that list. It is a file, because a download has no `.git` to ask.

The builds run this file by path, so it imports only the standard library. As a script, it copies the
project's files into the directory that its argument names.
"""

import shutil
import sys
import tomllib
from collections.abc import Mapping
from pathlib import Path
from typing import Final

_ROOT: Final = Path(__file__).resolve().parents[3]
_ORIGINALS: Final = "gossip/common/config/originals"
ORIGINALS_DIR: Final = _ROOT / _ORIGINALS
_INSTALLED_DIRS: Final = {"config": "gossip/shipped", "docs": "gossip/manual"}
# The kinds of marker files, which tell a package what its settings files lack.
_EDITED: Final = "edited"
_SECURED: Final = "secured"
_RESTRICTING_SETTINGS: Final = (("tls", "secret"), ("tls", "cert"), ("gossip", "allow"))


def list_project_files() -> dict[str, Path]:
    """Return the source of each file that may be shipped, by its path in a clone.

    This works in an installed package too. Absent files are omitted: an image has no manual, for example.
    """
    names = (_ROOT / "gossip" / "manifest.txt").read_text("utf-8").splitlines()
    is_installed = (_ROOT / _INSTALLED_DIRS["config"]).is_dir()
    files = {name: _ROOT / (_installed_name(name) if is_installed else name) for name in names}
    for name in ("gossipd.toml", "production.toml"):
        for kind, applies in ((_EDITED, _is_edited), (_SECURED, _restricts_members)):
            marker = _marker_name(name, kind)
            if applies(files[f"config/{name}"]) or (_ROOT / marker).exists():
                files[marker] = ORIGINALS_DIR / "README.txt"
        files[f"config/{name}"] = ORIGINALS_DIR / name
    return {name: path for name, path in files.items() if path.is_file()}


def list_installed_files() -> dict[str, Path]:
    """Return the files of `list_project_files`, by their path in a wheel or an installed copy."""
    return {_installed_name(name): path for name, path in list_project_files().items()}


def describe_omitted_modules() -> list[str]:
    """Return a warning for each Python file in gossip/ that a package omits, and so cannot import."""
    shipped = {*list_project_files().values()}
    omitted = sorted(path.relative_to(_ROOT) for path in _ROOT.glob("gossip/**/*.py") if path not in shipped)
    return [
        f"warning: {name} is left out; if gossipd needs this file, add it to gossip/manifest.txt"
        for name in omitted
        if not any(part.startswith(".") for part in name.parts)  # editors and macOS leave hidden copies
    ]


def copy_files(files: Mapping[str, Path], directory: Path) -> None:
    """Copy each file to its relative path under `directory`, readable for all. Raises OSError."""
    for name, source in files.items():
        target = directory / name
        target.parent.mkdir(parents=True, exist_ok=True)
        shutil.copyfile(source, target)
        target.chmod(0o755 if source.stat().st_mode & 0o100 else 0o644)


def omits_edits(file: Path) -> bool:
    """Return whether a settings file of this package lacks the edits that it had in the clone.

    It does not once the user has replaced it, as by a mount in a container.
    """
    return (_ROOT / _marker_name(file.name, _EDITED)).exists() and not _is_edited(file)


def omits_security(file: Path) -> bool:
    """Return whether `omits_edits` holds, and the file in the clone had a credential or an allow list."""
    return omits_edits(file) and (_ROOT / _marker_name(file.name, _SECURED)).exists()


def _installed_name(name: str) -> str:
    top, slash, rest = name.partition("/")
    return _INSTALLED_DIRS.get(top, top) + slash + rest


def _marker_name(name: str, kind: str) -> str:
    return f"{_ORIGINALS}/{name}.{kind}"


def _restricts_members(file: Path) -> bool:
    """Return whether a settings file was edited, and has a setting that keeps strangers out."""
    try:
        settings = tomllib.loads(file.read_text("utf-8-sig"))
        is_restricted = any(settings.get(section, {}).get(key) for section, key in _RESTRICTING_SETTINGS)
    except (OSError, ValueError, AttributeError):  # no node could have started with this file
        return False
    return is_restricted and _is_edited(file)


def _is_edited(file: Path) -> bool:
    """Return whether a settings file differs from its original in more than comments and layout."""
    original = tomllib.loads((ORIGINALS_DIR / file.name).read_text("utf-8"))
    try:
        return tomllib.loads(file.read_text("utf-8-sig")) != original
    except (OSError, ValueError):
        return file.exists()


if __name__ == "__main__":
    for warning in describe_omitted_modules():
        print(warning, file=sys.stderr)
    copy_files(list_project_files(), Path(sys.argv[1]))

"""The version: the release's number and, for a later commit, a suffix.

The commit that changes the `__version__` line is the release; to redo a release, change the date in that
line. Later commits get their commit time as a suffix, so that pip and apt sort them after the release and
before the next one.

The build (pyproject.toml) loads this file to call `full_version`, so it imports only the standard library.
"""

import os
from contextlib import suppress
from pathlib import Path
from typing import Final

__version__ = "0.19.0"  # of 10 January 2027

_PACKAGE: Final = Path(__file__).resolve().parent
_ROOT: Final = _PACKAGE.parent
# Prints HEAD if it changed the version, also as a merge; prints nothing in a clone without history.
_GIT_VERSION_CHANGED: Final = (
    *("log", "--first-parent", "-m", "--format=%h", "-G^__version__", "HEAD~..HEAD", "--"),
    f"{_PACKAGE.name}/version.py",
)
_GIT_COMMIT_TIME: Final = ("log", "-1", "--format=%cd", "--date=format-local:+%Y%m%d%H%M%S")


def full_version() -> str:
    """Return the version number, with a `+TIMESTAMP` suffix for a commit after the release.

    Asks git in a clone, and the package metadata otherwise. Falls back to the bare number.
    """
    from importlib.metadata import PackageNotFoundError, distribution

    if (_ROOT / ".git").exists():
        return __version__ if _git(*_GIT_VERSION_CHANGED) else __version__ + _git(*_GIT_COMMIT_TIME)
    with suppress(PackageNotFoundError):
        installed = distribution("gossipd")
        if Path(str(installed.locate_file(_PACKAGE.name))).resolve() == _PACKAGE:
            return installed.version
    return __version__


def _git(*arguments: str) -> str:
    """Return the output of a git command in the clone, even if another user owns it; return "" on failure."""
    import subprocess

    command = ("git", "-C", str(_ROOT), "-c", "safe.directory=*", *arguments)
    with suppress(OSError, subprocess.CalledProcessError):
        done = subprocess.run(command, env=os.environ | {"TZ": "UTC"}, check=True, capture_output=True)
        return done.stdout.decode().strip()
    return ""

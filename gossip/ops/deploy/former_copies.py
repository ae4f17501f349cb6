"""Deal with the operator's own files, which releases up to 0.11.0 copied along with the program."""

from __future__ import annotations

import re
from typing import Final

from gossip.common.util.manifest import list_installed_files
from gossip.common.util.program import ROOT
from gossip.core.settings import Settings
from gossip.ops.deploy import DeployError
from gossip.ops.deploy.bootstrap import PACKAGE_DIR_GLOB
from gossip.ops.deploy.layout import CONFIG_DIR, COPY_DIR
from gossip.ops.deploy.program_files import VERSION_FILE
from gossip.ops.deploy.target import InstallTarget

OLD_PACKAGE_WARNING: Final = (
    "warning: an older Debian package of gossipd is still installed, and may hold secrets from the clone "
    "in which it was built; upgrade it with `make deb` and `gossipd install --package FILE HOST`"
)


def require_no_needed_file(settings: Settings, target: InstallTarget, *, gets_new_copy: bool) -> None:
    """Raise DeployError if a setting names a file, such as a secret, that would go with the old copy.

    The same goes for a directory with such a file, as for `run-parts`.
    """
    remaining = list_installed_files() if gets_new_copy else {}
    for name in re.findall(rf"{COPY_DIR}/(gossip/[\w./-]+)", repr(settings)):
        if any(file not in remaining for file in _list_copied_files(target, name)):
            raise DeployError(
                f"the settings name {COPY_DIR}/{name}, which this upgrade would remove; nothing was changed. "
                f"Copy it to {CONFIG_DIR}, and change the setting"
            )


def list_added_files(target: InstallTarget) -> list[str]:
    """Return the files of the target's copy that came from a clone's config/, and that no new copy has."""
    remaining = list_installed_files()
    names = _list_copied_files(target, "gossip/shipped")
    return [f"{COPY_DIR}/{name}" for name in names if name not in remaining]


def _list_copied_files(target: InstallTarget, name: str) -> list[str]:
    """Return the files at or below a path in the target's copy. All paths are relative to that copy."""
    copy = target.locate(COPY_DIR)
    paths = [copy / name, *sorted((copy / name).rglob("*"))]
    files = (path for path in paths if path.is_file() and "__pycache__" not in path.parts)
    return [str(path.relative_to(copy)) for path in files]


def has_old_package(target: InstallTarget) -> bool:
    """Return whether the target has a Debian package from before the manifest.

    Its files belong to dpkg, so `install` does not remove them.
    """
    packages = target.root.glob(f"{PACKAGE_DIR_GLOB.lstrip('/')}/gossip")
    return any(not (package / "manifest.txt").exists() for package in packages)


def has_unused_copy(target: InstallTarget) -> bool:
    """Return whether the target has a copy other than the running program, even if /opt is a symlink."""
    return target.exists(f"{COPY_DIR}/{VERSION_FILE}") and not target.locate(COPY_DIR).samefile(ROOT)

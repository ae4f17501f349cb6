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
    """Raise DeployError if a setting names a file, such as a secret, that would go with the old copy."""
    remaining = list_installed_files() if gets_new_copy else {}
    for name in re.findall(rf"{COPY_DIR}/(gossip/[\w./-]+)", repr(settings)):
        if name not in remaining and target.locate(f"{COPY_DIR}/{name}").is_file():
            raise DeployError(
                f"the settings name {COPY_DIR}/{name}, which this upgrade would remove; nothing was changed. "
                f"Copy the file to {CONFIG_DIR}, and change the setting"
            )


def has_old_package(target: InstallTarget) -> bool:
    """Return whether the target has a Debian package from before the manifest.

    Its files belong to dpkg, so `install` does not remove them.
    """
    packages = target.root.glob(f"{PACKAGE_DIR_GLOB.lstrip('/')}/gossip")
    return any(not (package / "manifest.txt").exists() for package in packages)


def has_unused_copy(target: InstallTarget) -> bool:
    """Return whether the target has a copy other than the running program, even if /opt is a symlink."""
    return target.exists(f"{COPY_DIR}/{VERSION_FILE}") and not target.locate(COPY_DIR).samefile(ROOT)

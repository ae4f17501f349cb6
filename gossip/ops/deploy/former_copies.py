"""Deal with the operator's own files, which releases up to 0.11.0 copied along with the program."""

from __future__ import annotations

import re

from gossip.common.util.manifest import list_installed_files
from gossip.core.settings import Settings
from gossip.ops.deploy import DeployError
from gossip.ops.deploy.bootstrap import PACKAGE_DIR_GLOB
from gossip.ops.deploy.layout import CONFIG_DIR, COPY_DIR
from gossip.ops.deploy.target import InstallTarget


def require_no_needed_file(settings: Settings, target: InstallTarget, *, gets_new_copy: bool) -> None:
    """Raise DeployError if a setting names a file, such as a secret, that would go with the old copy."""
    remaining = list_installed_files() if gets_new_copy else {}
    for name in re.findall(rf"{COPY_DIR}/(gossip/[\w./-]+)", repr(settings)):
        if name not in remaining and target.locate(f"{COPY_DIR}/{name}").is_file():
            raise DeployError(
                f"the settings name {COPY_DIR}/{name}, which this upgrade would remove; nothing was changed. "
                f"Copy the file to {CONFIG_DIR}, and change the setting"
            )


def find_old_package_warning(target: InstallTarget) -> str:
    """Return a warning if the target has a Debian package from before the manifest, or else "".

    Its files belong to dpkg, so `install` does not remove them.
    """
    for package in target.root.glob(f"{PACKAGE_DIR_GLOB.lstrip('/')}/gossip"):
        if not (package / "manifest.txt").exists():
            return (
                "an older Debian package of gossipd is still installed, and may hold secrets from the clone "
                "in which it was built; upgrade it with `make deb` and `gossipd install --package FILE HOST`"
            )
    return ""

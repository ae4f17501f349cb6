"""Find the settings files that `--config` names."""

import os
import re
import stat
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

from gossip.common.util.disk import DiskHungError, call_disk
from gossip.common.util.paths import expand_path
from gossip.common.util.text_file import UnreadableError
from gossip.core.text import describe_error, printable

# The files and directories of `--config`. None or an empty sequence is no file.
type ConfigPaths = str | Path | Sequence[str] | None
type Warn = Callable[[str], None]

_MISNAMED: Final = re.compile(r".*\.(?:toml|toml\.txt|tml|conf|cfg|ini|ya?ml|json|hcl)", re.IGNORECASE)


def as_path_list(paths: ConfigPaths) -> list[str]:
    """Return `paths` as a list."""
    return [str(paths)] if isinstance(paths, str | Path) else list(paths or ())


def is_special_file(path: str) -> bool:
    """Return whether `path` is a pipe, socket or device, whose reader may block. /dev/null is not."""
    path = expand_path(path)
    with suppress(OSError, ValueError):  # reading the file reports this
        return call_disk(
            path, lambda: not stat.S_ISREG(os.stat(path).st_mode) and os.path.realpath(path) != os.devnull
        )
    return False


def _is_directory(path: str) -> bool:
    with suppress(DiskHungError):  # reading the file reports this
        return call_disk(path, partial(os.path.isdir, expand_path(path)))
    return False


def list_config_files(paths: Sequence[str], warn: Warn) -> list[str]:
    """Return `paths` with each directory replaced by its `*.toml` files, sorted by name.

    Hidden files, such as an editor's lock, are skipped. `warn` is called for other skipped entries that look
    like settings. Raises UnreadableError, with the path, if a directory cannot be listed or one of its
    `*.toml` entries is a special file.
    """
    files = []
    for path in paths:
        if not _is_directory(path):
            files.append(path)
            continue
        try:
            names = sorted(call_disk(path, partial(os.listdir, expand_path(path))))
        except OSError as error:
            raise UnreadableError(f"{printable(path)}: cannot be read ({describe_error(error)})") from None
        for name in names:
            file = os.path.join(path, name)
            if name.startswith("."):
                continue
            if name.endswith(".toml") and not _is_directory(file):
                if is_special_file(file):
                    raise UnreadableError(
                        f"{printable(file)}: expected a regular file, not a pipe, socket or device"
                    )
                files.append(file)
            elif _MISNAMED.fullmatch(name):
                warn(f"{printable(file)} is skipped; only *.toml files are read from a directory")
    if not files:
        warn(f"found no *.toml file in {' or '.join(map(printable, paths))}")
    return files

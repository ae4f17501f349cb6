"""Inspect, create and remove the files and users of an installation, on this host or in a directory tree."""

import compileall
import errno
import grp
import os
import pwd
import shutil
import stat
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from gossip.common.util.manifest import copy_files, list_installed_files
from gossip.common.util.paths import read_file_mode
from gossip.common.util.text_file import SETTINGS_MAX, read_verbatim
from gossip.core.text import printable
from gossip.ops.deploy import DeployError
from gossip.ops.deploy.layout import COPY_DIR, USER, Resource
from gossip.ops.deploy.program_files import VERSION_FILE, dependency_files

_NO_LOGIN: Final = "/usr/sbin/nologin"
_DEFAULT_MODES: Final = {"directory": 0o755, "file": 0o644}  # for new resources that specify no mode


class InstallTarget:
    """The file system under `root`, in which resources are checked and applied.

    `is_live_system` means that `root` is `/`. Without `is_superuser`, ownership is neither checked nor
    changed.
    """

    def __init__(self, root: str) -> None:
        self.root = Path(root).resolve()
        self.is_live_system = self.root == Path("/")
        self.is_superuser = os.geteuid() == 0
        self.has_begun = False  # set by the caller before the first change

    def locate(self, path: str) -> Path:
        """Map an absolute path of the installation to its location under `root`."""
        return self.root / path.lstrip("/")

    def _real_path(self, resource: Resource) -> Path:
        """Return a resource's location. On a live system, directories and settings may be symlinks; follow
        them.
        """
        path = self.locate(resource.path)
        if self.is_live_system and (resource.kind == "directory" or resource.reader):
            return path.resolve()
        return path

    def read_file(self, path: str) -> str | None:
        """Return the text of a file, or None if it does not exist. Raises DeployError on other OS errors."""
        try:
            return read_verbatim(self.locate(path), SETTINGS_MAX)
        except FileNotFoundError:
            return None
        except OSError as error:
            raise DeployError(describe_file_error(path, error)) from None

    def exists(self, path: str) -> bool:
        """Return whether `path` exists or, if it is the service user's name, whether that user does."""
        return self._user_ids(path) is not None if path == USER else os.path.lexists(self.locate(path))

    def is_missing(self, path: str) -> bool:
        """Return whether a file is known not to exist. Without root, it may be impossible to examine."""
        with suppress(OSError):
            return not read_file_mode(self.locate(path))
        return False

    def is_up_to_date(self, resource: Resource) -> bool:
        """Return whether a resource already has the desired type, content, mode and (for root) ownership."""
        if resource.kind == "user":
            return self.exists(resource.path)
        path = self._real_path(resource)
        try:
            found = path.lstat()
        except FileNotFoundError:
            return False
        mode = stat.S_IMODE(found.st_mode)
        if resource.kind == "link" or stat.S_ISLNK(found.st_mode):
            return resource.kind == "link" and path.is_symlink() and os.readlink(path) == resource.content
        if resource.kind == "program":
            return self.read_file(f"{resource.path}/{VERSION_FILE}") == resource.content
        is_directory = resource.kind == "directory"
        if is_directory != stat.S_ISDIR(found.st_mode) or resource.mode not in (None, mode):
            return False
        is_same = is_directory or self.read_file(resource.path) == resource.content
        return is_same and self._is_owned(resource, found) and self._is_readable(resource, found)

    def _walk_owned(self, resource: Resource) -> Iterator[tuple[Path, os.stat_result]]:
        """Yield the path and stat of everything in a directory resource that has an owner.

        Files that a running node removes during the walk are skipped.
        """
        if resource.kind == "directory" and resource.owner:
            for directory, subdirectories, files in os.walk(self._real_path(resource)):
                for name in (*subdirectories, *files):
                    with suppress(FileNotFoundError):
                        path = Path(directory, name)
                        yield path, path.lstat()

    def _is_owned(self, resource: Resource, found: os.stat_result) -> bool:
        """Return whether a resource and its contents have the desired owner, which a restore may change."""
        if not (resource.owner and self.is_superuser):
            return True
        owners = {found.st_uid, *(each.st_uid for _, each in self._walk_owned(resource))}
        return {(self._user_ids(resource.owner) or (-1,))[0]} == owners

    def _is_readable(self, resource: Resource, found: os.stat_result) -> bool:
        """Return whether the resource's `reader` has access to it and, for a file, other users have none."""
        if not (resource.reader and self.is_superuser):
            return True
        uid, gid = self._user_ids(resource.reader) or (-1, -1)
        shift = 6 if found.st_uid == uid else 3 if found.st_gid == gid else 0
        is_directory = resource.kind == "directory"
        is_private = is_directory or not found.st_mode & 0o007
        return is_private and bool(found.st_mode >> shift & (0o1 if is_directory else 0o4))

    def _user_ids(self, user: str) -> tuple[int, int] | None:
        """Return a user's UID and GID on the target, or None if there is no such user."""
        if self.is_live_system:
            with suppress(KeyError):
                return pwd.getpwnam(user).pw_uid, grp.getgrnam(user).gr_gid
            return None
        for line in (self.read_file("/etc/passwd") or "").splitlines():
            name, _, uid, gid, *_ = [*line.split(":"), "", "", ""]
            if name == user:
                return int(uid), int(gid)
        return None

    def apply(self, resource: Resource) -> None:
        """Create a resource, or change it to the desired state. Raises DeployError."""
        try:
            if resource.kind == "user":
                self._add_user(resource)
            elif resource.kind == "program":
                self._copy_program(resource)
            else:
                self._write(resource)
        except OSError as error:
            raise DeployError(describe_file_error(resource.path, error)) from None

    def _write(self, resource: Resource) -> None:
        """Create a directory and fix its ownership, or atomically replace a file or symlink.

        Unlike `gossip.common.util.atomic_file`, this handles symlinks, and sets owners by path. It therefore
        prepares the new entry in a private directory, where the service's user cannot exchange it.
        """
        path = self._real_path(resource)
        path.parent.mkdir(parents=True, exist_ok=True)
        if resource.kind == "directory":
            path.mkdir(exist_ok=True)
            self._set_permissions(path, resource, path)
            for each, _ in self._walk_owned(resource) if self.is_superuser else ():
                with suppress(FileNotFoundError):
                    os.chown(each, *(self._user_ids(resource.owner) or (0, 0)), follow_symlinks=False)
            return
        with tempfile.TemporaryDirectory(prefix=".gossipd-", dir=path.parent) as private:
            new = Path(private) / "new"
            if resource.kind == "link":
                new.symlink_to(resource.content)
            else:
                new.touch(0o600)
                new.write_text(resource.content, "utf-8", "surrogateescape", newline="")
                self._set_permissions(new, resource, path)
            new.replace(path)

    def _set_permissions(self, path: Path, resource: Resource, old: Path) -> None:
        """Set the owner and mode of `path`, using those of `old` where the resource specifies none.

        If the resource's `reader` would lack access, grant it through the group.
        """
        found = old.stat() if old.exists() else None
        reader = self._user_ids(resource.reader) if self.is_superuser else None
        if self.is_superuser:
            ids = self._user_ids(resource.owner) if resource.owner else found and (found.st_uid, found.st_gid)
            os.chown(path, *(ids or (0, 0)))
        mode = resource.mode or (
            _DEFAULT_MODES[resource.kind] if found is None else stat.S_IMODE(found.st_mode)
        )
        path.chmod(mode)
        if reader and not self._is_readable(resource, path.stat()):
            os.chown(path, -1, reader[1])
            path.chmod(mode & 0o770 | (0o050 if resource.kind == "directory" else 0o040))

    def _add_user(self, resource: Resource) -> None:
        """Create a system user and its group.

        The group may already exist, to give other users read access.
        """
        prefix = [] if self.is_live_system else ["--prefix", str(self.root)]
        run_tool("groupadd", *prefix, "--system", "--force", resource.path)
        options = ["--system", "--gid", resource.path, "--home-dir", resource.content, "--no-create-home"]
        run_tool("useradd", *prefix, *options, "--shell", _NO_LOGIN, resource.path)

    def _copy_program(self, resource: Resource) -> None:
        """Copy and compile gossipd and its dependencies in a temporary directory, then move it in place."""
        directory = self.locate(resource.path)
        directory.parent.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(prefix=".gossipd-", dir=directory.parent) as private:
            new = Path(private) / "new"
            copy_files(dependency_files() | list_installed_files(), new)
            (new / VERSION_FILE).write_text(resource.content, "utf-8")
            compileall.compile_dir(new, quiet=2, workers=0, stripdir=str(new), prependdir=resource.path)
            if directory.exists():
                directory.rename(Path(private) / "old")
            new.rename(directory)
        # The directory may exist already, with a clone that only root can enter.
        directory.parent.chmod(_DEFAULT_MODES["directory"])

    def remove(self, path: str) -> None:
        """Remove a file, a directory tree or the service user. Raises DeployError."""
        try:
            if path == USER:
                prefix = [] if self.is_live_system else ["--prefix", str(self.root)]
                run_tool("userdel", "--force", *prefix, path)  # a container may use the same UID
                with suppress(DeployError):  # userdel removed it, unless it had other members
                    run_tool("groupdel", *prefix, path)
            elif self.locate(path).is_dir() and not self.locate(path).is_symlink():
                shutil.rmtree(self.locate(path))
            else:
                self.locate(path).unlink()
            if path == COPY_DIR:
                with suppress(OSError):  # not empty
                    self.locate(COPY_DIR).parent.rmdir()
        except OSError as error:
            if error.errno != errno.EBUSY:  # EBUSY is a mount point, which is now empty
                raise DeployError(describe_file_error(path, error)) from None


def run_tool(*command: str) -> str:
    """Run a system program, also searching the sbin directories, and return its standard output.

    Raises DeployError if it is missing, or with its last line of output if it fails.
    """
    path = f"{os.environ.get('PATH', os.defpath)}:/usr/sbin:/sbin"
    program = shutil.which(command[0], path=path)
    if program is None:
        raise DeployError(f"{command[0]} is not installed on this host")
    result = subprocess.run([program, *command[1:]], stdin=subprocess.DEVNULL, capture_output=True, text=True)
    if result.returncode:
        lines = (result.stderr or result.stdout).strip().splitlines()
        raise DeployError(printable(f"{command[0]}: {lines[-1] if lines else f'status {result.returncode}'}"))
    return result.stdout


def describe_file_error(path: str, error: OSError) -> str:
    """Format an OS error for the user, with advice where there is any."""
    if error.errno == errno.ENOSPC:
        return f"{path}: the disk is full"
    if error.errno in (errno.EACCES, errno.EPERM):
        return f"{path}: {error.strerror}; run this as root"
    return f"{path}: {error.strerror or error}"

"""Looks at the files and users of a machine, and makes or removes them. The machine may be a folder."""

from __future__ import annotations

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

from gossip.core.text import printable
from gossip.deploy import DeployError
from gossip.deploy.layout import MANUAL_INSTALL_DIR, USER, Resource
from gossip.deploy.program_files import VERSION_FILE, dependency_files, source_files
from gossip.util.text_file import SETTINGS_MAX, read_verbatim

_NO_LOGIN: Final = "/usr/sbin/nologin"
_DEFAULT_MODES: Final = {"folder": 0o755, "file": 0o644}  # the mode of what is made without one


class InstallTarget:
    """A machine's files below `root`. An ordinary user can fill a folder, but give nothing to others."""

    def __init__(self, root: str) -> None:
        self.root = Path(root).resolve()
        self.is_live_system = self.root == Path("/")
        self.is_superuser = os.geteuid() == 0
        self.has_begun = False  # to change something

    def locate(self, path: str) -> Path:
        return self.root / path.lstrip("/")

    def _real_path(self, item: Resource) -> Path:
        """Return where a thing is. For folders and settings, people may have put a link to another place."""
        path = self.locate(item.path)
        return path.resolve() if self.is_live_system and (item.kind == "folder" or item.reader) else path

    def read_text(self, path: str) -> str | None:
        """Return the text of a file, or None if there is none; raise InstallError if it can't be read."""
        try:
            return read_verbatim(self.locate(path), SETTINGS_MAX)
        except FileNotFoundError:
            return None
        except OSError as error:
            raise DeployError(_describe_error(path, error)) from None

    def exists(self, path: str) -> bool:
        """Return whether there is a file, a folder, or the user of this name."""
        return self._user_ids(path) is not None if path == USER else os.path.lexists(self.locate(path))

    def is_up_to_date(self, item: Resource) -> bool:
        """Return whether a thing is there as wanted, as far as this user could change it."""
        if item.kind == "user":
            return self.exists(item.path)
        path = self._real_path(item)
        try:
            found = path.lstat()
        except FileNotFoundError:
            return False
        mode = stat.S_IMODE(found.st_mode)
        if item.kind == "link" or stat.S_ISLNK(found.st_mode):
            return item.kind == "link" and path.is_symlink() and os.readlink(path) == item.content
        if item.kind == "program":
            return self.read_text(f"{item.path}/{VERSION_FILE}") == item.content
        if (item.kind == "folder") is not stat.S_ISDIR(found.st_mode) or item.mode not in (None, mode):
            return False
        is_same = item.kind == "folder" or self.read_text(item.path) == item.content
        return is_same and self._is_owned(item, found) and self._is_readable(item, found)

    def _walk_owned(self, item: Resource) -> Iterator[tuple[Path, os.stat_result]]:
        """Yield all that is in a folder of a user. A running node makes and removes files there."""
        if item.kind == "folder" and item.owner:
            for folder, folders, files in os.walk(self._real_path(item)):
                for name in (*folders, *files):
                    with suppress(FileNotFoundError):
                        path = Path(folder, name)
                        yield path, path.lstat()

    def _is_owned(self, item: Resource, found: os.stat_result) -> bool:
        """Return whether all belongs to the owner: a backup may have come back as root's."""
        if not (item.owner and self.is_superuser):
            return True
        owners = {found.st_uid, *(each.st_uid for _, each in self._walk_owned(item))}
        return {(self._user_ids(item.owner) or (-1,))[0]} == owners

    def _is_readable(self, item: Resource, found: os.stat_result) -> bool:
        """Return whether the reader can read this and, if it is a file, others can't."""
        if not (item.reader and self.is_superuser):
            return True
        uid, gid = self._user_ids(item.reader) or (-1, -1)
        shift = 6 if found.st_uid == uid else 3 if found.st_gid == gid else 0
        is_folder = item.kind == "folder"
        is_closed = is_folder or not found.st_mode & 0o007
        return is_closed and bool(found.st_mode >> shift & (0o1 if is_folder else 0o4))

    def _user_ids(self, user: str) -> tuple[int, int] | None:
        """Return the numbers of a user and its group, if there is one."""
        if self.is_live_system:
            with suppress(KeyError):
                return pwd.getpwnam(user).pw_uid, grp.getgrnam(user).gr_gid
            return None
        for line in (self.read_text("/etc/passwd") or "").splitlines():
            name, _, uid, gid, *_ = [*line.split(":"), "", "", ""]
            if name == user:
                return int(uid), int(gid)
        return None

    def apply(self, item: Resource) -> None:
        """Make a thing, or change it; raise InstallError."""
        try:
            if item.kind == "user":
                self._add_user(item)
            elif item.kind == "program":
                self._copy_program(item)
            else:
                self._write(item)
        except OSError as error:
            raise DeployError(_describe_error(item.path, error)) from None

    def _write(self, item: Resource) -> None:
        path = self._real_path(item)
        path.parent.mkdir(parents=True, exist_ok=True)
        if item.kind == "folder":
            path.mkdir(exist_ok=True)
            self._set_permissions(path, item, path)
            for each, _ in self._walk_owned(item) if self.is_superuser else ():
                with suppress(FileNotFoundError):
                    os.chown(each, *(self._user_ids(item.owner) or (0, 0)), follow_symlinks=False)
            return
        with tempfile.TemporaryDirectory(prefix=".gossipd-", dir=path.parent) as private:
            new = Path(private) / "new"
            if item.kind == "link":
                new.symlink_to(item.content)
            else:
                new.touch(0o600)
                new.write_text(item.content, "utf-8", "surrogateescape", newline="")
                self._set_permissions(new, item, path)
            new.replace(path)

    def _set_permissions(self, made: Path, item: Resource, old: Path) -> None:
        """Set owner and mode, which stay those of the old file if none are wanted."""
        found = old.stat() if old.exists() else None
        reader = self._user_ids(item.reader) if self.is_superuser else None
        if self.is_superuser:
            ids = self._user_ids(item.owner) if item.owner else found and (found.st_uid, found.st_gid)
            os.chown(made, *(ids or (0, 0)))
        mode = item.mode or (_DEFAULT_MODES[item.kind] if found is None else stat.S_IMODE(found.st_mode))
        made.chmod(mode)
        if reader and not self._is_readable(item, made.stat()):
            os.chown(made, -1, reader[1])
            made.chmod(mode & 0o770 | (0o050 if item.kind == "folder" else 0o040))

    def _add_user(self, item: Resource) -> None:
        """Add a user with a group of its own, which may be there already, such as for those who may read."""
        where = [] if self.is_live_system else ["--prefix", str(self.root)]
        run_tool("groupadd", *where, "--system", "--force", item.path)
        options = ["--system", "--gid", item.path, "--home-dir", item.content, "--no-create-home"]
        run_tool("useradd", *where, *options, "--shell", _NO_LOGIN, item.path)

    def _copy_program(self, item: Resource) -> None:
        """Put the program's files into a folder of their own, in one step, and compile them."""
        folder = self.locate(item.path)
        folder.parent.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(prefix=".gossipd-", dir=folder.parent) as private:
            new = Path(private) / "new"
            for name, source in {**dependency_files(), **source_files()}.items():
                target = new / name
                target.parent.mkdir(parents=True, exist_ok=True)
                shutil.copyfile(source, target)
            (new / VERSION_FILE).write_text(item.content, "utf-8")
            compileall.compile_dir(new, quiet=2, workers=0, stripdir=str(new), prependdir=item.path)
            if folder.exists():
                folder.rename(Path(private) / "old")
            new.rename(folder)
        folder.parent.chmod(_DEFAULT_MODES["folder"])  # an older version may have made it for root alone

    def remove(self, path: str) -> None:
        """Remove a file, a folder with all that is in it, or the user; raise InstallError."""
        try:
            if path == USER:
                where = [] if self.is_live_system else ["--prefix", str(self.root)]
                run_tool("userdel", "--force", *where, path)  # a container's user may have the same number
                with suppress(DeployError):  # it is gone already, unless others were members
                    run_tool("groupdel", *where, path)
            elif self.locate(path).is_dir() and not self.locate(path).is_symlink():
                shutil.rmtree(self.locate(path))
            else:
                self.locate(path).unlink()
            if path.startswith(f"{MANUAL_INSTALL_DIR}/"):
                with suppress(OSError):  # something else is in it
                    self.locate(MANUAL_INSTALL_DIR).rmdir()
        except OSError as error:
            if error.errno != errno.EBUSY:  # a disk of its own, which is empty now
                raise DeployError(_describe_error(path, error)) from None


def run_tool(*command: str) -> str:
    """Run a program of the system, and return what it prints; raise InstallError with its complaint."""
    path = f"{os.environ.get('PATH', os.defpath)}:/usr/sbin:/sbin"
    program = shutil.which(command[0], path=path)
    if program is None:
        raise DeployError(f"this machine has no {command[0]}")
    done = subprocess.run([program, *command[1:]], stdin=subprocess.DEVNULL, capture_output=True, text=True)
    if done.returncode:
        said = (done.stderr or done.stdout).strip().splitlines()
        raise DeployError(printable(f"{command[0]}: {said[-1] if said else f'status {done.returncode}'}"))
    return done.stdout


def _describe_error(path: str, error: OSError) -> str:
    if error.errno == errno.ENOSPC:
        return f"{path}: the disk is full"
    if error.errno in (errno.EACCES, errno.EPERM):
        return f"{path}: {error.strerror}; run this as root"
    return f"{path}: {error.strerror or error}"

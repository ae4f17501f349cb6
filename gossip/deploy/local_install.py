"""Installs the service on this machine, or below a folder, and removes it."""

from __future__ import annotations

import argparse
import compileall
import os
import stat
import sys
from collections.abc import Collection, Iterable
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Final, NamedTuple

from gossip.deploy import InstallError, layout, service
from gossip.deploy.layout import COPY
from gossip.deploy.program_files import own_files, package_files, version
from gossip.deploy.settings_file import MODES, secret_of, settings_of
from gossip.deploy.target import System, run
from gossip.util.program import PAGES, ROOT, python, unit
from gossip.util.terminal import put

# How an installation or a removal can end, for `install_command.py` on the machine that has ordered it.
MEMBER, ALONE, NO_SYSTEMD = "member", "alone", "no systemd"
REMOVED, PACKAGE_STAYS = "removed", "package stays"
# What the unit's ProtectHome and PrivateTmp hide.
_HIDDEN: Final = tuple(map(Path, ("/home", "/root", "/run/user", "/tmp", "/var/tmp")))
_SYSTEM: Final = ("/usr/bin", "/usr/local/bin")
_COMMAND: Final = """\
#!{python}
import sys

if __name__ == "__main__":  # and not in processes that it starts
    sys.path.insert(0, {folder!r})
    from gossipd import run

    sys.exit(run())
"""


def install(args: argparse.Namespace, system: System) -> str:
    """Make what is missing, and start it. Return how it ended, unless the last line says that."""
    os.umask(0o022)  # another user runs the program, and nobody else may write there
    if MODES.get(args.close) == "require":
        service.wait_for_all(_tell)
    text, settings, new = settings_of(args, system)
    where = place(system)
    wanted, older = layout.service(text, secret_of(args.secret)), list[str]()
    if not (system.may_give or system.is_whole):  # an ordinary user makes no users, even in a folder
        del wanted[0]
    if where.folder.is_relative_to(layout.PACKAGE):
        wanted += layout.packaged()
        older = [path for path in layout.BEFORE_PACKAGE if system.exists(path)]
    else:
        wanted += layout.program(version() if where.is_copy else "", where.command(), where.unit())
    todo = [item for item in wanted if not system.has(item)]
    changed = {*older, *(item.path for item in todo)}
    has_systemd = system.is_whole and service.has_systemd()
    system.has_begun = not args.dry_run
    if has_systemd:
        changed |= _not_taken(system, changed, args.dry_run)
    _remove(older, args, system)
    for item in todo:
        is_new = not system.exists(item.path)
        if args.dry_run:
            _tell(f"would {'make' if is_new else 'change'} {_named(item.path)}")
        else:
            system.make(item)
            _tell(f"{'made' if is_new else 'changed'} {_named(item.path)}")
        if args.dry_run and item.path == layout.SETTINGS:
            put(f"    {line}" for line in new)
    if not (args.dry_run or where.is_copy):  # the service's user may not write there
        compileall.compile_dir(where.folder / "gossip", quiet=2)
    if not (args.close or settings.tls.mode == "require" or settings.gossip.allow):
        closes = "--set tls.mode=require" if settings.tls.secret else "--secret"
        _tell(f"careful: anybody who can reach this node can join; {closes} closes the cluster")
    if not has_systemd:
        return _without_systemd(where, args) if system.is_whole else ""
    act = layout.act(changed, _runs())
    if args.dry_run:
        _tell(f"would {act} the service" if act else "nothing to do")
        return ""
    if act:
        run("systemctl", "daemon-reload")
        service.do(act)
        system.at(layout.NOT_TAKEN).unlink(missing_ok=True)
        _tell(f"{act}ed the service")
    others = service.wait_ready(settings, _tell)
    return "" if others is None else MEMBER if others else ALONE


def _runs() -> bool:
    return service.state() in ("active", "activating", "reloading")


def _tell(line: str) -> None:
    put([line])


def _not_taken(system: System, changed: Collection[str], is_dry: bool) -> set[str]:
    """Return what an installation that was interrupted has changed; note for the next one what this does."""
    before = (system.text(layout.NOT_TAKEN) or "").split()
    if changed and not is_dry:
        system.make(layout.Item("file", layout.NOT_TAKEN, "\n".join([*before, *changed])))
    return {*before}


def _without_systemd(where: Place, args: argparse.Namespace) -> str:
    this = "After the installation, this" if args.dry_run else "This"
    _tell(f"systemd isn't running here. {this} starts the node:")
    put(f"    {line}" for line in service.by_hand(where.unit()))
    return NO_SYSTEMD


def _remove(paths: Iterable[str], args: argparse.Namespace, system: System) -> None:
    for path in paths:
        if not args.dry_run:
            system.remove(path)
        _tell(f"{'would remove' if args.dry_run else 'removed'} {_named(path)}")


def _named(path: str) -> str:
    return f"the user {path}" if path == layout.USER else path


def uninstall(args: argparse.Namespace, system: System) -> str:
    """Stop the service and remove what belongs to it; return how it ended, or raise InstallError."""
    parts = (*layout.REMOVED, *(layout.PURGED if args.purge else ()))
    found = [*_by_hand(system), *filter(system.exists, parts)]
    if not found:
        _tell("gossipd isn't installed here")
        return ""
    system.has_begun = not args.dry_run
    has_service = system.is_whole and service.has_systemd() and not args.dry_run
    if has_service and _runs():
        service.do("stop")
        _tell("stopped the service")
    if has_service and args.purge:  # programs of the node may still run, and then its user can't be removed
        with suppress(InstallError):  # systemd has forgotten the service, as nothing of it runs
            run("systemctl", "kill", "--signal=KILL", "gossipd")
    _remove(found, args, system)
    if has_service:
        run("systemctl", "daemon-reload")
    has_package = system.at(layout.PACKAGE).exists()
    if has_package:
        _tell("the Debian package stays; `apt remove gossipd` removes it")
    if not args.purge and system.exists(layout.DATA):
        _tell(f"kept {layout.CONFIG} and {layout.DATA}; --purge removes them, too")
    return "" if args.dry_run else PACKAGE_STAYS if has_package else REMOVED


def _by_hand(system: System) -> list[str]:
    """Return what somebody has copied to the program's folder, but nothing of a clone or of this program."""
    folder = system.at(layout.BY_HAND)
    if folder == ROOT or (folder / ".git").exists() or not (folder / "gossipd.py").exists():
        return []
    return [f"{layout.BY_HAND}/{path.name}" for name in layout.COPIED for path in folder.glob(name)]


# The program that a service would run, and whether a service could read it there.


class Place(NamedTuple):
    """A program with the Python that runs it. It is a copy if the one that runs now can't be used."""

    python: Path
    folder: Path
    pages: Path
    is_copy: bool

    def unit(self) -> str:
        return unit(self.python, self.folder, self.pages)

    def command(self) -> str:
        return _COMMAND.format(python=self.python, folder=str(self.folder))


def place(system: System) -> Place:
    """Return what a service on this machine runs: this program where it is, or a copy; raise InstallError."""
    used, folder = python(), Path(COPY)
    if system.is_whole and folder != ROOT:
        read = [used, used.resolve(), Path(sys.base_prefix), *own_files().values(), *package_files().values()]
        if not any(map(_is_hidden, read)):
            return Place(used, ROOT, PAGES, False)
    return Place(_system_python(system), folder, folder / "gossip" / "manual", True)


def _is_hidden(path: Path) -> bool:
    """Return whether a service can't read a file or folder, as it runs as another user and without homes."""
    path = path.absolute()
    return not path.stat().st_mode & stat.S_IROTH or _is_out_of_reach(path.parent)


@cache
def _is_out_of_reach(folder: Path) -> bool:
    if folder in _HIDDEN or not folder.stat().st_mode & stat.S_IXOTH:
        return True
    return folder != folder.parent and _is_out_of_reach(folder.parent)


def _system_python(system: System) -> Path:
    """Return a Python of the machine that can load what was built for this one."""
    name = f"python{sys.version_info[0]}.{sys.version_info[1]}"
    for folder in _SYSTEM:
        if os.path.lexists(system.at(f"{folder}/{name}")):
            return Path(folder, name)
    here = f"a service can't use the one in {sys.base_prefix}" if system.is_whole else f"not in {system.root}"
    raise InstallError(f"expected {name} in {' or '.join(_SYSTEM)}; {here}")

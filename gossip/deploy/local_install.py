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

from gossip.deploy import DeployError, layout, service
from gossip.deploy.layout import COPY_DIR
from gossip.deploy.program_files import dependency_files, program_fingerprint, source_files
from gossip.deploy.settings_file import TLS_MODE_BY_PHASE, prepare_settings, read_secret_text
from gossip.deploy.target import InstallTarget, run_tool
from gossip.util.program import MANUAL_DIR, ROOT, python_executable, render_systemd_unit
from gossip.util.terminal import print_lines

# How an installation or a removal can end, for `install_command.py` on the machine that has ordered it.
MEMBER, ALONE, NO_SYSTEMD = "member", "alone", "no systemd"
REMOVED, PACKAGE_STAYS = "removed", "package stays"
# What the unit's ProtectHome and PrivateTmp hide.
_HIDDEN_DIRS: Final = tuple(map(Path, ("/home", "/root", "/run/user", "/tmp", "/var/tmp")))
_SYSTEM_BIN_DIRS: Final = ("/usr/bin", "/usr/local/bin")
_LAUNCHER_TEMPLATE: Final = """\
#!{python}
import sys

if __name__ == "__main__":  # and not in processes that it starts
    sys.path.insert(0, {folder!r})
    from gossipd import run

    sys.exit(run())
"""


def install(args: argparse.Namespace, system: InstallTarget) -> str:
    """Make what is missing, and start it. Return how it ended, unless the last line says that."""
    os.umask(0o022)  # another user runs the program, and nobody else may write there
    if TLS_MODE_BY_PHASE.get(args.close) == "require":
        service.wait_for_tls_peers(_print_line)
    text, settings, new = prepare_settings(args, system)
    where = choose_location(system)
    wanted, older = layout.base_resources(text, read_secret_text(args.secret)), list[str]()
    if not (
        system.is_superuser or system.is_live_system
    ):  # an ordinary user makes no users, even in a folder
        del wanted[0]
    if where.directory.is_relative_to(layout.PACKAGE_DIR):
        wanted += layout.package_resources()
        older = [path for path in layout.SHADOWING_PATHS if system.exists(path)]
    else:
        wanted += layout.program_resources(
            program_fingerprint() if where.is_copy else "", where.launcher_text(), where.unit_text()
        )
    todo = [item for item in wanted if not system.is_up_to_date(item)]
    changed = {*older, *(item.path for item in todo)}
    has_systemd = system.is_live_system and service.has_systemd()
    system.has_begun = not args.dry_run
    if has_systemd:
        changed |= _track_pending_changes(system, changed, args.dry_run)
    _remove(older, args, system)
    for item in todo:
        is_new = not system.exists(item.path)
        if args.dry_run:
            _print_line(f"would {'make' if is_new else 'change'} {_describe_path(item.path)}")
        else:
            system.apply(item)
            _print_line(f"{'made' if is_new else 'changed'} {_describe_path(item.path)}")
        if args.dry_run and item.path == layout.SETTINGS_FILE:
            print_lines(f"    {line}" for line in new)
    if not (args.dry_run or where.is_copy):  # the service's user may not write there
        compileall.compile_dir(where.directory / "gossip", quiet=2)
    if not (args.close or settings.tls.mode == "require" or settings.gossip.allow):
        closes = "--set tls.mode=require" if settings.tls.secret else "--secret"
        _print_line(f"careful: anybody who can reach this node can join; {closes} closes the cluster")
    if not has_systemd:
        return _print_manual_start(where, args) if system.is_live_system else ""
    act = layout.service_action(changed, _is_service_running())
    if args.dry_run:
        _print_line(f"would {act} the service" if act else "nothing to do")
        return ""
    if act:
        run_tool("systemctl", "daemon-reload")
        service.control_service(act)
        system.locate(layout.PENDING_CHANGES_FILE).unlink(missing_ok=True)
        _print_line(f"{act}ed the service")
    others = service.wait_ready(settings, _print_line)
    return "" if others is None else MEMBER if others else ALONE


def _is_service_running() -> bool:
    return service.active_state() in ("active", "activating", "reloading")


def _print_line(line: str) -> None:
    print_lines([line])


def _track_pending_changes(system: InstallTarget, changed: Collection[str], is_dry: bool) -> set[str]:
    """Return what an installation that was interrupted has changed; note for the next one what this does."""
    before = (system.read_text(layout.PENDING_CHANGES_FILE) or "").split()
    if changed and not is_dry:
        system.apply(layout.Resource("file", layout.PENDING_CHANGES_FILE, "\n".join([*before, *changed])))
    return {*before}


def _print_manual_start(where: ProgramLocation, args: argparse.Namespace) -> str:
    this = "After the installation, this" if args.dry_run else "This"
    _print_line(f"systemd isn't running here. {this} starts the node:")
    print_lines(f"    {line}" for line in service.manual_start_commands(where.unit_text()))
    return NO_SYSTEMD


def _remove(paths: Iterable[str], args: argparse.Namespace, system: InstallTarget) -> None:
    for path in paths:
        if not args.dry_run:
            system.remove(path)
        _print_line(f"{'would remove' if args.dry_run else 'removed'} {_describe_path(path)}")


def _describe_path(path: str) -> str:
    return f"the user {path}" if path == layout.USER else path


def uninstall(args: argparse.Namespace, system: InstallTarget) -> str:
    """Stop the service and remove what belongs to it; return how it ended, or raise InstallError."""
    parts = (*layout.UNINSTALL_PATHS, *(layout.PURGE_PATHS if args.purge else ()))
    found = [*_manually_copied_paths(system), *filter(system.exists, parts)]
    if not found:
        _print_line("gossipd isn't installed here")
        return ""
    system.has_begun = not args.dry_run
    has_service = system.is_live_system and service.has_systemd() and not args.dry_run
    if has_service and _is_service_running():
        service.control_service("stop")
        _print_line("stopped the service")
    if has_service and args.purge:  # programs of the node may still run, and then its user can't be removed
        with suppress(DeployError):  # systemd has forgotten the service, as nothing of it runs
            run_tool("systemctl", "kill", "--signal=KILL", "gossipd")
    _remove(found, args, system)
    if has_service:
        run_tool("systemctl", "daemon-reload")
    has_package = system.locate(layout.PACKAGE_DIR).exists()
    if has_package:
        _print_line("the Debian package stays; `apt remove gossipd` removes it")
    if not args.purge and system.exists(layout.DATA_DIR):
        _print_line(f"kept {layout.CONFIG_DIR} and {layout.DATA_DIR}; --purge removes them, too")
    return "" if args.dry_run else PACKAGE_STAYS if has_package else REMOVED


def _manually_copied_paths(system: InstallTarget) -> list[str]:
    """Return what somebody has copied to the program's folder, but nothing of a clone or of this program."""
    folder = system.locate(layout.MANUAL_INSTALL_DIR)
    if folder == ROOT or (folder / ".git").exists() or not (folder / "gossipd.py").exists():
        return []
    return [
        f"{layout.MANUAL_INSTALL_DIR}/{path.name}"
        for name in layout.MANUAL_INSTALL_GLOBS
        for path in folder.glob(name)
    ]


# The program that a service would run, and whether a service could read it there.


class ProgramLocation(NamedTuple):
    """A program with the Python that runs it. It is a copy if the one that runs now can't be used."""

    python: Path
    directory: Path
    manual: Path
    is_copy: bool

    def unit_text(self) -> str:
        return render_systemd_unit(self.python, self.directory, self.manual)

    def launcher_text(self) -> str:
        return _LAUNCHER_TEMPLATE.format(python=self.python, folder=str(self.directory))


def choose_location(system: InstallTarget) -> ProgramLocation:
    """Return what a service on this machine runs: this program where it is, or a copy; raise InstallError."""
    used, folder = python_executable(), Path(COPY_DIR)
    if system.is_live_system and folder != ROOT:
        read = [
            used,
            used.resolve(),
            Path(sys.base_prefix),
            *source_files().values(),
            *dependency_files().values(),
        ]
        if not any(map(_is_hidden, read)):
            return ProgramLocation(used, ROOT, MANUAL_DIR, False)
    return ProgramLocation(_system_python(system), folder, folder / "gossip" / "manual", True)


def _is_hidden(path: Path) -> bool:
    """Return whether a service can't read a file or folder, as it runs as another user and without homes."""
    path = path.absolute()
    return not path.stat().st_mode & stat.S_IROTH or _is_inaccessible(path.parent)


@cache
def _is_inaccessible(folder: Path) -> bool:
    if folder in _HIDDEN_DIRS or not folder.stat().st_mode & stat.S_IXOTH:
        return True
    return folder != folder.parent and _is_inaccessible(folder.parent)


def _system_python(system: InstallTarget) -> Path:
    """Return a Python of the machine that can load what was built for this one."""
    name = f"python{sys.version_info[0]}.{sys.version_info[1]}"
    for folder in _SYSTEM_BIN_DIRS:
        if os.path.lexists(system.locate(f"{folder}/{name}")):
            return Path(folder, name)
    here = (
        f"a service can't use the one in {sys.base_prefix}"
        if system.is_live_system
        else f"not in {system.root}"
    )
    raise DeployError(f"expected {name} in {' or '.join(_SYSTEM_BIN_DIRS)}; {here}")

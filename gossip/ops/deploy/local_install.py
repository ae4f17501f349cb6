"""Install or uninstall the service on this host, or in a directory tree such as an image.

Installation is declarative and idempotent: `layout` lists the desired resources, only those that differ are
changed, and the service is restarted only if a change requires it.
"""

import argparse
import compileall
import os
import stat
import sys
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Final, NamedTuple

from gossip.common.config.errors import ConfigError
from gossip.common.config.lint import find_command_hints, find_setting_warnings
from gossip.common.util.manifest import describe_omitted_modules, list_installed_files
from gossip.common.util.program import (
    MANUAL_DIR,
    ROOT,
    list_bundled_files,
    python_executable,
    render_systemd_unit,
)
from gossip.common.util.terminal import print_lines
from gossip.core.settings import CheckSettings
from gossip.core.text import printable
from gossip.ops.deploy import DeployError, layout, restart_checks, systemd_unit
from gossip.ops.deploy.install_checks import check_installation
from gossip.ops.deploy.layout import COPY_DIR
from gossip.ops.deploy.program_files import VERSION_FILE, dependency_files, program_fingerprint
from gossip.ops.deploy.secret_passes import credential_for_local_host
from gossip.ops.deploy.settings_file import (
    TLS_MODE_BY_PHASE,
    PlannedSettings,
    load_started_settings,
    prepare_settings,
    read_installed_credential,
    read_secret_text,
)
from gossip.ops.deploy.target import InstallTarget, run_tool
from gossip.server.check_config import describe_checks

# Outcomes. They are sent to the `install_command` that drives this host over ssh, so the strings must stay.
MEMBER = "member"
ALONE = "alone"
NO_SYSTEMD = "no systemd"
REMOVED = "removed"
PACKAGE_STAYS = "package stays"
WARNING_PREFIX: Final = "warning: "  # marks a line for that caller, which may be another release
NOTE_PREFIX: Final = "note: "  # likewise
_OPEN_REFUSAL: Final = (  # without backquotes, which would name the temporary copy on a remote host
    "anyone who can reach this node could join; add --secret cluster.secret (for a new cluster, first run: "
    "gossipd secret > cluster.secret), or add --set tls.mode=off for an open cluster"
)
# What the unit's ProtectHome and PrivateTmp hide.
_HIDDEN_DIRS: Final = tuple(map(Path, ("/home", "/root", "/run/user", "/tmp", "/var/tmp")))
_MINOR: Final = sys.version_info.minor
_SYSTEM_BIN_DIRS: Final = ("/usr/bin", "/usr/local/bin")
_LAUNCHER_TEMPLATE: Final = """\
#!{python}
# For Python 3.{minor}. A rebuilt .venv keeps its path, so this line makes `install` restart the service.
import sys

if __name__ == "__main__":  # and not in processes that it starts
    sys.path.insert(0, {directory!r})
    from gossipd import run

    sys.exit(run())
"""


def install(args: argparse.Namespace, target: InstallTarget) -> str:
    """Bring `target` to the state that `args` describe, start the service and wait until it is ready.

    Prints each change; `--dry-run` only prints. Returns MEMBER, ALONE or NO_SYSTEMD, or "" if the last line
    printed is the outcome. Raises DeployError or ConfigError.
    """
    os.umask(0o022)  # the service user must read the files, and nobody else may write them
    if TLS_MODE_BY_PHASE.get(args.close) == "require":
        systemd_unit.wait_for_tls_peers(_print_line)
    credential = _choose_credential(args, target)
    plan = prepare_settings(args, target, credential)
    check_installation(plan, credential, args.secret, target)
    # The settings file is no sign of an installation, because operators write it beforehand.
    if plan.is_open and not (plan.has_chosen_mode or target.exists(layout.DATA_DIR)):
        raise ConfigError(_OPEN_REFUSAL)
    settings = plan.settings
    location = choose_location(target)
    if location.is_copy:
        print_lines(describe_omitted_modules())
    wanted = layout.base_resources(plan.text, credential)
    obsolete: list[str] = []
    if not (target.is_superuser or target.is_live_system):  # only root can create the user
        del wanted[0]
    if location.directory.is_relative_to(layout.PACKAGE_DIR):
        wanted += layout.package_resources()
        obsolete = [path for path in layout.SHADOWING_PATHS if target.exists(path)]
    else:
        wanted += layout.program_resources(
            program_fingerprint() if location.is_copy else "", location.launcher_text(), location.unit_text()
        )
        if not location.is_copy and _has_unused_copy(target):
            obsolete = [COPY_DIR]
    todo = [resource for resource in wanted if not target.is_up_to_date(resource)]
    changed = {*obsolete, *(resource.path for resource in todo)}
    has_systemd = target.is_live_system and systemd_unit.has_systemd()
    target.has_begun = not args.dry_run
    if has_systemd:
        changed |= _track_pending_changes(target, changed, args.dry_run)
        # Ask now, because a running node must not load modules from a program that is being replaced.
        if not args.dry_run and layout.choose_unit_action(changed, _is_unit_running()) == "restart":
            restart_checks.record_checks(target, restart_checks.list_checks_to_watch(settings))
    _remove(obsolete, args, target)
    for resource in todo:
        is_new = not target.exists(resource.path)
        if args.dry_run:
            _print_line(f"would {'create' if is_new else 'change'} {_describe_path(resource.path)}")
        else:
            target.apply(resource)
            _print_line(f"{'created' if is_new else 'changed'} {_describe_path(resource.path)}")
        if args.dry_run and resource.path == layout.SETTINGS_FILE:
            print_lines(f"    {line}" for line in plan.changes)
    if plan.listed_record and not args.dry_run:  # only now, or an interrupted run would forget a removal
        target.apply(layout.Resource("file", layout.LISTED_FILE, plan.listed_record))
    if not (args.dry_run or location.is_copy):  # the service user cannot write bytecode there
        compileall.compile_dir(location.directory / "gossip", quiet=2)
    _warn_about_settings(plan, is_being_secured=bool(args.close))
    if args.dry_run:  # before an upgrade, the host has only the former version's `--check-config`
        print_lines(map(printable, describe_checks(settings)))
    if not has_systemd:
        return _print_manual_start(location, args) if target.is_live_system else ""
    action = layout.choose_unit_action(changed, _is_unit_running())
    if args.dry_run:
        _print_line(f"would {action} the service" if action else "nothing to do")
        return ""
    return _run_service(action, plan, target)


def _run_service(action: str, plan: PlannedSettings, target: InstallTarget) -> str:
    """Apply the systemctl verb `action`, if any, wait for the node, and return the outcome as `install` does.

    Raises DeployError if a recorded health check fails afterwards.
    """
    if action:
        run_tool("systemctl", "daemon-reload")
        systemd_unit.control_unit(action)
        target.locate(layout.PENDING_CHANGES_FILE).unlink(missing_ok=True)
        _print_line(f"{action}ed the service")
    peer_count = systemd_unit.wait_ready(_print_line)
    settings = load_started_settings(plan, target)
    _require_passing_checks(target, restart_checks.read_recorded_checks(target, settings))
    return MEMBER if peer_count else ALONE


def _require_passing_checks(target: InstallTarget, watched: Mapping[str, CheckSettings]) -> None:
    """Wait for the `watched` checks, and then remove their record.

    Raises DeployError if one fails, unless it is advisory or the host is drained.
    """
    broken = {}
    for name, why in restart_checks.find_broken_checks(watched).items():
        text = printable(f"health check {name} fails after the restart: {why}")
        if watched[name].affects == ():
            _print_line(WARNING_PREFIX + text)
        else:
            broken[name] = text
    if broken and not restart_checks.is_drained():
        raise DeployError(
            f"{'; also '.join(broken.values())}; correct the check or repair the service. "
            "To go on regardless, run `gossipd drain` on this host, or leave the host out"
        )
    print_lines(WARNING_PREFIX + text for text in broken.values())
    target.locate(layout.WATCHED_CHECKS_FILE).unlink(missing_ok=True)


def _warn_about_settings(plan: PlannedSettings, *, is_being_secured: bool) -> None:
    settings = plan.settings
    for warning in (*plan.warnings, *find_setting_warnings(settings), *find_command_hints(settings)):
        _print_line(WARNING_PREFIX + warning)
    print_lines(NOTE_PREFIX + note for note in plan.notes)
    is_half_secured = settings.tls.mode == "prefer" and not (is_being_secured or settings.gossip.allow)
    if plan.is_open or is_half_secured:
        option = "--set tls.mode=require" if is_half_secured else "--secret"
        _print_line(
            f"{WARNING_PREFIX}anyone who can reach this node can join; secure the cluster with {option}"
        )


def _choose_credential(args: argparse.Namespace, target: InstallTarget) -> str | None:
    """Return the text to install for `--secret`: a pass if the target has one. Raises DeployError."""
    given = read_secret_text(args.secret)
    if given is None:
        return None
    credential = credential_for_local_host(given, read_installed_credential(target), args.secret)
    if credential.note:
        _print_line(credential.note)
    return credential.text


def _is_unit_running() -> bool:
    return systemd_unit.active_state() in ("active", "activating", "reloading")


def _print_line(line: str) -> None:
    print_lines([line])


def _track_pending_changes(target: InstallTarget, changed: Collection[str], is_dry_run: bool) -> set[str]:
    """Record `changed` as not yet applied to the service, and return what earlier runs left unapplied.

    The record lets the next run restart the service if this one is interrupted. A dry run records nothing.
    """
    before = (target.read_file(layout.PENDING_CHANGES_FILE) or "").split()
    if target.exists(layout.WATCHED_CHECKS_FILE) and not restart_checks.is_drained():
        before.append(layout.SETTINGS_FILE)  # the operator may have corrected it, or a variable, by hand
    if changed and not is_dry_run:
        target.apply(layout.Resource("file", layout.PENDING_CHANGES_FILE, "\n".join([*before, *changed])))
    return {*before}


def _print_manual_start(location: ProgramLocation, args: argparse.Namespace) -> str:
    """Print the commands that start the node without systemd, and return NO_SYSTEMD."""
    advice = "After installing, start" if args.dry_run else "Start"
    _print_line(f"systemd is not running on this host. {advice} the node with:")
    print_lines(f"    {line}" for line in systemd_unit.manual_start_commands(location.unit_text()))
    return NO_SYSTEMD


def _remove(paths: Iterable[str], args: argparse.Namespace, target: InstallTarget) -> None:
    """Remove each path (or the service user) and print a line for it. `--dry-run` only prints."""
    for path in paths:
        if not args.dry_run:
            target.remove(path)
        _print_line(f"{'would remove' if args.dry_run else 'removed'} {_describe_path(path)}")


def _has_unused_copy(target: InstallTarget) -> bool:
    """Return whether the target has a copy other than the running program, even if /opt is a symlink."""
    return target.exists(f"{COPY_DIR}/{VERSION_FILE}") and not target.locate(COPY_DIR).samefile(ROOT)


def _describe_path(path: str) -> str:
    """Return a resource's path for a message, or "the user gossipd" for the service user."""
    return f"the user {path}" if path == layout.USER else path


def uninstall(args: argparse.Namespace, target: InstallTarget) -> str:
    """Stop the service and remove its program and unit; with `--purge`, also its settings, data and user.

    Returns REMOVED or PACKAGE_STAYS, or "" for a dry run or if nothing is installed. Raises DeployError.
    """
    parts = (*layout.UNINSTALL_PATHS, *(layout.PURGE_PATHS if args.purge else ()))
    found = [*filter(target.exists, parts)]
    if not found:
        _print_line("gossipd is not installed")
        return ""
    target.has_begun = not args.dry_run
    has_unit = target.is_live_system and systemd_unit.has_systemd() and not args.dry_run
    if has_unit and _is_unit_running():
        systemd_unit.control_unit("stop")
        _print_line("stopped the service")
    if has_unit and args.purge:  # leftover child processes would prevent removing the user
        with suppress(DeployError):  # the unit is unloaded if it has no processes
            run_tool("systemctl", "kill", "--signal=KILL", "gossipd")
    _remove(found, args, target)
    if has_unit:
        run_tool("systemctl", "daemon-reload")
    has_package = target.locate(layout.PACKAGE_DIR).exists()
    if has_package:
        _print_line("the Debian package is still installed; remove it with `apt remove gossipd`")
    if not args.purge and target.exists(layout.DATA_DIR):
        _print_line(f"kept {layout.CONFIG_DIR} and {layout.DATA_DIR}; use --purge to remove them")
    if args.dry_run:
        return ""
    return PACKAGE_STAYS if has_package else REMOVED


# Choosing the copy of gossipd that the service runs.


class ProgramLocation(NamedTuple):
    """Where the service finds its interpreter, gossipd and the manual.

    `is_copy` is true if gossipd must be copied to `directory`, and false if the running program is used in
    place.
    """

    python: Path
    directory: Path
    manual: Path
    is_copy: bool

    def unit_text(self) -> str:
        """Return the systemd unit that runs gossipd from this location."""
        return render_systemd_unit(self.python, self.directory, self.manual)

    def launcher_text(self) -> str:
        """Return the script that is installed as the `gossipd` command."""
        return _LAUNCHER_TEMPLATE.format(python=self.python, minor=_MINOR, directory=str(self.directory))


def choose_location(target: InstallTarget) -> ProgramLocation:
    """Choose what the service runs: this program in place if the service can read it, otherwise a copy.

    Raises DeployError if a copy is needed and the target has no matching Python.
    """
    interpreter = python_executable()
    copy_dir = Path(COPY_DIR)
    if target.is_live_system and copy_dir != ROOT:
        needed_paths = [
            interpreter,
            interpreter.resolve(),
            Path(sys.base_prefix),
            *list_installed_files().values(),
            *list_bundled_files().values(),  # in place, commands read these instead of the originals
            *dependency_files().values(),
        ]
        if not any(map(is_hidden, needed_paths)):
            return ProgramLocation(python=interpreter, directory=ROOT, manual=MANUAL_DIR, is_copy=False)
    manual = copy_dir / "gossip" / "manual"
    return ProgramLocation(python=_system_python(target), directory=copy_dir, manual=manual, is_copy=True)


def is_hidden(path: Path) -> bool:
    """Return whether the service, a separate user without home or /tmp access, is unable to read `path`."""
    path = path.absolute()
    return not path.stat().st_mode & stat.S_IROTH or _is_inaccessible(path.parent)


@cache
def _is_inaccessible(directory: Path) -> bool:
    """Return whether a directory or an ancestor is hidden by the unit, or not searchable by other users."""
    if directory in _HIDDEN_DIRS or not directory.stat().st_mode & stat.S_IXOTH:
        return True
    return directory != directory.parent and _is_inaccessible(directory.parent)


def _system_python(target: InstallTarget) -> Path:
    """Return the target's system Python with this interpreter's minor version. Raises DeployError.

    The version must match because compiled extension modules are copied.
    """
    name = f"python3.{_MINOR}"
    for directory in _SYSTEM_BIN_DIRS:
        python = Path(directory, name)
        if target.is_live_system:
            if python.exists() and not is_hidden(python.resolve()):  # it may be a link into a home directory
                return python
        elif target.exists(str(python)):
            return python
    if target.is_live_system:
        detail = f"the service cannot use the Python in {sys.base_prefix}"
    else:
        detail = f"not found in {target.root}"
    raise DeployError(f"expected {name} in {' or '.join(_SYSTEM_BIN_DIRS)}; {detail}")

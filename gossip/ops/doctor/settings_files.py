"""The part of `doctor` that asks a running node whether its settings files would still load.

The node judges, because the doctor may lack its options, its environment variables and its rights.
"""

from collections.abc import Iterator, Sequence
from pathlib import Path

import msgspec
from msgspec.structs import replace

from gossip.common.config.loader import list_invalid_values
from gossip.common.control.client import ControlClient
from gossip.common.util.process_environment import read_environment
from gossip.core.text import printable
from gossip.ops.deploy.systemd_unit import find_missing_environment_files, read_restart_environment
from gossip.ops.doctor.findings import Finding, report_problem
from gossip.server.api import FilesVerdict, Problem
from gossip.server.problems.remedies import quote_command
from gossip.version import __version__


def request_verdict(node: ControlClient, version: str) -> FilesVerdict:
    """Let the node judge its files, with the variables of its next start if it is the system service.

    A node of another `version` will restart as this one, which may refuse what that node accepts.
    """
    environment = read_restart_environment(node.pid)
    reply = node.request(do="check_files", environment=environment)
    verdict = msgspec.convert(reply["verdict"], FilesVerdict)
    environment = environment or read_environment(node.pid)
    if version == __version__ or verdict.errors or environment is None:
        return verdict
    return replace(verdict, errors=tuple(list_invalid_values(verdict.paths, environment)))


def describe_checked_files(verdict: FilesVerdict) -> str:
    """Return what a finding that the running settings are valid may say about their files."""
    if not verdict.paths:
        return "no file was checked"
    loads = f"{', '.join(verdict.paths)} would still load"
    return f"{loads}, with edits that await a reload or restart" if verdict.is_edited else loads


def report_unchecked_files(named: Sequence[Path], verdict: FilesVerdict) -> Iterator[Finding]:
    """Yield a note for each of the absolute paths in `named` that the running node does not read."""
    if verdict.errors or not verdict.paths:  # then no finding says that any file would load
        return
    checked = {Path(path).resolve() for path in verdict.paths}
    for file in named:
        if file.resolve() not in checked:
            found = f"the running node does not read {printable(str(file))}, so that file was not checked"
            yield Finding("note", "settings", found, f"run {quote_command('--check-config --config FILE')}")


def report_environment_files(pid: int) -> Iterator[Finding]:
    """Fail for each missing file without which systemd would not start the node `pid` again."""
    for path in find_missing_environment_files(pid):
        found = f"a restart would fail, because the service's EnvironmentFile {printable(path)} is missing"
        remedy = "restore the file, or remove its line with `systemctl edit gossipd`"
        yield Finding("fail", "settings", found, remedy)


def report_files(verdict: FilesVerdict, problems: Sequence[Problem]) -> Iterator[Finding]:
    """Fail for each error that would prevent a restart, and note hints and the edits that look wrong.

    An error is left out if one of the node's `problems` has it, and that problem needs fixing too.
    """
    reload = quote_command("reload")
    failures = [each for each in problems if report_problem(each).severity == "fail"]
    for error in verdict.errors:
        if verdict.is_uncertain:
            found = f"the node's files need a variable that the running node lacks: {error}"
            yield Finding("note", "settings", found, "set it for the node's next start; a reload cannot")
        elif not any(error in each.detail for each in failures):
            found = f"a restart would fail, because the node's files would not load now: {error}"
            yield Finding("fail", "settings", found, f"correct the error, then run {reload}")
    yield from (Finding("note", "settings", hint) for hint in verdict.hints)
    for warning in verdict.warnings:
        found = f"an edit that is not in effect yet looks wrong: {warning}"
        yield Finding("note", "settings", found, f"unless this is intended, correct it before {reload}")

"""The part of `doctor` that asks a running node whether its settings files would still load.

The node judges, because the doctor may lack its options, its environment variables and its rights.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from pathlib import Path

import msgspec

from gossip.common.control.client import ControlClient, InvalidRequestError
from gossip.core.text import printable
from gossip.ops.doctor.findings import Finding
from gossip.server.api import FilesVerdict, Problem
from gossip.server.problems.remedies import quote_command


def request_files_verdict(node: ControlClient) -> FilesVerdict:
    """Return the node's verdict, or an empty one if the node is too old to give any."""
    try:
        return msgspec.convert(node.request(do="check_files")["verdict"], FilesVerdict)
    except InvalidRequestError:
        return FilesVerdict()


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


def report_files(verdict: FilesVerdict, problems: Sequence[Problem]) -> Iterator[Finding]:
    """Yield a note for each fault of the files, unless the node's `problems` already include it."""
    reload = quote_command("reload")
    for error in verdict.errors:
        if not any(error in each.detail for each in problems):
            found = f"the node's files would not load now: {error}"
            yield Finding("note", "settings", found, f"correct the error before a restart, then run {reload}")
    for warning in verdict.warnings:
        found = f"an edit that is not in effect yet looks wrong: {warning}"
        yield Finding("note", "settings", found, f"unless this is intended, correct it before {reload}")

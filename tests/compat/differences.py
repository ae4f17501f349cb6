"""The intended differences from the latest release, which `differences.toml` lists with their upgrade steps.

A comparison describes each difference that it finds in one line, and passes those lines to `assert_listed`.
"""

import json
import re
from collections.abc import Iterable, Sequence
from pathlib import Path

import msgspec

from tests.compat.released_version import PREVIOUS
from tests.support.processes import ROOT


class Difference(msgspec.Struct, forbid_unknown_fields=True):
    """Words from an upgrade step in the changelog, and the patterns of the lines that the step explains."""

    upgrade_step: str
    lines: list[str]


class _File(msgspec.Struct, forbid_unknown_fields=True):
    difference: list[Difference] = []


LISTED = msgspec.toml.decode(Path(__file__).with_suffix(".toml").read_bytes(), type=_File).difference


def read_upgrade_steps(changelog: str) -> str:
    """Return the Upgrading sections of the entries after the baseline, as one line."""
    newer = changelog[: changelog.index(f"\n## {PREVIOUS.version},")]
    sections = re.findall(r"^### Upgrading\n(.*?)(?=^###? |\Z)", newer, re.MULTILINE | re.DOTALL)
    return " ".join(" ".join(sections).split())


def find_missing_steps(listed: Iterable[Difference], changelog: str) -> list[str]:
    """Return the quotations that are empty, or in no upgrade step since the baseline."""
    steps = read_upgrade_steps(changelog)
    quotations = (" ".join(each.upgrade_step.split()) for each in listed)
    return [words for words in quotations if not words or words not in steps]


def assert_listed(
    source: str, found: Iterable[str], listed: Sequence[Difference] = LISTED, changelog: str = ""
) -> None:
    """Fail unless the differences that the comparison `source` has found are exactly those listed for it."""
    prefix = f"{source}: "
    lines = [prefix + line for line in dict.fromkeys(found)]
    relevant = [each for each in listed if any(pattern.startswith(prefix) for pattern in each.lines)]
    missing = find_missing_steps(relevant, changelog or (ROOT / "CHANGELOG.md").read_text())
    assert not missing, f"the changelog has no such upgrade step: {missing}"

    patterns = [pattern for each in relevant for pattern in each.lines if pattern.startswith(prefix)]
    unlisted = [line for line in lines if not any(_matches(pattern, line) for pattern in patterns)]
    assert not unlisted, (
        f"this differs from {PREVIOUS.version}. If users gain, write the upgrade step in the changelog, and "
        f"add to tests/compat/differences.toml:\n\n{_format_entry(unlisted)}"
    )
    stale = [pattern for pattern in patterns if not any(_matches(pattern, line) for line in lines)]
    assert not stale, f"these do not occur; remove them from tests/compat/differences.toml: {stale}"


def _matches(pattern: str, line: str) -> bool:
    return re.fullmatch(".*".join(map(re.escape, pattern.split("*"))), line, re.DOTALL) is not None


def _format_entry(lines: Iterable[str]) -> str:
    quoted = "".join(f"    {json.dumps(line, ensure_ascii=False)},\n" for line in lines)
    return f'[[difference]]\nupgrade_step = ""\nlines = [\n{quoted}]\n'

"""An upgrade rehearsal: the same deployment gives its users the same on the previous release and today.

Three deployments go through `rehearsal/steps.py` side by side. The reference stays on the release, the second
runs today's code from the start, and the third is upgraded in place. Until its upgrade, the third also shows
that two runs of one version are equal.

`REHEARSE=OLD..NEW` compares two commits of `released/` instead, and fails with all their differences.
"""

import json
import os
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from difflib import ndiff

import pytest

from tests.compat.differences import LISTED, assert_listed
from tests.compat.rehearsal.deployment import Deployment
from tests.compat.rehearsal.observer import Observer
from tests.compat.rehearsal.steps import STEPS
from tests.compat.released_version import PREVIOUS, unpack
from tests.support.processes import ROOT


def rehearse(site):
    """Return what the users get, by step."""
    observer = Observer(site)
    results = {}
    for step in STEPS:
        step(site)
        site.settle()
        results[step.__name__] = [
            f"{kind}: {line}" for kind, lines in observer.observe().items() for line in lines
        ]
        site.write("results.json", json.dumps(results, indent=1))  # to read after a failure
    return results


def compare(reference, results, steps):
    """Yield the lines that only the release has (-), and those that only the results have (+)."""
    for step in steps:
        changes = ndiff(reference[step], results[step])
        yield from (f"{step}: {line}" for line in changes if line.startswith(("-", "+")))


@pytest.mark.timeout(1200)
def test_users_get_the_same_as_from_the_previous_release(tmp_path):
    old, new, listed = unpack(PREVIOUS.commit), ROOT, LISTED
    if commits := os.environ.get("REHEARSE"):
        old, new = map(unpack, commits.split(".."))
        listed = []
    versions = {"reference": (old, old), "fresh": (new, new), "upgraded": (old, new)}
    with ExitStack() as end, ThreadPoolExecutor(len(versions)) as pool:
        sites = [Deployment(tmp_path / name, *codes, end) for name, codes in versions.items()]
        reference, fresh, upgraded = pool.map(rehearse, sites)

    steps = [*reference]
    upgrade = steps.index("upgrade")
    assert not [*compare(reference, upgraded, steps[:upgrade])], "two runs of the release differ"
    found = [
        *(f"fresh, {line}" for line in compare(reference, fresh, steps)),
        *(f"upgraded, {line}" for line in compare(reference, upgraded, steps[upgrade:])),
    ]
    assert_listed("rehearsal", found, listed)


@pytest.mark.parametrize(
    ("lines", "changes"), [("ab", []), ("a", ["- b"]), ("abb", ["+ b"]), ("ba", ["+ b", "- b"])]
)
def test_missing_repeated_and_reordered_lines_are_differences(lines, changes):
    found = compare({"start": ["a", "b"]}, {"start": [*lines]}, ["start"])
    assert [*found] == [f"start: {change}" for change in changes]

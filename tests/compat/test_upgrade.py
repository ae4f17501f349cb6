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

from tests.compat.rehearsal.deployment import Deployment
from tests.compat.rehearsal.observer import Observer
from tests.compat.rehearsal.steps import STEPS
from tests.compat.released_version import PREVIOUS, unpack
from tests.support.processes import ROOT

# By step and reason: the lines that only the release has (-), and those that only today's code has (+).
# Each must occur, so empty this table when a release is frozen.
INTENDED = {}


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


def find_surprises(reference, results, intended):
    """Yield each difference that is not intended, and each intended one that is missing."""
    for step, lines in reference.items():
        expected = [line for group in intended.get(step, {}).values() for line in group]
        for line in ndiff(lines, results[step]):
            if line in expected:
                expected.remove(line)
            elif line.startswith(("-", "+")):
                yield f"{step}: {line}"
        yield from (f"{step}: intended, but missing: {line}" for line in expected)


@pytest.mark.timeout(1200)
def test_users_get_the_same_as_from_the_previous_release(tmp_path):
    old, new, intended = unpack(PREVIOUS.commit), ROOT, INTENDED
    if commits := os.environ.get("REHEARSE"):
        old, new = map(unpack, commits.split(".."))
        intended = {}
    versions = {"reference": (old, old), "fresh": (new, new), "upgraded": (old, new)}
    with ExitStack() as end, ThreadPoolExecutor(len(versions)) as pool:
        sites = [Deployment(tmp_path / name, *codes, end) for name, codes in versions.items()]
        reference, fresh, upgraded = pool.map(rehearse, sites)

    steps = [*reference]
    since_upgrade = {step: intended.get(step, {}) for step in steps[steps.index("upgrade") :]}
    surprises = [
        *(f"fresh, {each}" for each in find_surprises(reference, fresh, intended)),
        *(f"upgraded, {each}" for each in find_surprises(reference, upgraded, since_upgrade)),
    ]
    assert not surprises, "\n".join(["users get something else:", *surprises])


def test_repeated_reordered_and_missing_lines_are_surprises():
    reference = {"start": ["a", "b"]}
    intended = {"start": {"a reason": ["+ c"]}}
    assert not [*find_surprises(reference, {"start": ["a", "b", "c"]}, intended)]
    for lines in ("ab", "ac", "bac", "abcc"):
        assert [*find_surprises(reference, {"start": [*lines]}, intended)]

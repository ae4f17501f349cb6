"""Remove a tag, check or service from a host once it is deleted from the host's line in a machines file.

The settings file may also have entries that were added by hand, by `--tag`, or by another machines file, and
those must stay. So the host records which machines file has set each entry, and only that file removes it.
"""

from __future__ import annotations

import json
import os
from collections.abc import Collection
from typing import NamedTuple

import msgspec

from gossip.ops.deploy import DeployError, layout
from gossip.ops.deploy.bootstrap import LISTING_VARIABLE
from gossip.ops.deploy.target import InstallTarget


class ListedEntries(NamedTuple):
    """The keys that this run removes, and the new text of the record, or None if it stays as it is."""

    deleted: list[str]
    record: str | None


def track_listed_entries(target: InstallTarget, given: Collection[str]) -> ListedEntries:
    """Compare the target's record with its line, if any. `given` has all keys that this run sets.

    Raises DeployError.
    """
    try:
        before = msgspec.json.decode(target.read_file(layout.LISTED_FILE) or "{}", type=dict[str, str])
    except ValueError as error:
        raise DeployError(f"{layout.LISTED_FILE}: {error}; delete the file") from None
    file, *keys = json.loads(os.environ.get(LISTING_VARIABLE, "[]")) or [None]
    deleted = [key for key in before if before[key] == file and key not in given]
    after = {key: before[key] for key in before if key not in {*given, *deleted}} | dict.fromkeys(keys, file)
    return ListedEntries(deleted, None if after == before else json.dumps(after, indent=2))

"""Remove a tag, check or service from a host once it is deleted from the host's line in a machines file.

The settings file may also have entries that were added by hand, by `--tag`, or by another machines file, and
those must stay. A line may also set just one key of a check that is defined elsewhere. So the host records
which file has set each part of an entry, and only that file removes the part. Whatever else the line lacks
stays, with a note.
"""

import json
import os
import shlex
from collections.abc import Mapping
from typing import Final, NamedTuple

import msgspec

from gossip.core.settings import OPEN_TABLES
from gossip.core.text import printable
from gossip.ops.deploy import DeployError, layout
from gossip.ops.deploy.bootstrap import LISTING_VARIABLE
from gossip.ops.deploy.target import InstallTarget

# The part without which an entry is invalid or means something else. A tag has only one, nameless part.
_MAIN_PARTS: Final = {"checks": "run", "services": "tags"}
_Record = dict[str, dict[str, str]]  # the machines file that has set each part, by the entry's key


class ListedEntries(NamedTuple):
    """What a host's line means for the entries that the host already has."""

    reduced: dict[str, object]  # what is left of each entry that loses a part; "" if nothing is
    warnings: list[str]
    notes: list[str]
    record: str | None  # the new text of the record, or None if it stays as it is


def split_entry(key: str, value: object) -> dict[str, object]:
    """Return the parts of a tag, check or service by name. A removed entry or another setting has none."""
    if key.partition(".")[0] not in OPEN_TABLES or value == "":
        return {}
    return dict(value) if isinstance(value, Mapping) else {_name_main_part(key): value}


def track_listed_entries(
    target: InstallTarget, before: Mapping[str, object], given: Mapping[str, object]
) -> ListedEntries:
    """Compare the values `before` of the target's settings file with the host's line, if there is one.

    `given` has what this run sets, by the line or by options. Raises DeployError.
    """
    try:
        former = msgspec.json.decode(target.read_file(layout.LISTED_FILE) or "{}", type=_Record)
    except ValueError as error:
        raise DeployError(f"{layout.LISTED_FILE}: {error}; delete the file") from None
    listing = json.loads(os.environ.get(LISTING_VARIABLE, "[]"))
    file, listed = listing or ("", {})
    record: _Record = {}
    reduced: dict[str, object] = {}
    removed: list[str] = []
    notes: list[str] = []
    for key, value in before.items():
        parts = split_entry(key, value)
        table = given.get(key, {})
        if not isinstance(table, Mapping):  # any other value replaces the whole entry
            continue
        owners = {name: former.get(key, {}).get(name) for name in parts if name not in table}
        deleted = [name for name in owners if owners[name] == file]
        main = _name_main_part(key)
        if main in deleted and key not in given and len(deleted) < len(parts):
            deleted = []  # someone else has added to the entry
        record[key] = {name: owner for name, owner in owners.items() if owner and name not in deleted}
        if deleted:
            reduced[key] = {name: parts[name] for name in parts if name not in deleted} or ""
            is_whole = not reduced[key] and key not in given
            removed += [key] if is_whole else [f"{key}.{name}" for name in deleted]
        staying = [name for name in owners if name not in deleted]
        if key in given:  # a line that only tunes a check is not expected to have its `run`
            notes += [_describe_unlisted_part(key, name) for name in staying if name != main]
        elif staying:
            notes.append(_describe_unlisted(key))
    if file:
        for key, names in listed.items():
            record.setdefault(key, {}).update(dict.fromkeys(names, file))
    record = {key: record[key] for key in record if record[key]}
    return ListedEntries(
        reduced=reduced,
        warnings=[f"removing {printable(key)}, which is no longer in the machines file" for key in removed],
        notes=notes if listing else [],
        record=None if record == former else json.dumps(record, indent=2),
    )


def _name_main_part(key: str) -> str:
    return _MAIN_PARTS.get(key.partition(".")[0], "")


def _describe_unlisted_part(key: str, name: str) -> str:
    return printable(
        f"{key}.{name} is not in the machines file, but stays; to remove it, edit {layout.SETTINGS_FILE}"
    )


def _describe_unlisted(key: str) -> str:
    removal = shlex.quote(f"{key}=")
    return printable(
        f"{key} is not in the machines file, but stays; to remove it, add {removal} to the host's line"
    )

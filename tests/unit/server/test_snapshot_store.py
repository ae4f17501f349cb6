"""The snapshot file: it loads after any interrupted save, and a damaged file is never overwritten."""

import errno
import hashlib
import json
import os
import random
import re
import shutil
import signal
import subprocess
import sys
import time
import tracemalloc
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from gossip.core.membership.local_node import Identity, ManualOverride
from gossip.core.snapshot import PersistedMember, PersistedTombstone, Snapshot
from gossip.core.wire.address import Address
from gossip.core.wire.entry import Entry
from gossip.core.wire.record import sign_record
from gossip.server.net.signatures import Ed25519
from gossip.server.snapshot_file import SnapshotStoreError
from gossip.server.snapshot_store import DamagedSnapshotError, SnapshotStore
from tests.support import launch
from tests.support.peers import no_descriptor_leak
from tests.support.processes import ROOT

ADDRESS = Address("127.0.0.1", 5001)
SIX = Address("::1", 5001)
SECRET = bytes(range(32))
SAID = sign_record(SIX, 1_630_281_124_000, 7, "web \u00fc", {"role": "db"}, "prod", SECRET, Ed25519())


@pytest.fixture(autouse=True)
def closes_its_files() -> Iterator[None]:
    with no_descriptor_leak():
        yield


@pytest.fixture
def store(tmp_path: Path) -> Iterator[SnapshotStore]:
    with_lock = SnapshotStore(str(tmp_path), ADDRESS)
    yield with_lock
    with_lock.close()


def snapshot(last: int, members: int = 2, address: Address = ADDRESS) -> Snapshot:
    return Snapshot(
        address,
        Identity(SECRET, last),
        tuple(
            PersistedMember(Entry(Address("10.0.0.1", 1 + i), 1_630_281_124 + i, i % 10), None, "join")
            for i in range(members)
        ),
        (
            PersistedTombstone(SIX, "refused", 12.5, 99.25, 3, SAID.entry, SAID),
            PersistedTombstone(Address("10.0.0.9", 9), "blocked", 12.5, None, 0, None, None),
        ),
    )


OLD, NEW = snapshot(1), snapshot(2, members=50)


def files(directory: Path) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in directory.iterdir() if path.suffix != ".lock"}


def set_aside(store: SnapshotStore, data: bytes) -> str:
    """Write `data` as the snapshot and load it. Assert that it is set aside intact; return the reason."""
    store.path.write_bytes(data)
    with pytest.raises(DamagedSnapshotError) as damaged:
        store.load()
    assert damaged.value.moved_to.read_bytes() == data
    assert not store.path.exists()
    assert store.load() is None
    damaged.value.moved_to.unlink()
    return str(damaged.value)


# Round trips.


@pytest.mark.parametrize("address", [ADDRESS, SIX])
def test_what_was_saved_is_loaded_also_by_the_next_process(tmp_path: Path, address: Address) -> None:
    directory = tmp_path / "made" / "as needed"
    store = SnapshotStore(str(directory), address)
    assert store.load() is None
    for expected in (snapshot(1, 3, address), snapshot(0, 0, address), snapshot(2, 500, address)):
        store.save(expected)
        assert store.load() == expected
    store.close()
    again = SnapshotStore(str(directory), address)
    assert again.load() == expected
    assert list(files(directory)) == [store.path.name]
    again.close()


# Crashes.


class Crash(BaseException):
    """Simulates the end of the process during a system call."""


class HalfWritten:
    """A file whose write stops half-way."""

    def __init__(self, file: Any, error: BaseException) -> None:
        self._file, self._error = file, error

    def __enter__(self) -> HalfWritten:
        return self

    def __exit__(self, *_: object) -> None:
        self._file.close()

    def write(self, data: bytes) -> None:
        self._file.write(data[: len(data) // 2])
        raise self._error


@pytest.mark.parametrize("error", [OSError(errno.ENOSPC, "No space left on device"), Crash()])
@pytest.mark.parametrize("step", ["open", "write", "fsync", "replace", "open 2", "fsync 2"])
def test_a_save_that_stops_at_any_step_leaves_a_file_that_loads(
    store: SnapshotStore, monkeypatch: pytest.MonkeyPatch, step: str, error: BaseException
) -> None:
    store.save(OLD)
    name, _, nth = step.partition(" ")
    replaced = "fdopen" if name == "write" else name
    real, calls = getattr(os, replaced), []

    def broken(*args: Any, **more: Any) -> Any:
        calls.append(args)
        if name == "write":
            return HalfWritten(real(*args, **more), error)
        if len(calls) < int(nth or 1):
            return real(*args, **more)
        raise error

    monkeypatch.setattr(os, replaced, broken)
    with pytest.raises(type(error)):
        store.save(NEW)
    monkeypatch.undo()
    assert calls
    assert store.load() == (NEW if nth else OLD)  # the second ones come after the rename
    store.save(NEW)
    assert store.load() == NEW


SAVE_FOR_EVER = """
import sys
from msgspec.structs import replace
from gossip.core.wire.address import Address
from gossip.core.membership.local_node import Identity
from gossip.server.snapshot_store import SnapshotStore

store = SnapshotStore(sys.argv[1], Address("127.0.0.1", 5001))
kept = store.load()
for number in range(kept.identity.latest_ms + 1, 2**63):
    identity = Identity(kept.identity.secret, number)
    store.save(replace(kept, identity=identity, members=kept.members[: number % 300]))
    print(number, flush=True)
"""


def test_sigkill_during_saves_leaves_the_last_finished_snapshot_or_the_next(tmp_path: Path) -> None:
    rng = random.Random(5)
    command = [sys.executable, "-c", SAVE_FOR_EVER, str(tmp_path)]
    for begin in range(0, 20_000, 1000):
        store = SnapshotStore(str(tmp_path), ADDRESS)
        store.save(snapshot(begin, members=300))
        store.close()
        with launch.start(command, cwd=ROOT, stdout=subprocess.PIPE) as child:
            assert child.stdout is not None
            output = child.stdout.readline()
            time.sleep(rng.uniform(0, 0.01))  # somewhere during the following saves
            child.kill()
            output += child.stdout.read()
        assert child.returncode == -signal.SIGKILL, "the child failed by itself"
        finished = int(output.split()[-1])
        store = SnapshotStore(str(tmp_path), ADDRESS)
        expected = store.load()
        assert expected is not None
        last = expected.identity.latest_ms
        assert last in (finished, finished + 1)
        assert expected == snapshot(last, members=last % 300)
        store.close()


# Damage.


def test_a_file_cut_at_any_length_is_set_aside(store: SnapshotStore) -> None:
    store.save(OLD)
    whole = store.path.read_bytes()
    for length in range(len(whole) - 1):
        assert set_aside(store, whole[:length])
    store.path.write_bytes(whole[:-1])  # only the final newline is lost, which carries no data
    assert store.load() == OLD


def test_a_file_with_any_byte_changed_is_set_aside(store: SnapshotStore) -> None:
    store.save(OLD)
    whole = store.path.read_bytes()
    for at in range(len(whole)):
        for bit in (1, 0x20, 0x80):
            changed = whole[:at] + bytes([whole[at] ^ bit]) + whole[at + 1 :]
            if not re.search(rb'^[^\n]*"version":[3-9],', changed):  # that looks like a newer format
                assert set_aside(store, changed)


@given(
    st.binary(max_size=200) | st.recursive(st.none() | st.text(), st.lists).map(json.dumps).map(str.encode)
)
@settings(deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture])
def test_file_of_another_format_is_set_aside(store: SnapshotStore, data: bytes) -> None:
    assert set_aside(store, data)


def signed(body: bytes, **header: object) -> bytes:
    head = {"format": "gossipd snapshot", "version": 2, "sha256": hashlib.sha256(body).hexdigest(), **header}
    return json.dumps(head).encode() + b"\n" + body + b"\n"


def body_of(store: SnapshotStore, expected: Snapshot) -> bytes:
    store.save(expected)
    return store.path.read_bytes().split(b"\n")[1]


@pytest.mark.parametrize(
    ("expected", "header", "change", "reason"),
    [
        (OLD, {"version": 1}, (b"", b""), "version 1"),
        (OLD, {"format": "another"}, (b"", b""), "'another'"),
        (OLD, {"sha256": "0" * 64}, (b"", b""), "digest"),
        (OLD, {}, (b"10.0.0.1", b"0.0.0.0"), "unspecified"),
        (OLD, {}, (b"10.0.0.9", b"10.0.0.09"), "leading zeros"),
        (OLD, {}, (b'"members"', b'"Members"'), "members"),
        (OLD, {}, (b"127.0.0.1", b"\xff\xfe"), "utf-8"),
    ],
)
def test_intact_file_with_invalid_contents_is_set_aside(
    store: SnapshotStore,
    expected: Snapshot,
    header: dict[str, object],
    change: tuple[bytes, bytes],
    reason: str,
) -> None:
    body = body_of(store, expected)
    assert set_aside(store, signed(body.replace(*change), **header))
    store.path.write_bytes(signed(body.replace(*change), **header))
    with pytest.raises(DamagedSnapshotError, match=f"(?i){reason}"):
        store.load()


def test_file_of_a_newer_format_is_refused_and_left_alone(store: SnapshotStore) -> None:
    data = signed(body_of(store, OLD), version=3, compression="none")
    store.path.write_bytes(data)
    with pytest.raises(SnapshotStoreError, match="has format version 3, but this release reads only 2"):
        store.load()
    assert store.path.read_bytes() == data


def test_file_from_before_overrides_existed_is_loaded(store: SnapshotStore) -> None:
    by_hand = {"node.state": ManualOverride("7", "0"), "tags.role": ManualOverride("db", "")}
    store.save(replace(OLD, identity=replace(OLD.identity, overrides=by_hand)))
    expected = store.load()
    assert expected is not None and expected.identity.overrides == by_hand
    body = json.loads(body_of(store, OLD))
    del body["identity"]["by_hand"]
    store.path.write_bytes(signed(json.dumps(body).encode()))
    assert store.load() == OLD


def test_damaged_files_do_not_overwrite_each_other(store: SnapshotStore, tmp_path: Path) -> None:
    (tmp_path / "127.0.0.1_5001.damaged-2").symlink_to("nowhere")
    for data in (b"first", b"second", b"third"):
        store.path.write_bytes(data)
        with pytest.raises(DamagedSnapshotError):
            store.load()
        store.save(OLD)
    (tmp_path / "127.0.0.1_5001.damaged-2").unlink()
    assert sorted(files(tmp_path).values())[:3] == [b"first", b"second", b"third"]
    assert store.load() == OLD


# Unusable directories, and the lock.


@pytest.mark.parametrize("directory", ["file", "file/below", "~no-such-user-here/x", "a\0b", "x" * 300])
def test_unusable_directory_gives_a_one_line_error(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, directory: str
) -> None:
    (tmp_path / "file").write_text("")
    monkeypatch.chdir(tmp_path)
    with pytest.raises(SnapshotStoreError, match=r"node\.data_dir = .*cannot be used") as error:
        SnapshotStore(directory, ADDRESS)
    assert "\n" not in str(error.value)


def test_file_that_can_be_neither_read_nor_set_aside_gives_a_one_line_error(
    store: SnapshotStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    store.path.mkdir()
    with pytest.raises(SnapshotStoreError, match=r"^\S+json: cannot be read \(Is a directory\)$"):
        store.load()
    store.path.rmdir()
    store.path.write_bytes(b"damaged")
    monkeypatch.setattr(os, "replace", lambda *_: os.rmdir("/proc"))
    with pytest.raises(SnapshotStoreError, match=r"^\S+json: damaged, and cannot be quarantined \([^\n]+\)$"):
        store.load()
    assert store.path.read_bytes() == b"damaged"


def test_other_users_cannot_lock_a_new_directory_or_its_lock_file(tmp_path: Path) -> None:
    SnapshotStore(str(tmp_path / "data"), ADDRESS).close()
    directory, (lock,) = tmp_path / "data", (tmp_path / "data").iterdir()
    assert [path.stat().st_mode & 0o777 for path in (directory, lock)] == [0o700, 0o600]


def test_nobody_else_can_read_the_secret_key(store: SnapshotStore) -> None:
    before = os.umask(0)
    try:
        store.save(OLD)
    finally:
        os.umask(before)
    assert store.path.stat().st_mode & 0o777 == 0o600


def test_restored_files_with_loose_modes_are_made_private(tmp_path: Path) -> None:
    store = SnapshotStore(str(tmp_path), ADDRESS)
    store.save(OLD)
    store.close()
    left = store.path.with_suffix(".tmp")  # by a power cut
    left.touch()
    for path in tmp_path.iterdir():
        path.chmod(0o644)
    with left.open("rb") as reading, closing(SnapshotStore(str(tmp_path), ADDRESS)) as again:
        assert store.path.stat().st_mode & 0o777 == 0o600
        assert store.path.with_suffix(".lock").stat().st_mode & 0o777 == 0o600
        again.save(OLD)
        assert again.load() == OLD
        assert reading.read() == b"", "one who opened the half-written file reads the key"
    assert store.path.stat().st_mode & 0o777 == 0o600


def test_lock_is_per_directory_and_address_and_held_until_close(tmp_path: Path) -> None:
    store = SnapshotStore(str(tmp_path), ADDRESS)
    with pytest.raises(SnapshotStoreError, match=r"in use by another process for 127\.0\.0\.1:5001; [^\n]+$"):
        SnapshotStore(str(tmp_path), ADDRESS)
    SnapshotStore(str(tmp_path), SIX).close()
    SnapshotStore(str(tmp_path / "other"), ADDRESS).close()
    store.close()
    again = SnapshotStore(str(tmp_path), ADDRESS)
    store.close()  # its descriptor number now belongs to the other store
    with pytest.raises(SnapshotStoreError, match="another process"):
        SnapshotStore(str(tmp_path), ADDRESS)
    again.close()


@pytest.mark.parametrize(
    ("size", "has_header", "reason"),
    [(2 * 10**9, True, "which is the limit"), (10**9, False, "malformed"), (10**7, True, "digest")],
)
def test_a_huge_file_is_set_aside_without_being_loaded(
    store: SnapshotStore, size: int, has_header: bool, reason: str
) -> None:
    store.path.touch()
    if has_header:
        store.save(OLD)
    os.truncate(store.path, size)
    tracemalloc.start()
    try:
        with pytest.raises(DamagedSnapshotError, match=reason) as damaged:
            store.load()
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 5 * 10**6
    assert damaged.value.moved_to.stat().st_size == size
    damaged.value.moved_to.unlink()


def test_a_snapshot_of_the_most_members_allowed_loads(store: SnapshotStore) -> None:
    store.save(replace(OLD, members=OLD.members[:1] * 100_000))
    assert len(store.load().members) == 100_000


@pytest.mark.parametrize("remove", [shutil.rmtree, lambda path: path.rename(path.with_name("moved"))])
def test_a_removed_directory_is_created_and_locked_again(tmp_path: Path, remove: Any) -> None:
    directory = tmp_path / "var" / "data"
    with closing(SnapshotStore(str(directory), ADDRESS)) as store:
        remove(directory.parent)
        store.save(OLD)
        assert store.load() == OLD
        assert directory.stat().st_mode & 0o777 == 0o700
        with pytest.raises(SnapshotStoreError, match="in use"):
            SnapshotStore(str(directory), ADDRESS)


def test_a_directory_that_another_process_has_created_again_is_left_alone(tmp_path: Path) -> None:
    directory = tmp_path / "data"
    with closing(SnapshotStore(str(directory), ADDRESS)) as store:
        shutil.rmtree(directory)
        with closing(SnapshotStore(str(directory), ADDRESS)), pytest.raises(OSError, match="another process"):
            store.save(OLD)
    assert not store.path.exists()

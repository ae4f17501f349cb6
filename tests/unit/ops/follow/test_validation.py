"""`gossipd follow --validate`: a rejected version neither stays in the file nor reaches `--exec`."""

from __future__ import annotations

import pytest

from gossip.ops.follow import FollowError, validation
from tests.support.follow_bench import THREE, TWO, Bench, look


@pytest.fixture(autouse=True)
def clock(monkeypatch):
    now = [0.0]
    monkeypatch.setattr(validation, "monotonic", lambda: now[0])
    return now


def start_follower(directory, *args):
    """Return a Bench whose validation fails while the output or the file `other` contains "typo"."""
    return Bench(directory, "--validate", f"sh -c 'cd {directory}; ! grep -qs typo out other'", *args)


def list_hidden(directory):
    return [path.name for path in directory.glob(".*")]


def test_a_typo_keeps_the_previous_file_until_its_repair(tmp_path, capsys):
    bench = start_follower(tmp_path)
    bench.show(look(TWO))
    bench.path.chmod(0o640)
    good = bench.template.read_text()
    bench.template.write_text(f"{good} typo")
    assert bench.show(look(TWO), look(TWO, THREE)) == ["5001,5002"] * 2
    assert (
        capsys.readouterr().err.count(f"status 1; {bench.path} keeps its previous content; will retry") == 1
    )
    assert bench.path.stat().st_mode & 0o777 == 0o640
    assert list_hidden(tmp_path) == [".out.pending"]

    bench.template.write_text(good)
    bench.show(look(TWO))
    assert (bench.count(), list_hidden(tmp_path)) == (1, [])
    assert (bench.show(look(THREE)), bench.count()) == (["5001,5003"], 2)


def test_a_rejected_first_version_leaves_no_file_and_is_retried_after_a_pause(tmp_path, clock):
    (tmp_path / "other").write_text("typo")
    bench = start_follower(tmp_path)
    assert bench.show(look(TWO)) == ["-"]
    (tmp_path / "other").unlink()
    assert bench.show(look(TWO)) == ["-"]
    clock[0] += 1
    assert bench.show(look(TWO)) == ["5001,5002"]
    assert (bench.count(), list_hidden(tmp_path)) == (1, [])


@pytest.mark.parametrize("previous", [b"", b"\xff\r\n"])
def test_once_fails_and_restores_the_exact_bytes(tmp_path, previous):
    bench = Bench(tmp_path, "--validate", "false", "--once")
    bench.path.write_bytes(previous)
    with pytest.raises(FollowError, match="--validate: false exited with status 1"):
        bench.show(look(TWO))
    assert (bench.path.read_bytes(), bench.count()) == (previous, 0)


def test_a_command_that_is_owed_after_a_restart_waits_for_validation(tmp_path, clock):
    Bench(tmp_path, "--exec", "false").show(look(TWO))
    (tmp_path / "other").write_text("typo")
    bench = start_follower(tmp_path)
    assert (bench.show(look(TWO)), bench.count()) == (["5001,5002"], 0)
    (tmp_path / "other").unlink()
    clock[0] += 1
    bench.show(look(TWO))
    assert (bench.count(), list_hidden(tmp_path)) == (1, [])


def test_a_server_that_reads_the_whole_directory_finds_only_comments_beside_the_output(tmp_path):
    bench = Bench(tmp_path, "--validate", f"sh -c '! grep -v ^# {tmp_path}/.out.*'")
    assert bench.show(look(TWO), look(THREE)) == ["5001,5002", "5001,5003"]

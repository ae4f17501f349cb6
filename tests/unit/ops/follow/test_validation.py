"""`gossipd follow --validate`: a rejected version neither stays in the file nor reaches `--exec`."""

import fcntl
import os
import shlex
import time
from contextlib import suppress
from itertools import count

import pytest

from gossip.ops.follow import FollowError, exec_command, undo_log, validation
from gossip.ops.follow.unproven import UnprovenMark
from tests.support.faulty_disk import fail_to_examine
from tests.support.follow_bench import THREE, TWO, Bench, look


@pytest.fixture(autouse=True)
def clock(monkeypatch):
    now = [0.0]
    monkeypatch.setattr(validation, "monotonic", lambda: now[0])
    monkeypatch.setattr(validation, "sleep", lambda seconds: now.append(now.pop() + seconds))
    return now


def start_follower(directory, *args):
    """Return a Bench whose validation fails while the output or the file `other` contains "typo"."""
    return Bench(directory, "--validate", f"sh -c 'cd {directory}; ! grep -qs typo out other'", *args)


def list_hidden(directory):
    return [path.name for path in directory.glob(".*")]


def test_a_disk_error_does_not_discard_the_undo_log(tmp_path):
    output = tmp_path / "out"
    with undo_log.on_trial(output, b"unvalidated", b"good"):
        pass
    with fail_to_examine(output), pytest.raises(OSError, match="Input/output"):
        undo_log.roll_back_unvalidated(output)
    assert undo_log.roll_back_unvalidated(output)
    assert output.read_bytes() == b"good"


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


def start_pair(directory, *args):
    """Return two Benches whose validation needs both outputs, and no "typo" in either."""
    check = f"sh -c 'cd {directory}; test -e a/out -a -e b/out && ! grep -q typo ?/out'"
    for name in "ab":
        (directory / name).mkdir(exist_ok=True)
    return [Bench(directory / name, "--validate", check, *args) for name in "ab"]


def test_a_bad_first_version_leaves_no_file(tmp_path):
    bench = start_follower(tmp_path)
    bench.template.write_text("typo")
    assert (bench.show(look(TWO)), list_hidden(tmp_path)) == (["-"], [".out.pending"])


def test_a_first_version_stays_if_the_validation_fails_without_it_too(tmp_path, clock, capsys):
    first, second = start_pair(tmp_path)
    assert (first.show(look(TWO)), first.count()) == (["5001,5002"], 0)
    assert "stays, because the validation fails without it too; will retry" in capsys.readouterr().err
    assert (second.show(look(TWO)), second.count()) == (["5001,5002"], 1)
    assert (first.show(look(TWO)), first.count()) == (["5001,5002"], 0)  # the pause is not over
    clock[0] += 1
    first.show(look(TWO), look(TWO))
    assert (first.count(), list_hidden(tmp_path / "a")) == (1, [])


def test_an_unproven_version_is_reported_without_a_command_too(tmp_path, clock):
    first, _ = start_pair(tmp_path, "--exec", "")
    for _ in range(3):
        assert first.show(look(TWO)) == ["5001,5002"]
        assert "--validate exited with status 1" in (tmp_path / "a/.out.pending").read_text()
        clock[0] += 60


def test_bad_first_versions_in_two_directories_must_be_deleted(tmp_path, capsys):
    for bench in start_pair(tmp_path):
        bench.template.write_text("typo")
        assert bench.show(look(TWO)) == ["typo"]
    first, second = start_pair(tmp_path)
    assert first.show(look(TWO)) == ["typo"]
    assert "delete it to start afresh" in capsys.readouterr().err
    first.path.unlink()
    second.path.unlink()
    first, second = start_pair(tmp_path)
    assert [first.show(look(TWO)), second.show(look(TWO))] == 2 * [["5001,5002"]]
    assert second.count() == 1


def test_a_bad_first_version_goes_once_it_is_the_only_fault(tmp_path, clock):
    (tmp_path / "other").write_text("typo")
    bench = start_follower(tmp_path)
    bench.template.write_text("typo")
    assert bench.show(look(TWO)) == ["typo"]
    (tmp_path / "other").unlink()
    clock[0] += 59  # a frequent removal would disturb the validation of other files
    assert bench.show(look(TWO)) == ["typo"]
    clock[0] += 2
    assert (bench.show(look(TWO)), bench.count()) == (["-"], 0)


def test_a_bad_first_version_goes_although_the_command_needs_the_file(tmp_path):
    bench = Bench(tmp_path, "--validate", f"sh -c 'cd {tmp_path}; test -e out && ! grep -q typo out'")
    bench.template.write_text("typo")
    assert (bench.show(look(TWO)), list_hidden(tmp_path)) == (["-"], [".out.pending"])


@pytest.mark.parametrize("waits_s", [0, 60])
@pytest.mark.parametrize("is_other_missing", [False, True])
def test_a_bad_version_does_not_replace_a_good_unproven_one(tmp_path, clock, is_other_missing, waits_s):
    first, second = start_pair(tmp_path)
    first.show(look(TWO))
    if not is_other_missing:
        second.show(look(TWO))
    clock[0] += waits_s
    good = first.template.read_text()
    first.template.write_text("typo")
    assert (first.show(look(TWO)), first.count()) == (["5001,5002"], 0)
    second.show(look(TWO))
    first.template.write_text(good)
    assert (first.show(look(TWO)), first.count()) == (["5001,5002"], 1)


def test_a_bad_version_does_not_replace_a_good_one_while_another_file_is_broken(tmp_path):
    bench = start_follower(tmp_path)
    bench.show(look(TWO))
    (tmp_path / "other").write_text("typo")
    bench.template.write_text("typo")
    assert bench.show(look(TWO)) == ["5001,5002"]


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


@pytest.mark.parametrize("args", [(), ("--once",)])
def test_a_bad_first_version_does_not_blame_one_that_a_neighbour_is_validating(tmp_path, args):
    bench = start_follower(tmp_path, *args)
    bench.template.write_text("typo")
    with undo_log.on_trial(tmp_path / "other", b"typo", None), suppress(FollowError):
        bench.show(look(TWO))
    assert not bench.path.exists()
    assert "--validate exited with status 1" in (tmp_path / ".out.pending").read_text()


def test_a_first_version_stays_as_soon_as_a_neighbours_trial_has_ended(tmp_path, monkeypatch):
    monkeypatch.setattr(validation, "sleep", lambda _: undo_log.restore(tmp_path / "other", None))
    with undo_log.on_trial(tmp_path / "other", b"good", None):
        assert Bench(tmp_path, "--validate", "false").show(look(TWO)) == ["5001,5002"]


@pytest.mark.parametrize("ending", ["true", "sleep 0.3; rm other .other.undo"])
def test_a_failure_does_not_count_if_another_trial_began_meanwhile(tmp_path, ending):
    # The trial of a bad version disturbs the first test without the file, which passes otherwise.
    trial = f"touch began; echo typo >other; echo digest absent >.other.undo; {ending}; false"
    check = f"cd {tmp_path}; test -e out && exit 1; test -e began && exit; {trial}"
    assert Bench(tmp_path, "--validate", f"sh -c '{check}'").show(look(TWO)) == ["-"]


def test_a_review_beside_a_frozen_neighbour_changes_nothing(tmp_path, clock):
    bench = Bench(tmp_path, "--validate", "false")
    bench.show(look(TWO))
    assert clock[0] == 0  # a follower that is alone never waits
    clock[0] += 61
    with undo_log.on_trial(tmp_path / "other", b"good", None):
        assert (bench.show(look(TWO)), bench.count()) == (["5001,5002"], 0)
    assert clock[0] == pytest.approx(61 + 5, abs=0.1)


def start_neighbours(directory, needed, names="ab"):
    """Return the Validators of the files `names`, in a configuration that needs the files `needed`."""
    tests = "".join(f"test -s {name} && " for name in needed.split())
    words = ["sh", "-c", f"cd {directory}; {tests} ! grep -qs typo a b"]
    return [validation.Validator(words, directory / name) for name in names]


def reject(validator, data, previous, outcome):
    with pytest.raises(validation.RejectedError, match=outcome):
        validator.write(data, previous)


@pytest.mark.parametrize("needed", ["a", "a b"])
@pytest.mark.parametrize("is_restarted", [False, True])
def test_correcting_a_shared_template_repairs_two_bad_first_versions(tmp_path, needed, is_restarted):
    a, b = start_neighbours(tmp_path, needed)
    reject(a, b"typo", None, "stays")
    reject(b, b"typo", None, "stays")
    reject(a, b"typo", b"typo", "stays")
    if is_restarted:
        a, b = start_neighbours(tmp_path, needed)
    reject(a, b"good", b"typo", "stays")
    b.write(b"good", b"typo")
    a.write(b"good", b"good")
    assert {path.name: path.read_bytes() for path in tmp_path.iterdir()} == {"a": b"good", "b": b"good"}


def test_a_bad_version_replaces_no_good_one_beside_an_unproven_neighbour(tmp_path):
    a, b = start_neighbours(tmp_path, "a b handwritten")
    reject(a, b"good", None, "stays")
    reject(b, b"good", None, "stays")
    (tmp_path / "handwritten").write_text("good")
    reject(a, b"typo", b"good", "keeps its previous content")
    assert ((tmp_path / "a").read_bytes(), list_hidden(tmp_path)) == (b"good", [])


def test_a_file_that_a_neighbour_has_proven_is_neither_replaced_nor_removed(tmp_path):
    a, b = start_neighbours(tmp_path, "a b c")
    reject(a, b"good", None, "stays")
    reject(b, b"good", None, "stays")
    start_neighbours(tmp_path, "a b c", names="c")[0].write(b"good", None)
    assert list_hidden(tmp_path) == []
    (tmp_path / "c").unlink()
    for validator in start_neighbours(tmp_path, "a b c"):
        reject(validator, b"typo", b"good", "keeps its previous content")
    assert {path.name: path.read_bytes() for path in tmp_path.iterdir()} == {"a": b"good", "b": b"good"}


def test_a_follower_with_another_command_is_no_neighbour(tmp_path):
    a, b = (validation.Validator(["false", name], tmp_path / name) for name in "ab")
    reject(a, b"good", None, "stays")
    reject(b, b"good", None, "stays")
    validation.Validator(["true"], tmp_path / "c").write(b"good", None)
    reject(a, b"typo", b"good", "keeps its first version")
    assert ((tmp_path / "a").read_bytes(), b.is_unproven) == (b"good", True)


def test_an_edit_of_the_command_proves_nothing(tmp_path):
    for name in "ab":
        reject(validation.Validator(["false"], tmp_path / name), b"typo", None, "stays")
    a, b = start_neighbours(tmp_path, "a b")
    assert (a.is_unproven, b.is_unproven) == (True, True)
    reject(a, b"good", b"typo", "keeps its first version")
    reject(b, b"good", b"typo", "stays")
    a.write(b"good", b"typo")
    assert {path.name: path.read_bytes() for path in tmp_path.iterdir()} == {"a": b"good", "b": b"good"}


def test_a_server_of_another_user_can_read_the_mark_like_the_output(tmp_path):
    reject(validation.Validator(["false"], tmp_path / "a"), b"good", None, "stays")
    assert (tmp_path / ".a.unproven").stat().st_mode == (tmp_path / "a").stat().st_mode


@pytest.mark.parametrize(
    ("command", "outcome"),
    [
        ("grep -q good a.cfg", "was not created"),
        ("sh -c 'test -s {0}/a.cfg && grep good <{0}/a.cfg >/dev/null'", "was not created"),
        ("false --config={0}/a.cfg {0}/handwritten.cfg", "was not created"),
        ("false -f {0}/a.cfg -f {0}/elsewhere/a.cfg", "stays"),
        ("false a.cfg missing.cfg", "stays"),
        ("flock {0}/check.lock false a.cfg", "was not created"),
        ("false a.cfg empty.cfg", "was not created"),
        ("false a.cfg unproven.cfg", "stays"),
        ("false {0}", "stays"),
        ("false a.cfg {0}/missing.map", "stays"),
        ("awk '/server/ {{ n++ }} END {{ exit n < 2 }}' a.cfg", "was not created"),
        ("grep -q https://shop/cart a.cfg", "was not created"),
        ("grep -q -e /health -e text/html a.cfg", "was not created"),
    ],
)
def test_a_command_that_names_only_this_file_rejects_a_first_version(tmp_path, monkeypatch, command, outcome):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "handwritten.cfg").write_text("good")
    (tmp_path / "empty.cfg").touch()
    reject(validation.Validator(["false"], tmp_path / "unproven.cfg"), b"good", None, "stays")
    validator = validation.Validator(shlex.split(command.format(tmp_path)), tmp_path / "a.cfg")
    reject(validator, b"typo", None, outcome)
    assert (tmp_path / "a.cfg").exists() == (outcome == "stays")


def test_a_command_may_name_a_file_with_a_space(tmp_path):
    path = tmp_path / "my file"
    reject(validation.Validator(["grep", "-q", "good", str(path)], path), b"typo", None, "was not created")
    assert not path.exists()


def test_a_run_without_validation_removes_the_unproven_mark(tmp_path):
    Bench(tmp_path, "--validate", "false").show(look(TWO))
    Bench(tmp_path)  # a run that finds no node writes nothing
    assert ".out.unproven" in list_hidden(tmp_path)
    assert (Bench(tmp_path).show(look(TWO)), list_hidden(tmp_path)) == (["5001,5002"], [])
    stricter = Bench(tmp_path, "--validate", f"sh -c 'cd {tmp_path}; ! grep -qs 5002 out'")
    assert stricter.show(look(TWO)) == ["5001,5002"]


def test_another_followers_bad_trial_removes_no_good_unproven_file(tmp_path, monkeypatch):
    reject(start_neighbours(tmp_path, "handwritten")[0], b"good", None, "stays")
    (tmp_path / "handwritten").write_text("good")
    monkeypatch.setattr(validation, "sleep", lambda _: undo_log.restore(tmp_path / "b", None))
    with undo_log.on_trial(tmp_path / "b", b"typo", None):
        reject(start_neighbours(tmp_path, "handwritten")[0], b"good", b"good", "keeps its previous content")
    assert (tmp_path / "a").read_bytes() == b"good"


@pytest.mark.parametrize("interrupted_run", range(4))
def test_ctrl_c_during_a_review_keeps_the_unproven_version(tmp_path, monkeypatch, interrupted_run):
    reject(start_neighbours(tmp_path, "a b")[0], b"good", None, "stays")
    run_command, runs = validation.run_command, count()

    def interrupt(words):
        if next(runs) == interrupted_run:
            raise KeyboardInterrupt
        run_command(words)

    monkeypatch.setattr(validation, "run_command", interrupt)
    a, _ = start_neighbours(tmp_path, "a b")
    with pytest.raises(KeyboardInterrupt):
        a.write(b"good", b"good")
    assert ((tmp_path / "a").read_bytes(), a.is_unproven) == (b"good", True)


def test_a_version_is_still_unproven_after_a_kill_during_its_successors_trial(tmp_path):
    a, _ = start_neighbours(tmp_path, "a b")
    reject(a, b"typo", None, "stays")
    with undo_log.on_trial(tmp_path / "a", b"good", b"typo"):
        pass
    assert undo_log.roll_back_unvalidated(tmp_path / "a")
    assert ((tmp_path / "a").read_bytes(), a.is_unproven) == (b"typo", True)


def test_a_bad_first_version_goes_as_soon_as_the_needed_file_is_there(tmp_path):
    a, b = start_neighbours(tmp_path, "a")
    reject(b, b"typo", None, "stays")
    reject(a, b"good", None, "stays")
    reject(b, b"typo", b"typo", "was removed")
    a.write(b"good", b"good")
    assert [path.name for path in tmp_path.iterdir()] == ["a"]


def test_a_neighbours_first_version_or_leftover_undo_log_is_no_disturbance(tmp_path):
    (tmp_path / "first").write_bytes(b"good")
    UnprovenMark(tmp_path / "first", ["false"]).save(b"good")
    with undo_log.on_trial(tmp_path / "deleted", b"typo", None):
        (tmp_path / "deleted").unlink()
    with undo_log.on_trial(tmp_path / "empty", b"", None):
        assert Bench(tmp_path, "--validate", "false").show(look(TWO)) == ["5001,5002"]


def test_a_lock_on_the_directory_delays_nothing(tmp_path):
    bench = start_follower(tmp_path)
    fd = os.open(tmp_path, os.O_RDONLY)
    try:
        fcntl.flock(fd, fcntl.LOCK_EX)  # as by `flock DIRECTORY gossipd follow`
        assert (bench.show(look(TWO)), bench.count()) == (["5001,5002"], 1)
    finally:
        os.close(fd)


@pytest.mark.parametrize(("later", "runs"), [((), 1), (("--validate", "true"), 1), (("--exec", ""), 0)])
def test_a_later_command_applies_a_version_that_stayed_without_one(tmp_path, later, runs):
    Bench(tmp_path, "--validate", "false", "--exec", "").show(look(TWO))
    (tmp_path / ".out.unproven").unlink()  # as a neighbour does
    bench = Bench(tmp_path, *later)
    bench.show(look(TWO), look(TWO))
    assert (bench.count(), list_hidden(tmp_path)) == (runs, [])


def test_a_stop_does_not_wait_for_the_further_tests_of_a_first_version(tmp_path):
    runs = tmp_path / "runs"
    validator = validation.Validator(["sh", "-c", f"echo >>{runs}; false"], tmp_path / "out", runs.exists)
    reject(validator, b"good", None, "was not created")
    assert runs.read_text() == "\n"


@pytest.mark.parametrize("rendered", [b"typo", b"typo, with a new member"])
def test_a_stop_removes_an_unproven_version_without_further_tests(tmp_path, rendered):
    path, runs = tmp_path / "out", tmp_path / "runs"
    reject(validation.Validator(["false"], path), b"typo", None, "stays")
    validator = validation.Validator(["sh", "-c", f"echo >>{runs}; false"], path, runs.exists)
    reject(validator, rendered, b"typo", "was removed")
    assert (runs.read_text(), path.exists(), list_hidden(tmp_path)) == ("\n", False, [])


def test_a_version_that_stayed_without_a_command_leaves_none_owed(tmp_path):
    Bench(tmp_path, "--validate", "false", "--exec", "").show(look(TWO))
    Bench(tmp_path, "--once")  # has a command, but finds no node
    assert (tmp_path / ".out.pending").read_text().endswith("\n# exec=done\n")  # all that 0.14.0 reads


def test_a_failed_command_is_not_retried_for_an_unproven_version(tmp_path, monkeypatch):
    runs, broken = tmp_path / "attempts", tmp_path / "broken"
    check = f"sh -c 'cd {tmp_path}; test ! -e broken'"
    bench = Bench(tmp_path, "--validate", check, "--exec", f"sh -c 'echo >>{runs}; false'")
    bench.show(look(TWO))
    broken.touch()
    bench.path.unlink()
    assert bench.show(look(TWO)) == ["5001,5002"]
    monkeypatch.setattr(exec_command, "monotonic", lambda: time.monotonic() + 600)
    bench.show(look(TWO), look(TWO))
    assert runs.read_text() == "\n"

"""The shell without a terminal: commands from a pipe or a file."""

import os
from collections.abc import Iterator
from pathlib import Path
from typing import IO
from unittest.mock import Mock

import gevent
import pytest

from gossip.features.shell.piped import run_piped_commands
from gossip.server.commands import continuation
from gossip.server.commands.registry import LINE_MAX
from gossip.server.commands.script import MISPLACED_BACKSLASH, PART_OF_REFUSED
from tests.support.fake_node import FakeNodeApi
from tests.support.polling import wait_until
from tests.support.processes import DEADLINE_S


def _feed(tmp_path: Path, data: bytes) -> tuple[list[str], FakeNodeApi]:
    """Run the commands in `data`, from a file to a file."""
    source, sink, fake_node = tmp_path / "in", tmp_path / "out", FakeNodeApi()
    source.write_bytes(data)
    with source.open("rb") as input, sink.open("wb") as output:
        run_piped_commands(fake_node, input, output)
    return sink.read_text(encoding="utf-8").splitlines(), fake_node


def test_lines_are_run_in_order(tmp_path: Path) -> None:
    lines, fake_node = _feed(tmp_path, b"4\r\n\n ? \nxyzzy\n5")
    assert lines == [
        "127.0.0.1:5001 --> 4",
        "127.0.0.1:5001 --> 4",
        "128.84.213.13:5678 --> 1",
        "no such command: xyzzy; help lists all commands",
        "127.0.0.1:5001 --> 5",
    ]
    assert not fake_node.is_stopped


def test_results_use_the_output_encoding(tmp_path: Path) -> None:
    (tmp_path / "in").write_text("tags ort=Köln東\n", "utf-8")
    with (tmp_path / "in").open("rb") as input, (tmp_path / "out").open("w", encoding="latin-1") as output:
        run_piped_commands(FakeNodeApi(), input, output)
    assert (tmp_path / "out").read_bytes() == b"ort=K\xf6ln\\u6771\n"


def test_commands_that_need_a_terminal_are_refused(tmp_path: Path) -> None:
    lines, _ = _feed(tmp_path, b"watch\n4\n")
    assert lines == ["watch needs a terminal; use python gossipd.py attach", "127.0.0.1:5001 --> 4"]


def test_undecodable_and_overlong_lines_are_reported(tmp_path: Path) -> None:
    too_long = f"the line is too long: at most {LINE_MAX} bytes"
    data = b"\xff\x00\n" + b"x" * LINE_MAX * 40 + b"\n1\n" + b"y" * (LINE_MAX + 1) + b"\n2\n" + b"z" * 70_000
    lines, _ = _feed(tmp_path, data)
    assert lines == [
        "line 1 isn't valid UTF-8",
        too_long,
        "127.0.0.1:5001 --> 1",
        too_long,
        "127.0.0.1:5001 --> 2",
        too_long,
    ]


def test_endless_input_is_refused(tmp_path: Path) -> None:
    lines, fake_node = _feed(tmp_path, b"trace 10.0.0.2:7000 --json\n1\n")
    refusal = "trace needs a terminal; use python gossipd.py call trace 10.0.0.2:7000 --json"
    assert lines == [refusal, "127.0.0.1:5001 --> 1"]
    assert not fake_node.watchers


def test_quit_ends_the_lines(tmp_path: Path) -> None:
    lines, fake_node = _feed(tmp_path, b"quit\n1\n")
    assert lines == []
    assert fake_node.is_stopped


def test_closed_streams_end_the_lines_quietly(tmp_path: Path) -> None:
    with open(os.devnull, "rb") as input, (tmp_path / "out").open("wb") as output:
        run_piped_commands(FakeNodeApi(), input, output)
        run_piped_commands(FakeNodeApi(), None, output)
        run_piped_commands(FakeNodeApi(), input, None)
    run_piped_commands(FakeNodeApi(), input, output)


@pytest.fixture
def pipe() -> Iterator[tuple[IO[bytes], IO[bytes]]]:
    reading, writing = os.pipe()
    with open(reading, "rb", buffering=0) as read_end, open(writing, "wb", buffering=0) as write_end:
        yield read_end, write_end


def test_waiting_for_a_line_does_not_stop_other_greenlets(
    pipe: tuple[IO[bytes], IO[bytes]], tmp_path: Path
) -> None:
    read_end, write_end = pipe
    sink = tmp_path / "out"
    with sink.open("wb") as output:
        shell = gevent.spawn(run_piped_commands, FakeNodeApi(), read_end, output)
        for number in range(5):
            write_end.write(b"%d\n" % number)
            wait_until(lambda number=number: len(sink.read_bytes().splitlines()) > number)
        assert not shell.ready()
        write_end.close()
        shell.get(timeout=DEADLINE_S)


def test_a_broken_output_ends_the_lines_quietly(
    pipe: tuple[IO[bytes], IO[bytes]], tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    read_end, write_end = pipe
    read_end.close()
    (tmp_path / "in").write_bytes(b"1\n2\n")
    fake_node = FakeNodeApi()
    with (tmp_path / "in").open("rb") as input:
        run_piped_commands(fake_node, input, write_end)
    assert fake_node.own.state == 1
    assert capfd.readouterr() == ("", "")


@pytest.mark.parametrize(
    ("script", "reason"),
    [
        (b"drain new \\\n   disk", "new disk"),
        (b"drain \\ \r\n\\\r\n\tnew\t\\\r\ndisk\r\n", "new disk"),
        (b"drain 'new # \\\ndisk'", "new # disk"),
        (b"drain #41 \\\n#42", "#41 #42"),
        (b"drain C:\\\ndisk", "C:\\"),
        (b"drain a '\\'\ndisk", "a \\"),
        (b"drain a \\\\\ndisk", "a \\\\"),
        (b"# not this \\\ndrain a # nor this \\\ndisk", "a"),
    ],
)
def test_only_a_lone_backslash_continues_a_line(tmp_path, script, reason):
    assert _feed(tmp_path, script)[1].drained == reason


@pytest.mark.parametrize(
    ("rest", "message"),
    [
        (b"", "line 1 was not run"),
        (b"\n\n", "line 1 was not run"),
        (b"\n  # --tag role=web\n", "line 1 was not run"),
        (b"\n\xff \\\n4\n", "line 1 isn't valid UTF-8"),
        pytest.param(b"\n" + b"x" * 5000, "the line is too long", id="long"),
        pytest.param(b"\n" + (b"x" * 2000 + b" \\\n") * 5 + b"4\n", "the line is too long", id="many"),
    ],
)
def test_no_part_of_a_broken_command_runs(tmp_path, rest, message):
    (line,), _ = _feed(tmp_path, b"event deploy \\" + rest)
    assert line.startswith(message)


@pytest.mark.parametrize("gap", ["", "\n", "  # web only\n"])
@pytest.mark.parametrize(
    "ending",
    ["\\", "\\ \r", " \\ # note", "\\ # note", " \\#note", " \\ #note", " \\\\", " # note \\", " \\\n b\\"],
)
def test_neither_a_near_miss_nor_its_options_run(tmp_path, ending, gap):
    script = f"event deploy v42{ending}\n{gap}  --tag a=b\\\n  --tag \\ # note\n  5\n4\n"
    lines, _ = _feed(tmp_path, script.encode())
    refusal, value, last = lines
    assert refusal == f"line 1 was not run: {MISPLACED_BACKSLASH}"
    assert value.endswith(PART_OF_REFUSED) and last == "127.0.0.1:5001 --> 4"


@pytest.mark.parametrize(
    "rest",
    [b"v42 \\ # version\n --tag a=b", b"7\\\n --tag a=b", b"status \\ # word\n --tag a=b", b"v42 --tag a=b"],
)
def test_a_slip_on_every_line_runs_nothing(tmp_path, rest):
    (*refusals, last), _ = _feed(tmp_path, b"event deploy \\ # name\n " + rest + b"\n4\n")
    assert refusals and all("was not run" in line for line in refusals)
    assert last == "127.0.0.1:5001 --> 4"


@pytest.mark.parametrize(
    "following", [b"members;", b"drain C:\\", b"members \\\n  --json", b"+127.0.0.1:5002"]
)
def test_a_value_may_end_in_a_backslash_before_any_command(tmp_path, following):
    lines, _ = _feed(tmp_path, b"event deploy C:\\\n" + following + b"\n")
    assert lines[0].startswith("sent") and not any("was not run" in line for line in lines)


def test_a_continued_command_that_lacks_its_last_backslash_does_not_run(tmp_path):
    lines, _ = _feed(tmp_path, b"event deploy \\\n  v42\n  --tag role=web\n")
    assert lines == [f"line 1 was not run: {MISPLACED_BACKSLASH}"]


def test_the_look_ahead_parses_a_line_only_a_few_times(tmp_path, monkeypatch):
    parse_line = Mock(wraps=continuation.parse_line)
    monkeypatch.setattr(continuation, "parse_line", parse_line)
    _, fake_node = _feed(tmp_path, b"".join(b"drain D:\\%d\\\n" % number for number in range(300)))
    assert fake_node.drained == "D:\\299\\"
    assert parse_line.call_count < 5 * 300


@pytest.mark.parametrize("refused", [b"# caf\xe9 in C:\\", b"event a D:\\caf\xe9\\"])
def test_a_command_runs_after_a_refused_line_that_does_not_continue(tmp_path, refused):
    assert _feed(tmp_path, refused + b"\ndrain disk\n")[1].drained == "disk"


@pytest.mark.parametrize("padding", range(65_516, 65_530, 3))
def test_the_look_ahead_crosses_the_end_of_a_read(tmp_path, padding):
    lines, _ = _feed(tmp_path, b"\n" * padding + b"event deploy a\\\n  --tag a=b")
    assert lines == [f"line {padding + 1} was not run: {MISPLACED_BACKSLASH}"]


@pytest.mark.parametrize(
    ("arrived", "answer"),
    [(b"", b"sent"), (b"\n# note\n", b"sent"), (b"sta", b"sent"), (b"  --ta", b"line 1 was not run")],
)
def test_the_look_ahead_does_not_wait_for_input(pipe, tmp_path, arrived, answer):
    read_end, write_end = pipe
    sink = tmp_path / "out"
    write_end.write(b"event deploy C:\\\n" + arrived)
    with sink.open("wb") as output:
        shell = gevent.spawn(run_piped_commands, FakeNodeApi(), read_end, output)
        wait_until(sink.read_bytes)
        write_end.close()
        shell.get(timeout=DEADLINE_S)
    assert sink.read_bytes().startswith(answer)


@pytest.mark.parametrize(
    "start",
    [
        pytest.param(b"drain " + b"x" * 5000 + b" \\", id="long"),
        pytest.param(b"drain \\\n" + b"x" * 100_000 + b" \\", id="long second line"),
        pytest.param(b"drain " + b"x" * 2_000_000 + b" \\", id="huge"),
        b"drain \xff \\",
        b"drain \\\n  # old \\",
        b"drain \\\n  # old \\\n  new \\ # note",
    ],
)
def test_the_rest_of_a_refused_command_does_not_run(tmp_path, start):
    (_, *others, last), fake_node = _feed(tmp_path, start + b"\n  stop\n4\n")
    assert all(line.endswith(PART_OF_REFUSED) for line in others) and last == "127.0.0.1:5001 --> 4"
    assert not fake_node.is_stopped

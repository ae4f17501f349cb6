"""The history file: no credentials, a size limit, and no waiting for the file."""

import fcntl
from pathlib import Path

import pytest
from prompt_toolkit.history import FileHistory

from gossip.features.shell.history import (
    FILE_MAX_BYTES,
    HistoryFile,
    encode_entry,
    is_safe_to_persist,
    open_history,
)

SECRET_LINES = [
    "set notify.urls https://hooks.slack.com/services/T0/B0/hunter",
    'set notify.urls=["https://ntfy.sh/hunter"]',
    "set  notify.urls = exec:/bin/page hunter",
    "set notify.url ntfy.sh/hunter",
    "set notfy.urls https://ntfy.sh/hunter",
    "sett notify https://ntfy.sh/hunter",
    "https://ntfy.sh/hunter",
    "set log.sinks loki+https://user:hunter@logs.example.org",
    "set log.sinks https://logs.example.org/in#header=X-Scope:hunter",
    "set checks.db exec:mysqladmin ping -phunter",
    "set checks.db exec:/opt/probe -x hunter",
    "set hooks.run user:deploy=/opt/deploy hunter",
    "members --json | curl -H 'Authorization: Bearer hunter' example.org",
    "members | curl -d @- https://hooks.slack.com/services/T0/B0/hunter2hunter2hunter2",
    "members | curl -d @- https://push.example.org/hunter",
    "set hooks.run=member-failed=curl -d down https://push.example.org/hunter",
    "set checks.cron=exec:curl https://push.example.org/hunter",
    "set notify.urls --json https://push.example.org/hunter",
    "event deploy https://discord.com/api/webhooks/1/hunter",
    "set tls.secret gossipd-secret-1-hunter",
    f"event deploy {'x ' * 900} password=hunter",
]
HARMLESS_LINES = [
    "set notify.urls",
    "set notify.urls --json",
    "set checks.web http://127.0.0.1:8080/health",
    "set log.sinks tcp://10.0.0.1:5170",
    "tags docs=https://example.org/web",
    "join 10.0.0.7:5001",
    "+10.0.0.7:5001",
    "members | grep web > /tmp/web.txt",
]


@pytest.mark.parametrize("line", SECRET_LINES, ids=lambda line: line[:50])
def test_credentials_are_not_safe_to_persist(line: str) -> None:
    assert not is_safe_to_persist(line)


def test_only_harmless_commands_are_saved_but_all_can_be_recalled(tmp_path: Path) -> None:
    path = tmp_path / "history"
    history, _ = open_history(str(path), pytest.fail)
    with history.saving():
        for line in SECRET_LINES + HARMLESS_LINES:
            history.add(line)
    assert history.get_strings() == SECRET_LINES + HARMLESS_LINES
    assert list(FileHistory(path).load_history_strings()) == HARMLESS_LINES[::-1]


def test_single_lines_and_repeated_commands_are_ignored():
    history, _ = open_history("", pytest.fail)
    history.append_string("members \\")
    for command in ("status", "status", ""):
        history.add(command)
    assert history.get_strings() == ["status"]


def test_credentials_are_removed_from_an_existing_file(tmp_path: Path) -> None:
    path = tmp_path / "history"
    for line in ["state 1", *SECRET_LINES, "state 2"]:
        FileHistory(path).store_string(line)
    history, _ = open_history(str(path), pytest.fail)
    assert list(history.load_history_strings()) == ["state 2", "state 1"]
    assert b"hunter" not in path.read_bytes()


def test_the_oldest_commands_are_removed_on_loading_and_on_saving(tmp_path: Path) -> None:
    path = tmp_path / "history"
    filler = encode_entry("members") * 10_000
    path.write_bytes(encode_entry("state 1") + filler + encode_entry("state 2"))
    file = HistoryFile(str(path))
    assert set(file.load()) == {"members", "state 2"}
    assert path.stat().st_size <= FILE_MAX_BYTES
    file.put([encode_entry("dead")] * 5000 + [encode_entry("x" * FILE_MAX_BYTES)], lambda: False)
    assert FILE_MAX_BYTES / 2 < path.stat().st_size <= FILE_MAX_BYTES
    assert set(file.load()) == {"dead"}


def test_a_stuck_file_blocks_nothing_and_is_reported_once(tmp_path: Path) -> None:
    path = tmp_path / "history"
    warnings: list[str] = []
    history, _ = open_history(str(path), warnings.append)
    with history.saving(), path.open("rb") as other:
        fcntl.flock(other, fcntl.LOCK_EX)
        for number in range(150):
            history.add(f"members web-{number}")
        assert warnings == ["can't save the history: the file system does not respond"]


@pytest.mark.parametrize(
    "content",
    [
        b"ls -l\n",
        b"#1700000000\nls -l /srv\n" * 9000,
        b"ls -l\n" + encode_entry("members"),
        encode_entry("members") * 9000 + b"ls -l\n",
        b"".join(encode_entry(f"select {number}") for number in range(9000)) + encode_entry("exit"),
        b"".join(encode_entry(f"set key {number}") for number in range(9000)),
    ],
    ids=["short", "bash", "foreign start", "foreign end", "pgcli", "iredis"],
)
def test_the_file_of_another_program_is_never_changed(tmp_path, content):
    path = tmp_path / "history"
    path.write_bytes(content)
    history, warning = open_history(str(path), pytest.fail)
    with history.saving():
        history.store_string("status")
    assert "written by another program" in warning
    assert path.read_bytes() == content


@pytest.mark.parametrize(
    "lines", [["ls", "hlep"], ["members", *(f"pasted {number}" for number in range(99))]]
)
def test_typos_and_a_crash_do_not_make_the_file_foreign(tmp_path, lines):
    (tmp_path / "history").write_bytes(b"".join(map(encode_entry, lines)) + bytes(50))
    assert HistoryFile(str(tmp_path / "history")).load() == lines


def test_a_refusal_lasts_until_the_command_is_accepted(tmp_path):
    path = str(tmp_path / "history")
    for is_refused in (True, False):
        history, _ = open_history(path, pytest.fail)
        with history.saving():
            if is_refused:  # the retry is Up and Enter, which adds no duplicate
                history.add("explain web-9")
            history.record_outcome("explain web-9", is_refused)
        assert history.was_refused("explain web-9") is is_refused
        assert open_history(path, pytest.fail)[0].was_refused("explain web-9") is is_refused
    assert list(FileHistory(path).load_history_strings()) == ["explain web-9"] * 2


def test_a_pasted_log_can_be_recalled_but_is_not_saved(tmp_path):
    path = str(tmp_path / "history")
    history, _ = open_history(path, pytest.fail)
    with history.saving():
        for line in ["gossipd status", *(f"Jan 5 web-1 app: request {number}" for number in range(40))]:
            history.add(line)
            history.record_outcome(line, is_refused=line.startswith("Jan"))
    assert len(history.get_strings()) == 41
    assert HistoryFile(path).load() == ["gossipd status"]


def test_refused_lines_do_not_displace_accepted_commands(tmp_path):
    path = str(tmp_path / "history")
    history, _ = open_history(path, pytest.fail)
    with history.saving():
        history.add("members role=web")
        for number in range(40):
            line = f"+ echo {number} {'word ' * 800}"
            history.add(line)
            history.record_outcome(line, is_refused=True)
    assert HistoryFile(path).load()[0] == "members role=web"
    assert Path(path).stat().st_size <= FILE_MAX_BYTES

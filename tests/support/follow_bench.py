"""Run `gossipd follow` in the test's process, against a scripted node."""

from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

import pytest

from gossip.ops.follow import command as follow
from gossip.ops.follow.command import Follower
from gossip.ops.follow.templates import Template

OWN, TWO, THREE = (f"127.0.0.1:500{number}" for number in (1, 2, 3))
NEWS = {"is": "news", "line": "x", "lost": 0}
type Look = dict[str, Any]


def look(*live: str, dead: Sequence[str] = (), incomplete: str | None = None) -> Look:
    status = {**dict.fromkeys([OWN, *live], "ok"), **dict.fromkeys(dead, "dead")}
    rows = [{"address": a, "status": s, "name": None, "tags": {}, "state": 0} for a, s in status.items()]
    picture = {"address": OWN, "members": 1 + len(live), "rows": rows}
    return {"is": "picture", "id": 1, "incomplete": incomplete, "waiting": incomplete, "picture": picture}


class ScriptedConnection:
    """A fake control connection that returns a sequence of `look` replies and then ends."""

    address = OWN

    def __init__(self, looks: Sequence[Look], written: Callable[[], str], news: int = 0) -> None:
        self.disconnected_error = EndOfScript()
        self.skipped = 0
        self.reports: list[dict[str, Any]] = []
        self.seen: list[str] = []  # what was in the file at each look
        self._looks: Iterator[Look] = iter(looks)
        self._written = written
        self._news = news

    def request(self, do: str) -> Look:
        self.seen.append(self._written())
        found = next(self._looks, None)
        if found is None:
            raise self.disconnected_error
        return found

    def send(self, **report: Any) -> None:
        self.reports.append(report)

    def read(self, timeout_s: float) -> Look:
        if self._news <= 0:
            raise TimeoutError
        self._news -= 1
        return NEWS


class EndOfScript(Exception):
    """The scripted node has no replies left."""


class Bench:
    """A follower with a template that lists the members, and a command that counts its runs."""

    def __init__(self, folder: Path, *args: str) -> None:
        self.path, self.runs, self.template = folder / "out", folder / "runs", folder / "t.j2"
        self.template.write_text("{{ members | map(attribute='port') | join(',') }}")
        command = f"sh -c 'echo x >> {self.runs}'"
        words = [
            "--template",
            str(self.template),
            "--output",
            str(self.path),
            "--wait-s",
            "0",
            "--exec",
            command,
        ]
        self.args = follow._parse_arguments([*words, *args])
        self.follower = Follower(self.args, Template(str(self.template), {}))

    def show(self, *looks: Look) -> list[str]:
        """Return the file's content after each `look` reply."""
        node: Any = ScriptedConnection(looks, self.text)
        with pytest.raises(EndOfScript):
            self.follower.follow(node)
        self.reports = node.reports
        return node.seen[1:]

    def text(self) -> str:
        return self.path.read_text(errors="replace") if self.path.is_file() else "-"

    def count(self) -> int:
        return len(self.runs.read_text().split()) if self.runs.exists() else 0

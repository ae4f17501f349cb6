"""The page of a demo: it can break what it shows, by its buttons, and the shell by the same commands.

Each act needs the token that only the printed address has.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from hmac import compare_digest
from typing import Any, Protocol

from gossip.api import Console, RunningNode
from gossip.commands import as_text
from gossip.commands.arguments import known
from gossip.commands.completion import Candidate
from gossip.commands.registry import CHANGE, ONE, Command, CommandError, Result, register
from gossip.core.text import printable
from gossip.monitoring.http_pages import Page
from gossip.web.event_feed import Feed
from gossip.web.site import HEADERS, Environ, Refused, Site, given_in, json_page

_HEAD_ENDS = b"</title>\n"
_BUTTONS = (
    b'<link rel="stylesheet" href="page/demo.css">\n<script type="module" src="page/demo.js"></script>\n'
)


class Stage(Protocol):
    """What can be done to the nodes of a demo. It calls `show` with the address of one that has changed.

    act: does something, or raises ValueError with a line for the user. props: what the pages' controls need.
    """

    show: Callable[[str | None], None]

    def act(self, name: str, given: Mapping[str, str]) -> None: ...
    def props(self) -> Mapping[str, Any]: ...


class DemoSite(Site):
    """Answers browsers that look at the nodes of a demo, and lets those with the token act on its stage."""

    def __init__(self, nodes: Sequence[RunningNode], stage: Stage, token: str, invitation: str = "") -> None:
        super().__init__(nodes, invitation)
        self._stage, self._token = stage, token
        self._feed = Feed(nodes, stage.props)
        stage.show = self._feed.show_change

    def _name(self, environ: Environ) -> str:
        is_lesson = environ["PATH_INFO"] == "/" and environ["QUERY_STRING"] == "lesson"
        return "lesson.html" if is_lesson else super()._name(environ)

    def _page(self, name: str, environ: Environ) -> Page:
        if name.startswith("do/"):
            return self._act(name.removeprefix("do/"), environ)
        if name == "stage":
            return json_page(self._stage.props())
        page = super()._page(name, environ)
        if name == "machines.html":
            return page._replace(body=page.body.replace(_HEAD_ENDS, _HEAD_ENDS + _BUTTONS, 1))
        return page

    def _act(self, name: str, environ: Environ) -> Page:
        said = environ.get("HTTP_AUTHORIZATION", "")
        if not compare_digest(said.encode(), f"Bearer {self._token}".encode()):
            raise Refused(
                "403 Forbidden", "open the whole address that the demo has printed: it ends in a token"
            )
        if environ["REQUEST_METHOD"] != "POST":
            raise Refused("405 Method Not Allowed", "expected POST")
        try:
            self._stage.act(name, given_in(environ))
        except ValueError as error:
            raise Refused("409 Conflict", printable(str(error))) from None
        return Page("200 OK", b"done\n", headers=HEADERS)


# How each is typed, what it does, the act that the stage knows it by, and what follows.
_COMMANDS: Sequence[tuple[str, str, str, Mapping[str, str], str]] = (
    ("kill NAME", "end a machine of this demo at once", "kill", {}, "is killed; revive {} undoes it"),
    ("revive NAME", "start it again", "revive", {}, "runs again"),
    ("cut RACK", "cut a rack off the network", "cut", {"on": "yes"}, "is cut off; heal {} undoes it"),
    ("heal RACK", "connect it again", "cut", {"on": "no"}, "is connected again"),
    ("fail NAME", "let its service fail", "fail", {"on": "yes"}, "has a failing service; mend {} undoes it"),
    ("mend NAME", "let it work again", "fail", {"on": "no"}, "has a service that works"),
)


def offer_commands(stage: Stage) -> None:
    for usage, summary, act, given, done in _COMMANDS:
        name, _, what = usage.partition(" ")
        key, listed = ("rack", "racks") if what == "RACK" else ("node", "nodes")
        handler, offers = partial(_run, stage, act, given, key, done), partial(_offers, stage, listed)
        is_rare = name not in ("kill", "cut")  # what these answer names the one that undoes it
        register(Command(name, usage, summary, handler, offers, ONE, group=CHANGE, rare=is_rare))


def _run(
    stage: Stage, act: str, given: Mapping[str, str], key: str, done: str, console: Console, args: list[str]
) -> Result:
    whom = args[0] if key == "rack" else str(known(console, args[0]))
    try:
        stage.act(act, {key: whom, **given})
    except ValueError as error:
        raise CommandError(as_text.shown(str(error))) from None
    what = f"rack {args[0]}" if key == "rack" else args[0]
    return Result((f"{what} {done.format(args[0])}",))


def _offers(stage: Stage, listed: str, console: Console, before: Sequence[str]) -> list[Candidate]:
    return [] if before else [Candidate(each["name"], "") for each in stage.props()[listed]]

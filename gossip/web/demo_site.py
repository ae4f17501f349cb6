"""The page of a demo: it can break what it shows, by its buttons, and the shell by the same commands.

Each act needs the token that only the printed address has.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from hmac import compare_digest
from typing import Any, Protocol

from gossip.api import NodeApi, RunningNode
from gossip.commands import as_text
from gossip.commands.arguments import resolve_node
from gossip.commands.completion import Suggestion
from gossip.commands.registry import CHANGE, ONE, Command, CommandError, CommandResult, register_command
from gossip.core.text import printable
from gossip.monitoring.http_pages import HttpResponse
from gossip.web.event_feed import EventFeed
from gossip.web.site import HEADERS, Environ, RequestRefused, WebSite, json_page, parse_query_string

_TITLE_END = b"</title>\n"
_BUTTONS = (
    b'<link rel="stylesheet" href="page/demo.css">\n<script type="module" src="page/demo.js"></script>\n'
)


class DemoControls(Protocol):
    """What can be done to the nodes of a demo. It calls `show` with the address of one that has changed.

    act: does something, or raises ValueError with a line for the user. props: what the pages' controls need.
    """

    show: Callable[[str | None], None]

    def act(self, name: str, given: Mapping[str, str]) -> None: ...
    def props(self) -> Mapping[str, Any]: ...


class DemoSite(WebSite):
    """Answers browsers that look at the nodes of a demo, and lets those with the token act on its stage."""

    def __init__(
        self, nodes: Sequence[RunningNode], stage: DemoControls, token: str, invitation: str = ""
    ) -> None:
        super().__init__(nodes, invitation)
        self._controls, self._token = stage, token
        self._feed = EventFeed(nodes, stage.props)
        stage.show = self._feed.publish_change

    def _resource_name(self, environ: Environ) -> str:
        is_lesson = environ["PATH_INFO"] == "/" and environ["QUERY_STRING"] == "lesson"
        return "lesson.html" if is_lesson else super()._resource_name(environ)

    def _serve(self, name: str, environ: Environ) -> HttpResponse:
        if name.startswith("do/"):
            return self._act(name.removeprefix("do/"), environ)
        if name == "stage":
            return json_page(self._controls.props())
        page = super()._serve(name, environ)
        if name == "machines.html":
            return page._replace(body=page.body.replace(_TITLE_END, _TITLE_END + _BUTTONS, 1))
        return page

    def _act(self, name: str, environ: Environ) -> HttpResponse:
        said = environ.get("HTTP_AUTHORIZATION", "")
        if not compare_digest(said.encode(), f"Bearer {self._token}".encode()):
            raise RequestRefused(
                "403 Forbidden", "open the whole address that the demo has printed: it ends in a token"
            )
        if environ["REQUEST_METHOD"] != "POST":
            raise RequestRefused("405 Method Not Allowed", "expected POST")
        try:
            self._controls.act(name, parse_query_string(environ))
        except ValueError as error:
            raise RequestRefused("409 Conflict", printable(str(error))) from None
        return HttpResponse("200 OK", b"done\n", headers=HEADERS)


# How each is typed, what it does, the act that the stage knows it by, and what follows.
_COMMANDS: Sequence[tuple[str, str, str, Mapping[str, str], str]] = (
    ("kill NAME", "end a machine of this demo at once", "kill", {}, "is killed; revive {} undoes it"),
    ("revive NAME", "start it again", "revive", {}, "runs again"),
    ("cut RACK", "cut a rack off the network", "cut", {"on": "yes"}, "is cut off; heal {} undoes it"),
    ("heal RACK", "connect it again", "cut", {"on": "no"}, "is connected again"),
    ("fail NAME", "let its service fail", "fail", {"on": "yes"}, "has a failing service; mend {} undoes it"),
    ("mend NAME", "let it work again", "fail", {"on": "no"}, "has a service that works"),
)


def register_demo_commands(stage: DemoControls) -> None:
    for usage, summary, act, given, done in _COMMANDS:
        name, _, what = usage.partition(" ")
        key, listed = ("rack", "racks") if what == "RACK" else ("node", "nodes")
        handler, offers = (
            partial(_run_command, stage, act, given, key, done),
            partial(_complete_target, stage, listed),
        )
        is_rare = name not in ("kill", "cut")  # what these answer names the one that undoes it
        register_command(Command(name, usage, summary, handler, offers, ONE, group=CHANGE, rare=is_rare))


def _run_command(
    stage: DemoControls,
    act: str,
    given: Mapping[str, str],
    key: str,
    done: str,
    console: NodeApi,
    args: list[str],
) -> CommandResult:
    whom = args[0] if key == "rack" else str(resolve_node(console, args[0]))
    try:
        stage.act(act, {key: whom, **given})
    except ValueError as error:
        raise CommandError(as_text.escape_text(str(error))) from None
    what = f"rack {args[0]}" if key == "rack" else args[0]
    return CommandResult((f"{what} {done.format(args[0])}",))


def _complete_target(
    stage: DemoControls, listed: str, console: NodeApi, before: Sequence[str]
) -> list[Suggestion]:
    return [] if before else [Suggestion(each["name"], "") for each in stage.props()[listed]]

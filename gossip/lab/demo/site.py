"""The demo's web UI and shell commands, which inject faults: kill a node, partition a rack, fail a service.

Every action over HTTP needs a bearer token, which only the URL printed by the demo contains.
"""

from collections.abc import Mapping, Sequence
from functools import partial
from hmac import compare_digest

from gossip.common.presentation.phrases import escape_text
from gossip.core.text import printable
from gossip.features.http.pages import HttpResponse
from gossip.features.web.event_feed import EventFeed
from gossip.features.web.site import HEADERS, Environ, RequestRefused, WebSite, json_page, parse_query_string
from gossip.lab.demo.controls import DemoControls
from gossip.server.api import NodeApi, RunningNode
from gossip.server.commands.arguments import resolve_node
from gossip.server.commands.completion import Suggestion
from gossip.server.commands.registry import (
    CHANGE,
    ONE,
    Command,
    CommandError,
    CommandResult,
    UsageError,
    register_command,
)

_TITLE_END = b"</title>\n"
_BUTTONS = (
    b'<link rel="stylesheet" href="page/demo.css">\n<script type="module" src="page/demo.js"></script>\n'
)


class DemoSite(WebSite):
    """A WebSite that also serves the demo's controls, and performs actions for clients that have `token`."""

    def __init__(
        self, nodes: Sequence[RunningNode], stage: DemoControls, token: str, invitation: str = ""
    ) -> None:
        super().__init__(nodes, invitation)
        self._controls = stage
        self._token = token
        self._feed = EventFeed(nodes, self._cluster_feed, stage.props)
        stage.show = self._feed.publish_change

    def _resource_name(self, environ: Environ) -> str:
        """Return the requested resource, adding the lesson at `/?lesson`."""
        is_lesson = environ["PATH_INFO"] == "/" and environ["QUERY_STRING"] == "lesson"
        return "lesson.html" if is_lesson else super()._resource_name(environ)

    def _serve(self, name: str, environ: Environ) -> HttpResponse:
        """Serve the actions and the state of the controls, and add the demo's script to the cluster page."""
        if name.startswith("do/"):
            return self._act(name.removeprefix("do/"), environ)
        if name == "stage":
            return json_page(self._controls.props())
        page = super()._serve(name, environ)
        if name == "machines.html":
            return page._replace(body=page.body.replace(_TITLE_END, _TITLE_END + _BUTTONS, 1))
        return page

    def _act(self, name: str, environ: Environ) -> HttpResponse:
        """Perform the action `name`. Raises RequestRefused unless it is an authorised POST that succeeds."""
        authorization = environ.get("HTTP_AUTHORIZATION", "")
        if not compare_digest(authorization.encode(), f"Bearer {self._token}".encode()):
            raise RequestRefused(
                "403 Forbidden", "missing or wrong token: open the full URL that the demo printed"
            )
        if environ["REQUEST_METHOD"] != "POST":
            raise RequestRefused("405 Method Not Allowed", "expected POST")
        try:
            self._controls.act(name, parse_query_string(environ))
        except ValueError as error:
            raise RequestRefused("409 Conflict", printable(str(error))) from None
        return HttpResponse("200 OK", b"done\n", headers=HEADERS)


# Each command: usage, summary, the action and its fixed parameters, and the confirmation.
_COMMANDS: Sequence[tuple[str, str, str, Mapping[str, str], str]] = (
    ("kill NAME", "kill a demo host, like a power failure", "kill", {}, "killed; undo with: revive {}"),
    ("revive NAME", "restart a killed host", "revive", {}, "restarted"),
    (
        "cut RACK",
        "partition a rack from the network",
        "cut",
        {"on": "yes"},
        "partitioned; undo with: heal {}",
    ),
    ("heal RACK", "reconnect a partitioned rack", "cut", {"on": "no"}, "reconnected"),
    ("fail NAME", "fail a host's health check", "fail", {"on": "yes"}, "is unhealthy; undo with: repair {}"),
    ("repair NAME", "make a host's health check pass again", "fail", {"on": "no"}, "is healthy again"),
    ("mend NAME", "same as repair", "fail", {"on": "no"}, "is healthy again"),
)


def register_demo_commands(stage: DemoControls) -> None:
    """Add the shell commands kill, revive, cut, heal, fail and repair, which act on `stage`."""
    for usage, summary, action, parameters, confirmation in _COMMANDS:
        name, _, placeholder = usage.partition(" ")
        key, listed = ("rack", "racks") if placeholder == "RACK" else ("node", "nodes")
        handler = partial(_run_command, stage, action, parameters, key, confirmation)
        complete = partial(_complete_target, stage, listed)
        is_rare = name not in ("kill", "cut")  # their replies name the commands that undo them
        register_command(Command(name, usage, summary, handler, complete, ONE, group=CHANGE, rare=is_rare))


def _run_command(
    stage: DemoControls,
    action: str,
    parameters: Mapping[str, str],
    key: str,
    confirmation: str,
    console: NodeApi,
    args: list[str],
) -> CommandResult:
    """Perform `action` on the node or rack in `args[0]`, and return a confirmation. Raises CommandError.

    `key` is "node" or "rack", `parameters` are the action's other parameters, and `confirmation` is the
    template for the reply.
    """
    target = args[0] if key == "rack" else _resolve_demo_node(stage, console, args[0])
    try:
        stage.act(action, {key: target, **parameters})
    except ValueError as error:
        raise CommandError(escape_text(str(error))) from None
    subject = f"rack {args[0]}" if key == "rack" else args[0]
    return CommandResult((f"{subject} {confirmation.format(args[0])}",))


def _resolve_demo_node(stage: DemoControls, console: NodeApi, text: str) -> str:
    """Resolve `text` as `resolve_node` does, but also find a host that the cluster has retired."""
    try:
        return str(resolve_node(console, text))
    except UsageError:
        names = [each["name"] for each in stage.props()["nodes"] if text in (each["name"], str(each["port"]))]
        if len(names) != 1:
            raise
        return str(names[0])


def _complete_target(
    stage: DemoControls, listed: str, console: NodeApi, before: Sequence[str]
) -> list[Suggestion]:
    """Complete a command's first argument with the demo's "nodes" or "racks", as `listed` says."""
    return [] if before else [Suggestion(each["name"], "") for each in stage.props()[listed]]

"""The messages of the control socket: one JSON object per line, in both directions.

A client's message names its type in `do` and has an `id`, which the response repeats. A server's message
names its type in `is`. Tags and field names are a released interface, specified in docs/CONTROL.md.
"""

import msgspec

from gossip.core.text import replace_surrogates
from gossip.core.views.models import MemberView
from gossip.server.api import FilesVerdict
from gossip.server.commands.overview import NodeOverview


class _Request(
    msgspec.Struct,
    frozen=True,
    tag_field="do",
    forbid_unknown_fields=True,
    omit_defaults=True,
):
    """The base of all messages from a client. Unknown fields are rejected."""

    id: int


class RunRequest(_Request, frozen=True, tag="run"):
    """Run a shell command, given as a line or as words.

    With `live`, a slow command streams `PartialOutput` and does not delay the client's other requests.
    `sudo_user` is the client's SUDO_USER, for the audit trail. It is only a claim, and grants nothing.
    """

    line: str | tuple[str, ...]
    live: bool = False
    sudo_user: str = ""


class CompleteRequest(_Request, frozen=True, tag="complete"):
    """Ask for the completions of the last word of `text`."""

    text: str


class FollowRequest(_Request, frozen=True, tag="follow"):
    """Subscribe to the node's events, as `NoticeMessage` or, with `json`, as `EventMessage`."""

    json: bool = False


class OverviewRequest(_Request, frozen=True, tag="look"):
    """Ask for the node's current `NodeOverview`."""


class CheckFilesRequest(_Request, frozen=True, tag="check_files"):
    """Ask whether the node's settings files would still load, with the variables of a restart if given."""

    environment: dict[str, str] | None = None


class CheckDiskRequest(_Request, frozen=True, tag="check_disk"):
    """Ask the node to save its snapshot, because an idle node would not notice a fault of its disk."""


class CheckFallbacksRequest(_Request, frozen=True, tag="check_fallbacks"):
    """Ask the node to try its fallback checks on healthy instances. A broken check is then a problem.

    If any instance fails, the response has one line of JSON, with the `FallbackFailure`s of each service.
    """


class FollowReport(_Request, frozen=True, tag="report"):
    """Say why a file that `follow` writes is not in effect, or "" if it is. The node does not respond.

    `paths` are the file's absolute path as it was given, and without symbolic links.
    """

    paths: tuple[str, ...]
    problem: str = ""


class TraceRequest(_Request, frozen=True, tag="trace"):
    """Subscribe to the events about one address, replacing any earlier trace."""

    address: str
    json: bool = False


class UntraceRequest(_Request, frozen=True, tag="untrace"):
    """End the current trace."""


class RegisterQueryRequest(_Request, frozen=True, tag="answer"):
    """Register this client as the handler of the queries called `name`."""

    name: str


class QueryReply(_Request, frozen=True, tag="reply"):
    """Reply to the `QueryMessage` with this `id`, with a text or the reason why there is none."""

    text: str = ""
    problem: str = ""


class _ServerMessage(msgspec.Struct, frozen=True, tag_field="is"):
    """The base of all messages from the node."""


class Hello(_ServerMessage, frozen=True, tag="hello"):
    """The node's greeting, with its address in `node` and its working directory.

    It is the first message, and is sent again to followers of notices when the node's name changes.
    `cluster`, `secrets`, `data_dir` and `launch` let a client recognise the node after a restart.
    """

    node: str
    version: int = 1
    pid: int = 0
    directory: str = msgspec.field(default="", name="folder")
    name: str = ""
    keeps_history: bool = True
    cluster: str = ""
    secrets: tuple[str, ...] = ()  # their names, which are public
    data_dir: str = ""
    launch: str = ""  # a digest of the command line, the working directory and the gossip port
    is_program: bool = False  # the library has started the node
    takes_reports: bool = True  # CONTROL.md lets a client wait for this before it sends a `FollowReport`
    takes_sudo_user: bool = True  # likewise for `sudo_user`; the clients of 0.18.0 omit it otherwise


class ResultMessage(_ServerMessage, frozen=True, tag="outcome"):
    """The result of a request, as in `CommandResult`. `kinds` maps line numbers to line kinds."""

    id: int
    ok: bool
    lines: tuple[str, ...] = ()
    stop: bool = False
    is_misuse: bool = False
    opens: str = ""
    kinds: dict[int, str] = {}
    hint: str | msgspec.UnsetType = msgspec.UNSET
    unsaved: str | msgspec.UnsetType = msgspec.UNSET
    warning: str | msgspec.UnsetType = msgspec.UNSET


class PartialOutput(_ServerMessage, frozen=True, tag="early"):
    """A line that a live command outputs before its `ResultMessage`."""

    id: int
    line: str
    kind: str = ""


class CompletionItem(msgspec.Struct, frozen=True):
    """A completion: `text` replaces the last `replaces` characters, and `meaning` describes it."""

    text: str
    meaning: str
    replaces: int


class CompletionsMessage(_ServerMessage, frozen=True, tag="offers"):
    """The response to a `CompleteRequest`."""

    id: int
    offers: tuple[CompletionItem, ...]


class FilesMessage(_ServerMessage, frozen=True, tag="files"):
    """The response to a `CheckFilesRequest`."""

    id: int
    verdict: FilesVerdict


class OverviewMessage(_ServerMessage, frozen=True, tag="picture"):
    """The response to an `OverviewRequest`. The two reasons are those of `Readiness`."""

    id: int
    overview: NodeOverview = msgspec.field(name="picture")
    incomplete: str | None = None  # why the node has not finished joining
    waiting: str | None = None  # why clients should keep the members that they have
    # These two explain why a member that a client knows may have no row.
    unverified: list[str] = []
    allow: tuple[str, ...] | msgspec.UnsetType = msgspec.UNSET
    has_joined: bool = msgspec.field(default=False, name="joined")
    is_joining: bool = msgspec.field(default=False, name="joining")
    unreached: str | msgspec.UnsetType = msgspec.UNSET  # why it has not joined, if it awaits a connection


class TraceMessage(_ServerMessage, frozen=True, tag="trace"):
    """A line of a trace. `lost` counts the lines dropped before it; `line` may then be empty."""

    line: str = ""
    lost: int = 0
    kind: str = ""


class NoticeMessage(TraceMessage, frozen=True, tag="news"):
    """A notice, with its Unix time in `at` and the addresses, names and settings it concerns in `about`."""

    at: float = 0.0
    about: tuple[str, ...] = ()


class EventMessage(_ServerMessage, frozen=True, tag="event"):
    """An event as the log has it, with the current view of its member. `lost` counts dropped events."""

    event: msgspec.Raw = msgspec.Raw(b"null")
    member: MemberView | None = None
    lost: int = 0


class QueryMessage(_ServerMessage, frozen=True, tag="question"):
    """A query from the member `sender`, which the client should answer with a `QueryReply`."""

    id: int
    name: str
    text: str
    sender: str


class UnsavedMessage(_ServerMessage, frozen=True, tag="unsaved"):
    """The last message to a client that has stopped the node, if the final save has not succeeded."""

    reason: str
    is_unfinished: bool  # the process may keep its data directory locked until the disk responds


class ErrorMessage(_ServerMessage, frozen=True, tag="problem"):
    """Why a request was malformed, or why the node is closing the connection. It has no id."""

    problem: str


ClientMessage = (
    RunRequest
    | CompleteRequest
    | FollowRequest
    | OverviewRequest
    | CheckFilesRequest
    | CheckDiskRequest
    | CheckFallbacksRequest
    | FollowReport
    | TraceRequest
    | UntraceRequest
    | RegisterQueryRequest
    | QueryReply
)
ServerMessage = (
    Hello
    | ResultMessage
    | PartialOutput
    | CompletionsMessage
    | OverviewMessage
    | FilesMessage
    | NoticeMessage
    | TraceMessage
    | EventMessage
    | QueryMessage
    | UnsavedMessage
    | ErrorMessage
)

_request_decoder = msgspec.json.Decoder(ClientMessage)
_encode = msgspec.json.Encoder().encode


def encode_message(message: ClientMessage | ServerMessage) -> bytes:
    """Encode a message as one line, with its newline. Characters that UTF-8 cannot encode become `?`."""
    try:
        return _encode(message) + b"\n"
    except UnicodeEncodeError:
        return _encode(replace_surrogates(msgspec.to_builtins(message), "?")) + b"\n"


def parse_request(line: bytes) -> ClientMessage:
    """Parse one line from a client. Raise ValueError, with a message for the client, if it is malformed."""
    try:
        request: ClientMessage = _request_decoder.decode(line)
        return request
    except (msgspec.MsgspecError, ValueError, RecursionError) as error:
        raise ValueError(f"expected a request, such as {_EXAMPLE}: {error}") from None


_EXAMPLE = encode_message(RunRequest(1, "members --json")).decode().strip()

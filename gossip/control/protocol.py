"""The messages of the control socket, one JSON object per line, both ways: docs/CONTROL.md describes them.

A request has `do`, which names it, and an `id`, which the answer repeats. An answer has `is`.
"""

from __future__ import annotations

import msgspec

from gossip.commands.overview import NodeOverview
from gossip.core.text import replace_surrogates
from gossip.core.views.models import MemberView


class _Request(
    msgspec.Struct,
    frozen=True,
    tag_field="do",
    forbid_unknown_fields=True,
    omit_defaults=True,
):
    id: int


class RunRequest(_Request, frozen=True, tag="run"):
    line: str | tuple[str, ...]
    live: bool = False


class CompleteRequest(_Request, frozen=True, tag="complete"):
    text: str


class FollowRequest(_Request, frozen=True, tag="follow"):
    json: bool = False


class OverviewRequest(_Request, frozen=True, tag="look"):
    pass


class TraceRequest(_Request, frozen=True, tag="trace"):
    address: str
    json: bool = False


class UntraceRequest(_Request, frozen=True, tag="untrace"):
    pass


class RegisterQueryRequest(_Request, frozen=True, tag="answer"):
    name: str


class QueryReply(_Request, frozen=True, tag="reply"):
    text: str = ""
    problem: str = ""


class _ServerMessage(msgspec.Struct, frozen=True, tag_field="is"):
    pass


class Hello(_ServerMessage, frozen=True, tag="hello"):
    node: str
    version: int = 1
    pid: int = 0
    directory: str = msgspec.field(default="", name="folder")
    name: str = ""
    keeps_history: bool = True


class ResultMessage(_ServerMessage, frozen=True, tag="outcome"):
    id: int
    ok: bool
    lines: tuple[str, ...] = ()
    stop: bool = False
    is_misuse: bool = False
    opens: str = ""
    kinds: dict[int, str] = {}
    hint: str | msgspec.UnsetType = msgspec.UNSET
    unsaved: str | msgspec.UnsetType = msgspec.UNSET


class PartialOutput(_ServerMessage, frozen=True, tag="early"):
    id: int
    line: str
    kind: str = ""


class CompletionItem(msgspec.Struct, frozen=True):
    text: str
    meaning: str
    replaces: int


class CompletionsMessage(_ServerMessage, frozen=True, tag="offers"):
    id: int
    offers: tuple[CompletionItem, ...]


class OverviewMessage(_ServerMessage, frozen=True, tag="picture"):
    id: int
    overview: NodeOverview = msgspec.field(name="picture")
    incomplete: str | None = None


class TraceMessage(_ServerMessage, frozen=True, tag="trace"):
    line: str = ""
    lost: int = 0
    kind: str = ""


class NoticeMessage(TraceMessage, frozen=True, tag="news"):
    at: float = 0.0
    about: tuple[str, ...] = ()


class EventMessage(_ServerMessage, frozen=True, tag="event"):
    event: msgspec.Raw = msgspec.Raw(b"null")
    member: MemberView | None = None
    lost: int = 0


class QueryMessage(_ServerMessage, frozen=True, tag="question"):
    id: int
    name: str
    text: str
    sender: str


class ErrorMessage(_ServerMessage, frozen=True, tag="problem"):
    problem: str


ClientMessage = (
    RunRequest
    | CompleteRequest
    | FollowRequest
    | OverviewRequest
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
    | NoticeMessage
    | TraceMessage
    | EventMessage
    | QueryMessage
    | ErrorMessage
)

_request_decoder = msgspec.json.Decoder(ClientMessage)
_encode = msgspec.json.Encoder().encode


def encode_message(message: ClientMessage | ServerMessage) -> bytes:
    """Write a message as one line; characters that UTF-8 can't encode become question marks."""
    try:
        return _encode(message) + b"\n"
    except UnicodeEncodeError:
        return _encode(replace_surrogates(msgspec.to_builtins(message), "?")) + b"\n"


def parse_request(line: bytes) -> ClientMessage:
    """Read a client's request; raise ValueError, with a text for the client, if it isn't one."""
    try:
        request: ClientMessage = _request_decoder.decode(line)
        return request
    except (msgspec.MsgspecError, ValueError, RecursionError) as error:
        raise ValueError(f"expected a request, such as {_EXAMPLE}: {error}") from None


_EXAMPLE = encode_message(RunRequest(1, "members --json")).decode().strip()

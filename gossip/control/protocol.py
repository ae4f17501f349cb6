"""The messages of the control socket, one JSON object per line, both ways: docs/CONTROL.md describes them.

A request has `do`, which names it, and an `id`, which the answer repeats. An answer has `is`.
"""

from __future__ import annotations

import msgspec

from gossip.commands.overview import Picture
from gossip.core.text import encodable
from gossip.core.views.models import MemberView


class _Request(
    msgspec.Struct,
    frozen=True,
    tag_field="do",
    forbid_unknown_fields=True,
    omit_defaults=True,
):
    id: int


class Run(_Request, frozen=True, tag="run"):
    line: str | tuple[str, ...]
    live: bool = False


class Complete(_Request, frozen=True, tag="complete"):
    text: str


class Follow(_Request, frozen=True, tag="follow"):
    json: bool = False


class Look(_Request, frozen=True, tag="look"):
    pass


class Trace(_Request, frozen=True, tag="trace"):
    address: str
    json: bool = False


class Untrace(_Request, frozen=True, tag="untrace"):
    pass


class AnswerTo(_Request, frozen=True, tag="answer"):
    name: str


class Reply(_Request, frozen=True, tag="reply"):
    text: str = ""
    problem: str = ""


class _Answer(msgspec.Struct, frozen=True, tag_field="is"):
    pass


class Hello(_Answer, frozen=True, tag="hello"):
    node: str
    version: int = 1
    pid: int = 0
    folder: str = msgspec.field(default="", name="folder")
    name: str = ""
    keeps_history: bool = True


class Outcome(_Answer, frozen=True, tag="outcome"):
    id: int
    ok: bool
    lines: tuple[str, ...] = ()
    stop: bool = False
    is_misuse: bool = False
    opens: str = ""
    kinds: dict[int, str] = {}
    hint: str | msgspec.UnsetType = msgspec.UNSET
    unsaved: str | msgspec.UnsetType = msgspec.UNSET


class Early(_Answer, frozen=True, tag="early"):
    id: int
    line: str
    kind: str = ""


class Offer(msgspec.Struct, frozen=True):
    text: str
    meaning: str
    replaces: int


class Offers(_Answer, frozen=True, tag="offers"):
    id: int
    offers: tuple[Offer, ...]


class Looked(_Answer, frozen=True, tag="picture"):
    id: int
    picture: Picture = msgspec.field(name="picture")
    incomplete: str | None = None


class Traced(_Answer, frozen=True, tag="trace"):
    line: str = ""
    lost: int = 0
    kind: str = ""


class News(Traced, frozen=True, tag="news"):
    at: float = 0.0
    about: tuple[str, ...] = ()


class Happened(_Answer, frozen=True, tag="event"):
    event: msgspec.Raw = msgspec.Raw(b"null")
    member: MemberView | None = None
    lost: int = 0


class Question(_Answer, frozen=True, tag="question"):
    id: int
    name: str
    text: str
    sender: str


class Problem(_Answer, frozen=True, tag="problem"):
    problem: str


Request = Run | Complete | Follow | Look | Trace | Untrace | AnswerTo | Reply
Answer = Hello | Outcome | Early | Offers | Looked | News | Traced | Happened | Question | Problem

_requests = msgspec.json.Decoder(Request)
_encode = msgspec.json.Encoder().encode


def encode(message: Request | Answer) -> bytes:
    """Write a message as one line; characters that UTF-8 can't encode become question marks."""
    try:
        return _encode(message) + b"\n"
    except UnicodeEncodeError:
        return _encode(encodable(msgspec.to_builtins(message), "?")) + b"\n"


def read_request(line: bytes) -> Request:
    """Read a client's request; raise ValueError, with a text for the client, if it isn't one."""
    try:
        request: Request = _requests.decode(line)
        return request
    except (msgspec.MsgspecError, ValueError, RecursionError) as error:
        raise ValueError(f"expected a request, such as {_EXAMPLE}: {error}") from None


_EXAMPLE = encode(Run(1, "members --json")).decode().strip()

"""The answer to the query `gossipd:read`, which carries the output of a command to the asking node.

Any member may send anything, and a node of 0.18.0 passes the query to the user's hook. So only an answer in
this form counts, and decoding it makes it safe to print.
"""

from typing import Annotated, Final, Literal

import msgspec

from gossip.core.text import printable

READ_FORM: Final = "gossipd:read"
_LINES_MAX: Final = 200_000  # each takes the asking node far more memory than its bytes
_MESSAGE_CHARS_MAX: Final = 1000


class ReadAnswer(msgspec.Struct, frozen=True):
    """The output of a command, or the `problem` that prevented it.

    Attributes:
        lines: without `--json`, the text of each line and its kind, which selects a colour.
        json: with `--json`, the command's line. It is checked, but never turned into objects.
    """

    form: Literal["gossipd:read"]
    lines: Annotated[list[tuple[str, str]], msgspec.Meta(max_length=_LINES_MAX)] = []
    json: msgspec.Raw = msgspec.Raw()
    warning: str = ""
    problem: str = ""


def encode_read_answer(**fields: object) -> bytes:
    """Encode the given fields of a `ReadAnswer`."""
    return msgspec.json.encode({"form": READ_FORM, **fields})


def parse_read_answer(text: str) -> ReadAnswer | None:
    """Return an answer with all its text escaped, or None if it has another form."""
    try:
        answer = msgspec.json.decode(text, type=ReadAnswer)
        is_safe = str(answer.json, "ascii").isprintable()
    except ValueError, RecursionError:
        return None
    if not is_safe:
        return None
    return msgspec.structs.replace(
        answer,
        lines=[(printable(line), kind) for line, kind in answer.lines],
        warning=printable(answer.warning, _MESSAGE_CHARS_MAX),
        problem=printable(answer.problem, _MESSAGE_CHARS_MAX),
    )

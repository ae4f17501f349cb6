"""Reformat the log's JSON lines for a local destination: the console format, and the journal's priorities.

Every event is rendered as JSON first, because all destinations share that line.
"""

import os
import sys
from collections.abc import Callable

from gossip.common.util.journal import PRIORITY_PREFIXES, is_journal
from gossip.server.log.ship.event_header import parse_event_header

type LineFormat = Callable[[bytes], bytes]  # the result may have several lines, or be empty to omit the event


def keep_json(line: bytes) -> bytes:
    """The LineFormat that changes nothing."""
    return line


def choose_line_format(name: str, fd: int | None = None) -> LineFormat:
    """Return the LineFormat for a value of `log.format`.

    `fd` is the destination's descriptor, if it is a standard stream. A terminal gets colours, and the journal
    gets priorities.
    """
    is_for_journal = fd is not None and is_journal(fd)
    reformat: LineFormat = keep_json
    if name == "console":
        from gossip.server.log.console_format import ConsoleFormat

        has_colours = (
            fd is not None
            and os.isatty(fd)
            and not os.environ.get("NO_COLOR")
            and os.environ.get("TERM") != "dumb"
        )
        stream = {1: sys.stdout, 2: sys.stderr}.get(fd or 0)
        encoding = getattr(stream, "encoding", "utf-8")
        reformat = ConsoleFormat(has_colours=has_colours, wraps=not is_for_journal, encoding=encoding)
    if not is_for_journal:
        return reformat

    def add_priority(line: bytes) -> bytes:
        text = reformat(line)
        return text and PRIORITY_PREFIXES[parse_event_header(line).level].encode() + text

    return add_priority

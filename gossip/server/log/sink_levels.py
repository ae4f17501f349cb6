"""Select the lines for a sink, whose option `level` replaces `log.level` and `log.levels`.

The log renders every event that any destination wants. A line that `log.level` and `log.levels` would have
omitted starts with `VERBOSE_MARK`, so that the other destinations can skip it. The mark is kept in the spool,
because the levels may change before the line is shipped. A marked line is still valid JSON.
"""

from collections.abc import Iterable
from typing import Final

from gossip.core.settings import LEVELS
from gossip.server.log.ship.event_header import parse_event_header

VERBOSE_MARK: Final = b" "


def is_wanted(line: bytes, sink_level: str) -> bool:
    """Return whether a sink receives a line. `sink_level` is "" for a sink without a level of its own.

    Every sink receives the reports of its dropped events, and a damaged line, whose level is unknown.
    """
    if not sink_level:
        return not line.startswith(VERBOSE_MARK)
    head = parse_event_header(line)
    return head.level not in LEVELS[: LEVELS.index(sink_level)] or head.event == "events_dropped"


def select_lines(lines: Iterable[bytes], sink_level: str) -> list[bytes]:
    """Return the lines that a sink receives, without their marks."""
    return [line.removeprefix(VERBOSE_MARK) for line in lines if is_wanted(line, sink_level)]

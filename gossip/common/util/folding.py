"""Fold the rows of long-departed members into one line, for output to a terminal.

A node always sends all rows, and marks those that may be folded with a line kind. Only the client knows
whether its output goes to a terminal. This module imports nothing, because `gossipd call` must start fast.
"""

from collections.abc import Sequence

LEFT_EARLIER = "left-earlier"
DEAD_EARLIER = "dead-earlier"
_DESCRIPTIONS = {DEAD_EARLIER: "died", LEFT_EARLIER: "left"}


def fold_departed(lines: Sequence[str], kinds: Sequence[str]) -> Sequence[str]:
    """Replace the marked rows with a summary at the end. `kinds` has the kind of each line.

    A single marked row stays, because the summary would take as much room.
    """
    counts = {what: kinds.count(kind) for kind, what in _DESCRIPTIONS.items()}
    if sum(counts.values()) < 2:
        return lines
    summary = " and ".join(f"{count} that {what}" for what, count in counts.items() if count)
    visible = [line for line, kind in zip(lines, kinds, strict=True) if kind not in _DESCRIPTIONS]
    return [*visible, f"(not shown: {summary} earlier; members --gone lists them)"]

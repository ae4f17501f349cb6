"""A LineSink for tests that records lines in memory."""

import json
from collections.abc import Callable


class RecordingSink:
    """Records lines instead of writing them."""

    def __init__(self) -> None:
        self.lines: list[bytes] = []
        self.render_dropped: Callable[[int], bytes] | None = None

    def write(self, line: bytes) -> None:
        self.lines.append(line)

    def read(self) -> list[dict[str, object]]:
        return [json.loads(line) for line in self.lines]

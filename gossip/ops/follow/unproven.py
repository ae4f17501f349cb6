"""The file `.NAME.unproven` beside the output of `follow`, for a version that stayed although it failed.

It is one comment line, with the digests of that version and of the `--validate` command. So it does not apply
to a file that was edited by hand. Followers with the same command in one directory are neighbours: a
validation that passes proves all their files, and a proven file is never removed.
"""

from __future__ import annotations

import os
import shlex
from collections.abc import Iterable, Sequence
from contextlib import suppress
from hashlib import sha256
from pathlib import Path

from gossip.ops.follow.marker import open_directly
from gossip.ops.follow.output_file import list_outputs_with, write_private_file


class UnprovenMark:
    """Records that `output` has a version which the command `words` has never accepted."""

    def __init__(self, output: Path, words: Sequence[str]) -> None:
        self._output = output
        self._command_digest = sha256(os.fsencode(shlex.join(words))).hexdigest()

    @property
    def is_set(self) -> bool:
        return self._is_marked(self._output)

    def save(self, content: bytes) -> None:
        with suppress(OSError):
            write_private_file(_locate(self._output), self._format(content))

    def clear(self, neighbours: Iterable[Path] = ()) -> None:
        for output in (self._output, *neighbours):
            with suppress(OSError):
                _locate(output).unlink()

    def list_neighbours(self) -> set[Path]:
        """Return the neighbours' files that are unproven."""
        others = list_outputs_with(self._output.parent, "unproven") - {self._output}
        return set(filter(self._is_marked, others))

    def _is_marked(self, output: Path) -> bool:
        with suppress(OSError), open(_locate(output), "rb", opener=open_directly) as file:
            line = self._format(output.read_bytes())
            return file.read(len(line)) == line and os.fstat(file.fileno()).st_uid == os.geteuid()
        return False

    def _format(self, content: bytes) -> bytes:
        return f"# {sha256(content).hexdigest()} {self._command_digest}\n".encode()


def _locate(output: Path) -> Path:
    return output.with_name(f".{output.name}.unproven")

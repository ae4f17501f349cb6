"""The file `.NAME.unproven` beside the output of `follow`, for a version that stayed although it failed.

It is one comment line, with the digests of that version and of the `--validate` command. So it does not apply
to a file that was edited by hand. Followers with the same command in one directory are neighbours: a
validation that passes proves all their files, and a proven file is never removed.

Two bad versions would block each other's repair, so a rejected version may replace an unproven one if a
neighbour's is unproven too. Followers that are not neighbours stay blocked until their files are deleted.
"""

import os
import shlex
from collections.abc import Iterable, Sequence
from contextlib import suppress
from hashlib import sha256
from pathlib import Path

from gossip.ops.follow.marker import open_directly
from gossip.ops.follow.output_file import list_outputs_with


class UnprovenMark:
    """Records that `output` has a version that has never passed. `words` is the current command."""

    def __init__(self, output: Path, words: Sequence[str]) -> None:
        self._output = output
        self._command_digest = sha256(os.fsencode(shlex.join(words))).hexdigest()

    def save(self, content: bytes) -> None:
        with suppress(OSError), open(_locate(self._output), "wb", opener=open_directly) as file:
            file.write(_format(content, self._command_digest))

    def clear(self, neighbours: Iterable[Path] = ()) -> None:
        for output in (self._output, *neighbours):
            with suppress(OSError):
                _locate(output).unlink()

    def list_neighbours(self) -> set[Path]:
        """Return the neighbours' files that are unproven."""
        others = list_outputs_with(self._output.parent, "unproven") - {self._output}
        return {other for other in others if is_unproven(other, self._command_digest)}


def is_unproven(output: Path, command_digest: str = "") -> bool:
    """Return whether a mark of this user applies to the file, for any command unless one is given."""
    with suppress(OSError), open(_locate(output), "rb", opener=open_directly) as file:
        start = _format(output.read_bytes(), command_digest).removesuffix(b"\n")
        return os.fstat(file.fileno()).st_uid == os.geteuid() and file.read(len(start)) == start
    return False


def _format(content: bytes, command_digest: str) -> bytes:
    return f"# {sha256(content).hexdigest()} {command_digest}\n".encode()


def _locate(output: Path) -> Path:
    return output.with_name(f".{output.name}.unproven")

"""Write generated tables, such as benchmark results, into pages of the manual.

A table called NAME lives between the markers `<!-- NAME -->` and `<!-- end of NAME -->`.
"""

import os
import platform
import re
from argparse import ArgumentParser, ArgumentTypeError
from collections.abc import Iterable, Sequence
from importlib.metadata import version
from pathlib import Path

from gossip.version import full_version


def markdown_table(head: Sequence[str], rows: Iterable[Sequence[str]]) -> list[str]:
    """Return the lines of a Markdown table. Cells are not escaped."""
    return [f"| {' | '.join(row)} |" for row in (head, ["---"] * len(head), *rows)]


def add_write_option(parser: ArgumentParser, name: str) -> None:
    """Add the option `--write FILE`, which accepts only a file that has the markers of the table `name`."""

    def page(text: str) -> Path:
        """Convert the argument to a Path. Raise ArgumentTypeError unless the file has both markers."""
        path = Path(text)
        begin, end = _markers(name)
        if not os.path.isfile(path) or end not in path.read_text("utf-8").partition(begin)[2]:
            raise ArgumentTypeError(f"{text} needs a line {begin} and, after it, a line {end}")
        return path

    parser.add_argument("--write", type=page, metavar="FILE", help=f"write the table {name} into this file")


def write_table(path: Path | None, name: str, table: str) -> None:
    """Replace the text between the markers of `name` in the file by `table`. Do nothing without a path.

    The markers are not checked here; `add_write_option` does that.
    """
    if path is not None:
        begin, end = _markers(name)
        before, _, rest = path.read_text("utf-8").partition(begin)
        path.write_text(f"{before}{begin}\n{table}\n{end}{rest.partition(end)[2]}", "utf-8")


def _markers(name: str) -> tuple[str, str]:
    """Return the opening and closing marker of the table `name`."""
    return f"<!-- {name} -->", f"<!-- end of {name} -->"


def describe_host() -> str:
    """Return a one-line caption that names this host's hardware and software versions. Linux only."""
    processor = re.search(r"^model name\s*: (.*)$", Path("/proc/cpuinfo").read_text("utf-8"), re.MULTILINE)
    return (
        f"Measured on {processor[1] if processor else platform.machine()}, {os.cpu_count()} cores, with "
        f"{platform.system()} {platform.release()}, Python {platform.python_version()}, "
        f"gevent {version('gevent')} and gossipd {full_version()}."
    )


def describe_run(took_s: float) -> str:
    """Return `describe_host`, followed by the benchmark's duration and the host's current load."""
    return f"{describe_host()} The run took {took_s:.0f} s, and ended at load {os.getloadavg()[0]:.1f}."

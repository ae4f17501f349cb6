"""TODO: split from gossip/util/progress.py."""

from __future__ import annotations

import os
import platform
import re
from argparse import ArgumentParser, ArgumentTypeError
from importlib.metadata import version
from pathlib import Path

# A table has its place between two marks in a page, such as <!-- race --> and <!-- end of race -->.


def add_write_option(parser: ArgumentParser, name: str) -> None:
    """Add `--write FILE`, which takes only a page with the marks of this table."""

    def page(text: str) -> Path:
        path, (begin, end) = Path(text), _markers(name)
        if not os.path.isfile(path) or end not in path.read_text("utf-8").partition(begin)[2]:
            raise ArgumentTypeError(f"{text} needs a line {begin} and, after it, a line {end}")
        return path

    parser.add_argument("--write", type=page, metavar="FILE", help=f"put the table into this file, at {name}")


def write_table(path: Path | None, name: str, table: str) -> None:
    """Put a table between its marks in a page, if there is one."""
    if path is not None:
        begin, end = _markers(name)
        before, _, rest = path.read_text("utf-8").partition(begin)
        path.write_text(f"{before}{begin}\n{table}\n{end}{rest.partition(end)[2]}", "utf-8")


def _markers(name: str) -> tuple[str, str]:
    return f"<!-- {name} -->", f"<!-- end of {name} -->"


def describe_host(took_s: float) -> str:
    """Describe this machine and how busy it is, for figures that took so long to measure."""
    load = " ".join(f"{average:.1f}" for average in os.getloadavg())
    processor = re.search(r"^model name\s*: (.*)$", Path("/proc/cpuinfo").read_text("utf-8"), re.MULTILINE)
    return (
        f"{processor[1] if processor else platform.machine()}, {os.cpu_count()} cores; {platform.system()} "
        f"{platform.release()}; Python {platform.python_version()}, gevent {version('gevent')}; "
        f"{took_s:.0f} s; load {load}"
    )

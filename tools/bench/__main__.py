"""Run all benchmarks and print their table: `python -m tools.bench [--write FILE]`.

With `--write`, a shorter table replaces what is between `<!-- bench -->` and `<!-- end of bench -->` in FILE.
"""

from __future__ import annotations

import argparse
import subprocess
import sys
import tempfile
from collections.abc import Callable, Sequence
from pathlib import Path
from time import monotonic

from gossip.load.target import TargetError
from gossip.util import doc_tables, terminal
from tools.bench import events, fleet, large_table, library, listener
from tools.bench.rows import Row, as_markdown, for_page
from tools.bench.servers import BenchError, build


def main(argv: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog="python -m tools.bench", description=__doc__)
    doc_tables.add_write(parser, "bench")
    page = parser.parse_args(argv).write
    if not Path("/proc/self/schedstat").exists():
        terminal.note("bench: it reads /proc, which this system doesn't have: run it on Linux")
        return 1
    try:
        began = monotonic()
        rows = _measure_all()
        where = doc_tables.machine(monotonic() - began)
    except (BenchError, TargetError, OSError, subprocess.CalledProcessError) as error:
        terminal.note(f"bench: {error}")
        return 1
    terminal.put([where, "", as_markdown(rows)])
    doc_tables.write(page, "bench", f"{where}\n\n{for_page(rows)}")
    return 0


def _measure_all() -> list[Row]:
    with tempfile.TemporaryDirectory(prefix="gossipd-bench-") as name:
        folder = Path(name)
        minimal, client = build("minimal", folder), build("client", folder)
        parts: dict[str, Callable[[], Sequence[Row]]] = {
            "a pulled table": large_table.measure,
            "the log": events.measure,
            "the listener": lambda: listener.measure(minimal, folder),
            "held callers": listener.held,
            "the clients of load": lambda: [listener.clients_of_load(client)],
            "shipping events": lambda: events.shipping(folder),
            "the library": library.measure,
            "a node whose many members are read": fleet.standstills,
            "a node at rest, and one that is told news": fleet.measure,
        }
        rows: list[Row] = []
        for what, measure in parts.items():
            terminal.note(f"bench: {what} ...")
            rows += measure()
    return rows


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))

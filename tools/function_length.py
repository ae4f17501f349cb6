"""Report functions that are too long. `make lint` runs this, because ruff counts statements, not lines."""

import ast
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

from gossip.common.util.terminal import print_lines

_LINES_MAX: Final = 70


def describe_long_functions(file: Path) -> Iterator[str]:
    """Yield a message for each function in a Python file that exceeds the limit."""
    for node in ast.walk(ast.parse(file.read_bytes(), file)):
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            length = (node.end_lineno or 0) - node.lineno + 1
            if length > _LINES_MAX:
                yield f"{file}:{node.lineno}: {node.name} has {length} lines (limit {_LINES_MAX}); split it"


def main(arguments: Sequence[str]) -> int:
    """Check the named files and directories, and return the exit status."""
    findings: list[str] = []
    for path in map(Path, arguments):
        files = sorted(path.rglob("*.py")) if path.is_dir() else [path]
        for file in files:
            findings.extend(describe_long_functions(file))
    print_lines(findings)
    return 1 if findings else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))

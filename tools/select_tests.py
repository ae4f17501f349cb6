"""Select the tests that `make test-quick` runs: `python -m tools.select_tests COMMIT`.

For each file that differs from COMMIT, the first of these rules that finds anything applies:

1. A test file selects itself.
2. A module selects its unit tests. Those of `gossip/core/merge.py` are `tests/unit/core/test_merge.py` and
   `tests/unit/core/test_merge_*.py`.
3. A module selects the test files that import it.
4. A file in a package selects all tests of that package.

The selected paths go to standard output. Files for which no test was found are named on standard error.
"""

import ast
import subprocess
import sys
from functools import cache
from pathlib import Path

from gossip.common.util import terminal

ROOT = Path(__file__).resolve().parents[1]
_PACKAGE_SUITES = ("unit", "integration", "smoke", "e2e", "slow")  # each has a directory per package
_SUITES = (*_PACKAGE_SUITES, "compat", "project")  # tests/outside/ needs root, and is left to `make outside`


def find_tests(root: Path, changed: Path) -> list[Path]:
    """Return the test files for a changed file, or an empty list. `changed` is relative to `root`."""
    if root / changed in _list_test_files(root):
        return [root / changed]
    return (
        _find_unit_tests(root, changed)
        or _find_importing_tests(root, changed)
        or _find_package_tests(root, changed)
    )


def _mirrored_directory(changed: Path) -> Path | None:
    """Return the directory that mirrors a source file's inside a suite, or None for any other file."""
    if changed.is_relative_to("gossip"):
        return changed.parent.relative_to("gossip")
    return changed.parent if changed.is_relative_to("tools") else None


def _find_unit_tests(root: Path, changed: Path) -> list[Path]:
    mirrored = _mirrored_directory(changed)
    if mirrored is None:
        return []
    directory = root / "tests" / "unit" / mirrored
    return [*directory.glob(f"test_{changed.stem}.py"), *sorted(directory.glob(f"test_{changed.stem}_*.py"))]


def _find_importing_tests(root: Path, changed: Path) -> list[Path]:
    if changed.suffix != ".py":
        return []
    module = ".".join(changed.with_suffix("").parts).removesuffix(".__init__")
    return [test for test in _list_test_files(root) if module in _read_imports(test)]


def _find_package_tests(root: Path, changed: Path) -> list[Path]:
    """Return the tests of the innermost package around the file that has any."""
    mirrored = _mirrored_directory(changed)
    while mirrored is not None and mirrored.parts:
        directories = [root / "tests" / suite / mirrored for suite in _PACKAGE_SUITES]
        if tests := [test for test in _list_test_files(root) if any(map(test.is_relative_to, directories))]:
            return tests
        mirrored = mirrored.parent
    return []


@cache
def _list_test_files(root: Path) -> list[Path]:
    return [test for suite in _SUITES for test in sorted((root / "tests" / suite).rglob("test_*.py"))]


@cache
def _read_imports(path: Path) -> set[str]:
    """Return the full names of all modules that a file may import."""
    names: set[str] = set()
    for node in ast.walk(ast.parse(path.read_bytes())):
        if isinstance(node, ast.Import):
            names.update(alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom) and node.module:
            names.add(node.module)
            names.update(f"{node.module}.{alias.name}" for alias in node.names)
    return names


def list_changed_files(root: Path, commit: str) -> list[Path]:
    """Return the files that differ from `commit` or are untracked, relative to `root`.

    Deleted files are left out. Raises CalledProcessError if git does not know the commit.
    """
    modified = ["git", "diff", "-z", "--name-only", "--diff-filter=d", commit, "--"]
    untracked = ["git", "ls-files", "-z", "--others", "--exclude-standard"]
    output = "".join(subprocess.check_output(git, cwd=root, text=True) for git in (modified, untracked))
    return [Path(name) for name in output.split("\0") if name]


def main(commit: str) -> int:
    """Print the tests of all files that differ from `commit`, and return the exit status."""
    try:
        changed_files = list_changed_files(ROOT, commit)
    except subprocess.CalledProcessError:
        terminal.print_note(f"cannot compare with {commit}; try `make test-quick SINCE=HEAD`")
        return 2
    if not changed_files:
        terminal.print_note(f"no file differs from {commit}, so only the tests of the core run")
    selected: set[Path] = set()
    for changed in changed_files:
        tests = find_tests(ROOT, changed)
        if not tests:
            terminal.print_note(f"found no test for {changed}; `make test` may cover it")
        selected.update(tests)
    for test in sorted(selected):
        if not test.is_relative_to(ROOT / "tests" / "unit" / "core"):  # `make test-quick` always runs these
            terminal.print_lines([str(test.relative_to(ROOT))])
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1]))

"""Run mutmut, and report the mutation score and the survivors that `equivalent.txt` does not explain.

setup.cfg selects the modules and the tests. mutmut numbers the mutants of a function, so every edit
renumbers them. The report and `equivalent.txt` therefore describe a mutant by its function and the changed
text, as in `git diff --word-diff`:

    gossip.core.wire.signing.decode_base64: return urlsafe_b64decode(text + b'=' * (-len(text) % [-4-]{+5+}))
"""

import argparse
import ast
import os
import re
import subprocess
import sys
from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from functools import cache
from itertools import takewhile
from operator import eq
from pathlib import Path

from gossip.common.util.cores import count_usable_cores
from gossip.common.util.terminal import print_lines

_MUTANTS_DIR = Path(".mutate")
_EQUIVALENT = Path(__file__).with_name("equivalent.txt")
_CONTEXT_TOKENS = 24
_OUTCOMES = {
    "killed": "killed",
    "timeout": "killed",
    "segfault": "killed",
    "caught by type check": "mypy",
    "survived": "survived",
    "no tests": "survived",
}
_COLUMNS = ("mypy", "killed", "equivalent", "survived", "untested")


def _count_common(old: Sequence[str], new: Sequence[str]) -> int:
    """Return the length of the common prefix."""
    return len([*takewhile(bool, map(eq, old, new, strict=False))])


def describe_change(original: str, mutated: str) -> str:
    """Return the one change between two texts, with some context from the same line."""
    old, new = (re.findall(r"\w+|[<>=!]=|\W", text) for text in (original, mutated))
    start = _count_common(old, new)
    common = _count_common(old[start:][::-1], new[start:][::-1])
    before = "".join(old[:start][-_CONTEXT_TOKENS:]).rpartition("\n")[2]
    after = "".join(old[len(old) - common :][:_CONTEXT_TOKENS]).partition("\n")[0]
    removed, added = ("".join(tokens[start : len(tokens) - common]) for tokens in (old, new))
    return " ".join(f"{before}[-{removed}-]{{+{added}+}}{after}".split())


@cache
def _read_functions(module: str) -> dict[str, ast.FunctionDef]:
    """Return the functions in mutmut's copy of a module, by name. Each mutant is a function of its own."""
    tree = ast.parse((_MUTANTS_DIR / f"{module.replace('.', '/')}.py").read_bytes())
    return {node.name: node for node in ast.walk(tree) if isinstance(node, ast.FunctionDef)}


def describe_mutant(name: str) -> str:
    """Return the function and the change of a mutant such as `gossip.core.node.xǁNodeǁblock__mutmut_3`."""
    module, _, mutant = name.rpartition(".")
    stem = mutant.rpartition("__mutmut_")[0]
    original, mutated = (
        ast.unparse(_read_functions(module)[each]).replace(each, "", 1)
        for each in (f"{stem}__mutmut_orig", mutant)
    )
    return f"{module}.{stem[2:].replace('ǁ', '.')}: {describe_change(original, mutated)}"


def parse_equivalent(text: str) -> set[str]:
    """Return the mutants in `equivalent.txt`. Raise ValueError unless each paragraph begins with a reason."""
    paragraphs = [paragraph.splitlines() for paragraph in re.split(r"\n{2,}", text.strip()) if paragraph]
    for first, *_ in paragraphs:
        if not first.startswith("#"):
            raise ValueError(f"{_EQUIVALENT.name}: add a `# reason` line above {first}")
    return {line for paragraph in paragraphs for line in paragraph if not line.startswith("#")}


def build_report(statuses: Mapping[str, str], equivalent: set[str]) -> list[str]:
    """Return the unexplained survivors, the stale entries and the scores, for mutmut's status by mutant.

    An entry is stale if it matches no survivor, and no mutant that is still untested.
    """
    lines = []
    stale = set(equivalent)
    counts: defaultdict[str, Counter[str]] = defaultdict(Counter)
    for name, status in statuses.items():
        outcome = _OUTCOMES.get(status, "untested")
        if outcome in ("survived", "untested"):
            description = describe_mutant(name)
            stale.discard(description)
            if outcome == "survived" and description in equivalent:
                outcome = "equivalent"
            elif outcome == "survived":
                lines.append(description)
        counts[name.rpartition(".")[0]][outcome] += 1
    lines += [f"stale entry in {_EQUIVALENT.name}: {entry}" for entry in sorted(stale)]
    lines += ["", f"{'module':44}" + "".join(f"{column:>11}" for column in (*_COLUMNS, "score"))]
    for module, count in [*sorted(counts.items()), ("total", sum(counts.values(), Counter[str]()))]:
        tested = count["killed"] + count["survived"]
        score = f"{count['killed'] / tested:.1%}" if tested else "-"
        lines.append(f"{module:44}" + "".join(f"{count[column]:11}" for column in _COLUMNS) + f"{score:>11}")
    return lines


def _read_statuses(mutmut: Path) -> dict[str, str]:
    """Return the stored status of every mutant."""
    results = subprocess.run([mutmut, "results", "--all=true"], stdout=subprocess.PIPE, text=True, check=True)
    return dict(re.findall(r"^ +(\S+): (.+)$", results.stdout, re.MULTILINE))


def _remove_deleted_files() -> None:
    """Remove the copies of deleted modules and tests, which mutmut would go on using."""
    for copy in _MUTANTS_DIR.rglob("*.py"):
        if not copy.relative_to(_MUTANTS_DIR).exists():
            copy.unlink()


def main(argv: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="make mutate", description="Mutation tests of the trust checks.")
    parser.add_argument("paths", nargs="*", type=Path, help="test only these files or directories, afresh")
    parser.add_argument("--jobs", type=int, default=count_usable_cores(), help="mutants to test at once")
    parser.add_argument("--report", action="store_true", help="report the stored results without testing")
    args = parser.parse_args(argv)
    for path in args.paths:
        if not path.exists() or path.parts[:1] != ("gossip",):
            parser.error(f"{path} is not a source path; give one such as gossip/core/wire/signing.py")
    prefixes = tuple(".".join(path.with_suffix("").parts) + "." for path in args.paths)
    try:
        equivalent = parse_equivalent(_EQUIVALENT.read_text(encoding="utf-8"))
    except ValueError as error:
        parser.error(str(error))
    mutmut = Path(sys.executable).with_name("mutmut")
    if not args.report:
        _remove_deleted_files()
        patterns = [f"{prefix}*" for prefix in prefixes]
        search_path = f"{mutmut.parent}{os.pathsep}{os.environ['PATH']}"  # mutmut runs `mypy`
        command = [str(mutmut), "run", f"--max-children={args.jobs}", *patterns]
        if subprocess.run(command, env={**os.environ, "PATH": search_path}).returncode:
            return 1
    scope = prefixes or ""
    statuses = {name: status for name, status in _read_statuses(mutmut).items() if name.startswith(scope)}
    print_lines(build_report(statuses, {entry for entry in equivalent if entry.startswith(scope)}))
    return 0


if __name__ == "__main__":
    sys.exit(main())

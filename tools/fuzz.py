"""`make fuzz`: coverage-guided fuzzing of our own parsers, with Atheris.

Each parser in `tests/support/parsers.py` runs in its own process. Inputs that reach new code are stored in
`.fuzz/`, and seed the next run. Add every failing input to `FOUND` in that file.
"""

import argparse
import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from gossip.common.util import terminal
from gossip.common.util.cores import count_usable_cores

CORPUS_DIR = Path(__file__).parents[1] / ".fuzz"
MEMORY_MB = 2048
ONE_INPUT_S = 5
INPUT_BYTES = 4096


def fuzz_parser(name: str, seconds: int) -> None:
    """Fuzz one parser. Exits the process when an input breaks the parser, or after `seconds`."""
    import atheris

    with atheris.instrument_imports(include=["gossip"], enable_loader_override=False):
        from tests.support.parsers import PARSERS

    parser = PARSERS[name]
    corpus = CORPUS_DIR / name
    corpus.mkdir(parents=True, exist_ok=True)
    for number, seed in enumerate(parser.seeds):
        (corpus / f"seed-{number}").write_bytes(seed)
    limits = (f"-max_total_time={seconds}", f"-timeout={ONE_INPUT_S}", f"-rss_limit_mb={MEMORY_MB}")
    options = (f"-max_len={INPUT_BYTES}", f"-artifact_prefix={CORPUS_DIR}/{name}-", "-print_final_stats=1")
    atheris.Setup([sys.argv[0], *limits, *options, str(corpus)], parser.check)
    atheris.Fuzz()


def run_in_process(name: str, seconds: int) -> tuple[bool, list[str]]:
    """Fuzz one parser in a new process. Return whether an input broke it, and the lines of the report."""
    before = set(CORPUS_DIR.glob(f"{name}-*"))
    command = [sys.executable, "-m", "tools.fuzz", "--one", name, str(seconds)]
    done = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, check=False)
    output = done.stdout.decode("utf-8", "replace").splitlines()
    tries = next((line.split()[-1] for line in output if "number_of_executed_units" in line), "?")
    if not done.returncode:
        return False, [f"{name}: {tries} inputs, fine"]
    report = "\n".join(line for line in output if not line.startswith(("INFO", "#")))
    found = set(CORPUS_DIR.glob(f"{name}-*")) - before
    inputs = [f"    ({name!r}, {each.read_bytes()!r})," for each in found]
    return True, [f"{name}: {tries} inputs, broken", *report[-4000:].splitlines(), *inputs]


def main() -> int:
    """Fuzz the selected parsers, one per core at a time. Return 1 if an input broke any of them."""
    from tests.support.parsers import PARSERS

    parser = argparse.ArgumentParser(prog="make fuzz", description="Search for inputs that break a parser.")
    parser.add_argument("names", nargs="*", metavar="PARSER", help=f"some of {', '.join(PARSERS)}")
    parser.add_argument("--seconds", type=int, default=20, help="for each parser (default 20)")
    args = parser.parse_args()
    fuzz = partial(run_in_process, seconds=args.seconds)
    status = 0
    with ThreadPoolExecutor(count_usable_cores()) as pool:
        for is_broken, lines in pool.map(fuzz, args.names or PARSERS):
            terminal.print_lines(lines)
            status |= is_broken
    return status


if __name__ == "__main__":
    if sys.argv[1:2] == ["--one"]:
        os.environ.setdefault("PYTHONHASHSEED", "0")
        fuzz_parser(sys.argv[2], int(sys.argv[3]))
    sys.exit(main())

"""`make fuzz`: searches for inputs that break our own parsers, guided by the code that they reach.

Each parser of `tests/support/parsers.py` has a process of its own. Inputs that reach new code stay in `.fuzz/`, and
the next search goes on from them. Put what it finds into FOUND in `tests/support/parsers.py`.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
from pathlib import Path

CORPUS_DIR = Path(__file__).parents[1] / ".fuzz"
MEMORY_MB, ONE_INPUT_S, INPUT_BYTES = 2048, 5, 4096


def fuzz_parser(name: str, seconds: int) -> None:
    """Try inputs on one parser; end the process when one breaks it, or when the time is up."""
    import atheris

    with atheris.instrument_imports(include=["gossip"], enable_loader_override=False):
        from tests.support.parsers import PARSERS

    parser, corpus = PARSERS[name], CORPUS_DIR / name
    corpus.mkdir(parents=True, exist_ok=True)
    for number, seed in enumerate(parser.seeds):
        (corpus / f"seed-{number}").write_bytes(seed)
    limits = (f"-max_total_time={seconds}", f"-timeout={ONE_INPUT_S}", f"-rss_limit_mb={MEMORY_MB}")
    how = (f"-max_len={INPUT_BYTES}", f"-artifact_prefix={CORPUS_DIR}/{name}-", "-print_final_stats=1")
    atheris.Setup([sys.argv[0], *limits, *how, str(corpus)], parser.check)
    atheris.Fuzz()


def main() -> int:
    """Search in all parsers, one after the other; return 1 if an input broke one."""
    from tests.support.parsers import PARSERS

    parser = argparse.ArgumentParser(prog="make fuzz", description="Search for inputs that break a parser.")
    parser.add_argument("names", nargs="*", metavar="PARSER", help=f"some of {', '.join(PARSERS)}")
    parser.add_argument("--seconds", type=int, default=20, help="for each parser (default 20)")
    args = parser.parse_args()
    broken = []
    for name in args.names or PARSERS:
        before = set(CORPUS_DIR.glob(f"{name}-*"))
        command = [sys.executable, "-m", "tools.fuzz", "--one", name, str(args.seconds)]
        done = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, check=False)
        said = done.stdout.decode("utf-8", "replace").splitlines()
        tries = next((line.split()[-1] for line in said if "number_of_executed_units" in line), "?")
        print(f"{name}: {tries} inputs, {'broken' if done.returncode else 'fine'}", flush=True)
        if done.returncode:
            broken.append(name)
            print("\n".join(line for line in said if not line.startswith(("INFO", "#")))[-4000:])
            for found in set(CORPUS_DIR.glob(f"{name}-*")) - before:
                print(f"    ({name!r}, {found.read_bytes()!r}),")
    return 1 if broken else 0


if __name__ == "__main__":
    if sys.argv[1:2] == ["--one"]:
        os.environ.setdefault("PYTHONHASHSEED", "0")
        fuzz_parser(sys.argv[2], int(sys.argv[3]))
    sys.exit(main())

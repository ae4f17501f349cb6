"""Run each outage scenario repeatedly, and count the alerts: `python -m tests.support.alerts.outage_table`.

With `--write`, the table replaces the text between `<!-- outages -->` and `<!-- end of outages -->` in FILE.
`--results FILE` appends the outcomes to FILE, and the table then covers all outcomes in it.
"""

import argparse
import json
import sys
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from statistics import median

from tests.support.alerts.outage_scenarios import OUTAGES, OutageScenario, ScenarioOutcome, run_scenario
from tests.support.hosts.network import create_network, find_skip_reason
from tools import doc_tables


def run_once(outage: OutageScenario) -> ScenarioOutcome | None:
    """Run a scenario in its own network. Return None if the scenario could not be set up."""
    try:
        with create_network() as lan:
            result = run_scenario(lan, outage)
    except AssertionError as error:
        print(f"outages: {outage.name}: {str(error)[:1000]}", file=sys.stderr, flush=True)
        return None
    print(f"{outage.name}: {result.after_s:.1f} s {result.texts}", file=sys.stderr, flush=True)
    return result


def format_row(outage: OutageScenario, outcomes: Sequence[ScenarioOutcome]) -> str:
    """Return an outage's line of the table."""
    due = outage.messages + outage.recovery_messages
    exact = sum(each.messages == due for each in outcomes)
    right = sum(each.right == each.messages for each in outcomes if each.messages)
    after = sorted(each.after_s for each in outcomes if each.messages)
    cells = [outage.what, str(due or "none"), f"{exact} of {len(outcomes)}"]
    cells += [f"{right} of {len(after)}", f"{median(after):.0f} s, {after[-1]:.0f} s"] if after else ["", ""]
    return f"| {' | '.join(cells)} |"


def merge_results(
    file: Path, results: Sequence[tuple[str, ScenarioOutcome]]
) -> list[tuple[str, ScenarioOutcome]]:
    """Append results to `file`, and return all results in the file."""
    with file.open("a", encoding="utf-8") as out:
        out.writelines(json.dumps([name, *each]) + "\n" for name, each in results)
    rows = [json.loads(row) for row in file.read_text(encoding="utf-8").splitlines()]
    return [(name, ScenarioOutcome(*each)) for name, *each in rows if name]


def main(argv: Sequence[str]) -> int:
    """Return 0 when all happened, and 1 when no hosts can be made here."""
    parser = argparse.ArgumentParser(prog="python -m tests.support.alerts.outage_table", description=__doc__)
    names = [outage.name for outage in OUTAGES]
    parser.add_argument("--times", type=int, default=20, metavar="N", help="how often each (default 20)")
    parser.add_argument("--at-once", type=int, default=12, metavar="N", help="how many networks (default 12)")
    parser.add_argument(
        "--only", nargs="+", choices=names, default=names, metavar="NAME", help=", ".join(names)
    )
    doc_tables.add_write_option(parser, "outages")
    parser.add_argument("--results", type=Path, metavar="FILE", help="add to the results in this file")
    args = parser.parse_args(argv)
    if reason := find_skip_reason():
        print(f"outages: {reason}", file=sys.stderr)
        return 1
    chosen = [outage for outage in OUTAGES if outage.name in args.only]
    with ThreadPoolExecutor(args.at_once) as pool:
        calls = [(outage, pool.submit(run_once, outage)) for _ in range(args.times) for outage in chosen]
        called = [(outage.name, call.result()) for outage, call in calls]
    results = [(name, each) for name, each in called if each is not None]
    if args.results is not None:
        results = merge_results(args.results, results)
    table = ["| outage | expected alerts | runs with that number | correct cause | delay: median, longest |"]
    table.append("|---|---|---|---|---|")
    for outage in OUTAGES:
        if outcomes := [each for name, each in results if name == outage.name]:
            table.append(format_row(outage, outcomes))
    text = "\n".join([doc_tables.describe_host(), "", *table])
    print(text)
    doc_tables.write_table(args.write, "outages", text)
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))

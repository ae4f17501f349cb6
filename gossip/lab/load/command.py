"""`python gossipd.py load`: run a load test, a ramp or a comparison of versions, and print the report.

The exit status is that of `decide_exit_status`, or 1 if the node is unreachable, or 2 for invalid arguments.
"""

import json
import signal
from collections.abc import Mapping, Sequence
from contextlib import nullcontext
from datetime import UTC, datetime
from typing import Any, NamedTuple

import gevent
from gevent.event import Event

from gossip.common.util.progress import make_progress_callback
from gossip.common.util.system import raise_open_files_limit
from gossip.common.util.terminal import keep_output_after_interrupt, print_error, print_lines
from gossip.lab.load import compare, ramp, report
from gossip.lab.load.measure import run_load
from gossip.lab.load.options import parse_options
from gossip.lab.load.summary import LoadOptions, Verdict, decide_exit_status
from gossip.lab.load.target import TargetError, find_listening_pid, spawn_node

_OTHER_DESCRIPTORS = 64  # standard streams, the event loop, files of this program


def main(argv: Sequence[str]) -> int:
    """Run the subcommand with the arguments that follow `load`, and return the exit status."""
    options = parse_options(argv)
    allowed = raise_open_files_limit()
    if options.total_clients + _OTHER_DESCRIPTORS > allowed:
        enough_for = max(0, allowed - _OTHER_DESCRIPTORS)
        print_error(
            f"--clients {options.total_clients}: this process may open {allowed} files, enough for "
            f"{enough_for} clients; raise the hard limit (ulimit -Hn) or use fewer"
        )
        return 2
    interrupted = Event()
    handlers = catch_stop_signals(interrupted)
    try:
        run = _run_comparison if options.against else _run_load
        result = run(options, interrupted)
    except TargetError as error:
        print_error(error)
        return 1
    finally:
        for handler in handlers:
            handler.cancel()
    now = datetime.now(UTC).isoformat(timespec="seconds")
    print_lines([json.dumps({"time": now, **result.json_report})] if options.as_json else result.lines)
    if options.as_json:  # the report usually goes to a file, which would leave a CI log without the cause
        for verdict in result.verdicts:
            if not verdict.is_met:
                print_error(verdict.format())
    return result.exit_status


def catch_stop_signals(interrupted: Event) -> list[gevent.signal_handler]:
    """Set `interrupted` on SIGINT, SIGTERM and, except under `nohup`, SIGHUP. Return the handlers."""

    def interrupt() -> None:
        keep_output_after_interrupt()
        interrupted.set()

    numbers = [signal.SIGINT, signal.SIGTERM]
    if signal.getsignal(signal.SIGHUP) is not signal.SIG_IGN:
        numbers.append(signal.SIGHUP)
    return [gevent.signal_handler(number, interrupt) for number in numbers]


class _CommandResult(NamedTuple):
    exit_status: int
    json_report: Mapping[str, object]
    lines: Sequence[str]  # the text report
    verdicts: Sequence[Verdict] = ()


def _run_load(options: LoadOptions, interrupted: Event) -> _CommandResult:
    """Run one load test or a ramp, against the given target or a spawned node. Raise TargetError."""
    node: Any = nullcontext((options.target, options.target and find_listening_pid(options.target)))
    if options.target is None:
        node = spawn_node(options.members, options.total_clients, options.settings)
    with node as (target, pid):
        if options.is_ramp:
            result = ramp.run_ramp(options, lambda step: run_load(step, target, pid, interrupted))
            if result.error:
                print_error(result.error)
            return _CommandResult(
                result.exit_status, result.to_json(), ramp.format_ramp(result), result.verdicts
            )
        summary = run_load(options, target, pid, interrupted)
    return _CommandResult(
        summary.exit_status, report.summary_to_json(summary), report.format_summary(summary), summary.verdicts
    )


def _run_comparison(options: LoadOptions, interrupted: Event) -> _CommandResult:
    """Run `load --against` with a progress bar. Raise TargetError if a version cannot be started."""
    paint = make_progress_callback(compare.ROUNDS)
    paint(0, 0.0)
    comparisons, errors, notes, error = compare.compare_versions(
        options, options.against, interrupted, lambda done: paint(done, 0.0)
    )
    paint(compare.ROUNDS, 0.0)
    if error:
        notes.insert(0, error)
    return _CommandResult(
        decide_exit_status(has_failed=bool(error or any(errors)), is_interrupted=interrupted.is_set()),
        compare.comparison_to_json(options.against, comparisons, errors)
        | {"interrupted": interrupted.is_set(), "notes": notes},
        [
            *notes,
            *report.format_setup(options),
            *compare.format_comparison(options.against, comparisons),
            *compare.format_failures(options.against, errors),
        ],
    )

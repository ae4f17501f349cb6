"""The warnings about a load test whose figures may mislead. No I/O.

A note blames the node only on evidence, and names the cause if the load tester has observed one. Every mode
prints these notes: a single test, a ramp and a comparison.
"""

from typing import Final

from gossip.core.text import format_significant
from gossip.lab.load.summary import BUSY_SHARE, LoadSummary
from gossip.lab.load.tally import NodeActivity

_SYN_RETRY_S: Final = 1.0
_DURING_STALL: Final[dict[NodeActivity, str]] = {
    "unknown": " The node or the network to it may be the cause.",
    "asleep": " Its process was stopped or blocked meanwhile.",
    "running": " Its process was busy meanwhile.",
    "waiting": " Its process was waiting for a core that other processes used.",
}


def find_notes(summary: LoadSummary) -> dict[str, str]:
    """Return the notes that apply, each under a key for its cause, which is the same in every test."""
    notes = _about_generator(summary) | _about_node(summary) | _about_results(summary)
    return {cause: note for cause, (applies, note) in notes.items() if applies}


type _Candidates = dict[str, tuple[object, str]]  # by cause: whether the note applies, and its text


def _about_generator(summary: LoadSummary) -> _Candidates:
    """Return the notes about limits of the load generator and its host."""
    total = summary.total
    used, waited = summary.generator_shares
    spent = f"spent {waited:.0%} of the time waiting for a core that other processes used."
    if used > BUSY_SHARE:
        spent = f"used {used:.0%} of a core, so the node may be faster than this."
    exhausted = ", ".join(summary.local_failures)
    endings = {f"killed by signal {-status}" if status < 0 else "crashed" for status in summary.lost_workers}
    return {
        "generator_lost": (
            summary.lost_workers,
            f"{len(summary.lost_workers)} of {len(summary.worker_tallies)} client processes ended early "
            f"({', '.join(sorted(endings))}): these results are partial. "
            "If memory ran out, use fewer --clients or --processes.",
        ),
        "generator_busy": (summary.was_generator_busy, f"The clients were the bottleneck: they {spent}"),
        "generator_paused": (
            summary.has_generator_paused,
            f"The load generator itself stalled for {total.longest_pause_s:.1f} s. "
            "Latencies and timeouts include that time, which is not the node's.",
        ),
        "generator_late": (
            summary.has_generator_lagged and not summary.has_generator_paused,
            f"The clients fell behind: they started {total.generator_late:,} pulls more than 10 ms late.",
        ),
        "generator_exhausted": (
            exhausted,
            f"{summary.local_failures.total():,} pulls failed in the load generator ({exhausted}), and never "
            "reached the node. Use fewer --clients or a lower --rate.",
        ),
    }


def _about_node(summary: LoadSummary) -> _Candidates:
    """Return the notes about what the node was observed to do."""
    server = summary.server
    starved = 0.0 if server is None else server.wait_s / max(summary.total.elapsed_s, 1e-9)
    shed = summary.total.shed
    was_delayed = summary.failed or summary.latency_us.max >= 1_000_000 * _SYN_RETRY_S
    hidden = (
        " A closed loop sends no requests during a stall, so the percentiles hardly show it; "
        f"with --rate {max(1, summary.pulls_per_s / 2):.0f} they do."
    )
    is_hidden = summary.options.rate is None and summary.total.pulls
    shed_remedy = "Use fewer --clients, or find its limit with --ramp."
    if summary.options.is_ramp:
        shed_remedy = "Use a lower rate."
    return {
        "node_exited": (summary.has_node_exited, "The node's process exited during the test."),
        "node_stalled": (
            summary.stall_s,
            f"The node stalled for {summary.stall_s:.1f} s: it answered no pull and no new connection."
            f"{_DURING_STALL[summary.total.stall_activity]}{hidden if is_hidden else ''}",
        ),
        "node_starved": (
            starved > 0.5,
            f"The node spent {starved:.0%} of the time waiting for a core, so it may be faster than this.",
        ),
        "listen_queue": (
            summary.listen_overflows and was_delayed and not summary.stall_s,
            f"A full listen queue on this host dropped {summary.listen_overflows:,} connection attempts, "
            "which TCP repeats only after a second or more. Raise listener.backlog and net.core.somaxconn, "
            "or use fewer --clients.",
        ),
        "shed": (
            shed,
            f"The node was overloaded, and shed {shed:,} TLS handshakes. {shed_remedy}",
        ),
        "hello_wait": (
            summary.includes_hello_wait,
            'The node answers honest clients only after a delay, as it does with tls.mode = "prefer" for '
            "tls.hello_wait_s. Its members then use TLS, unlike this test: give --secret or --config.",
        ),
        "plaintext": (
            summary.baseline.waits_for_hello and "honest" not in summary.options.mix,
            'This test used plaintext, but the node behaves as with tls.mode = "prefer". Its members then '
            "use TLS, which costs far more. To measure that, give --secret or --config.",
        ),
    }


def _about_results(summary: LoadSummary) -> _Candidates:
    """Return the notes about pulls that the latencies omit, or that had to wait."""
    total = summary.total
    return {
        "clients_busy": (
            summary.ran_out_of_clients,
            f"No client was free when {total.clients_busy:,} pulls were due: "
            f"{_explain_busy_clients(summary)}. Their latency includes the wait for a client.",
        ),
        "missed": (
            total.missed,
            f"{total.missed:,} pulls were due but never started. No latency includes them.",
        ),
        "unfinished": (
            total.unfinished,
            f"{total.unfinished:,} pulls were still in progress at the end. No latency includes them.",
        ),
        "retried": (
            total.retried,
            f"{total.retried:,} pulls were answered only on a retry, after a shed handshake or a reset. "
            "Their latency includes all attempts, and the pauses between them.",
        ),
        "interrupted": (summary.interrupted, "The test was interrupted: these results are partial."),
    }


def _explain_busy_clients(summary: LoadSummary) -> str:
    """Return why pulls had to wait for a client."""
    if summary.stall_s:
        return "all were waiting for the stalled node"
    if summary.has_too_few_clients:
        pull_ms = format_significant(1000 * summary.mean_pull_s)
        return f"a pull takes {pull_ms} ms, so this rate needs more --clients"
    if summary.was_generator_busy:
        return "the load generator was short of CPU time"
    return "the node didn't keep up, or there are too few clients"

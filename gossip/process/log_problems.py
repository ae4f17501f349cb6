"""Detect log destinations that lose events, from the counters of the log's router."""

from __future__ import annotations

import time
from collections.abc import Iterator, Mapping

from gossip.common.config.sinks import is_local_sink
from gossip.server.api import Problem
from gossip.server.log.router import LogRouter
from gossip.server.problems.own_problems import describe_log_loss, describe_unsaved_offset

_LOCAL = "the local log"
_QUIET_S = 60.0  # a loss counts as over after this time without another


class LogLossWatch:
    """Lists a problem for each counter of lost events that has grown recently.

    Create it before shipping starts, because some counters survive a restart. `failing_sinks` is the live
    mapping of `SinkStatus`: a local sink that fails is a problem of its own, which explains its losses.
    """

    def __init__(self, router: LogRouter, failing_sinks: Mapping[str, str]) -> None:
        self._router = router
        self._failing_sinks = failing_sinks
        self._was_failing = False  # a local sink, at the previous call
        self._counts = dict(self._read_counts())
        self._grew_at: dict[Problem, float] = {}

    def list_problems(self) -> Iterator[Problem]:
        """Yield the current problems. Call this regularly, because it samples the counters."""
        now = time.monotonic()
        is_failing = any(map(is_local_sink, self._failing_sinks))
        for problem, count in self._read_counts():
            is_explained = problem.subject == _LOCAL and (is_failing or self._was_failing)
            if count > self._counts[problem] and not is_explained:
                self._grew_at[problem] = now
            self._counts[problem] = count
        self._was_failing = is_failing
        yield from (problem for problem, at in self._grew_at.items() if now - at < _QUIET_S)
        yield from (
            describe_unsaved_offset(each.name) for each in self._router.shipper_views() if each.is_unsaved
        )

    def _read_counts(self) -> Iterator[tuple[Problem, int]]:
        """Yield each way to lose events, and how many were lost that way."""
        remedy = "log to a faster destination, or raise log.level"
        yield describe_log_loss(_LOCAL, "it is too slow", remedy), self._router.dropped
        for sink in self._router.shipper_views():
            remedy = "repair the collector, or raise log.spool_max_bytes"
            yield describe_log_loss(sink.name, "the spool is full", remedy), sink.dropped
            remedy = "look for event_refused or batch_partly_refused in the log, which give the reason"
            yield describe_log_loss(sink.name, "the collector rejects them", remedy), sink.refused

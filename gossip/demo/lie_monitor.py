"""TODO: split from gossip/demo/command.py."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

import gevent

from gossip.agent import process
from gossip.agent.daemon import Daemon
from gossip.core import events as ev
from gossip.core.text import printable
from gossip.core.wire.address import Address
from gossip.core.wire.entry import Entry

# The nodes that believe a lie, and the liars that were caught.


class LieMonitor:
    """Watches all nodes, and counts how many digits that the honest ones believe about each other are true.

    A digit is false if its owner had another one at that time. An outdated digit counts as true.
    """

    def __init__(self, honest: Sequence[Daemon], liars: Sequence[Daemon], *, hearsay: bool) -> None:
        self._hearsay = hearsay
        self._honest = honest
        self._liars = [liar.address for liar in liars]
        self._announced: dict[Address, set[Entry]] = {}
        self._accusers: dict[Address, set[Address]] = {}
        for daemon in honest:
            self._announced[daemon.address] = {daemon.status().own}
            daemon.watch(partial(self._handle_event, daemon))

    def format_summary(self) -> str:
        """Return one line with the true digits, an example of a false one, and the nodes that were caught."""
        believed = [
            (daemon.address, row.entry)
            for daemon in self._honest
            for row in daemon.members()
            if row.entry.address in self._announced and not row.is_own
        ]
        false = [(who, entry) for who, entry in believed if self._is_false(entry)]
        examples = [f" (not: {who} believes {entry.address} --> {entry.state})" for who, entry in false[:1]]
        caught = self._format_accused(self._liars) or "nobody"
        framed = self._format_accused([one.address for one in self._honest])
        true = f"{len(believed) - len(false)} of {len(believed)} digits believed are true{''.join(examples)}"
        accused = f"seen lying: {caught}{framed and f'; accused though honest: {framed}'}"
        return printable(f"the cluster: {true}; {accused}")

    def _is_false(self, entry: Entry) -> bool:
        said = self._announced[entry.address]
        then = max((one.timestamp for one in said if one.timestamp <= entry.timestamp), default=0)
        return entry._replace(timestamp=then) not in said

    def _format_accused(self, some: Sequence[Address]) -> str:
        found = {each: len(self._accusers[each]) for each in some if each in self._accusers}
        return ", ".join(f"{each} by {accusers} of {len(self._honest)}" for each, accusers in found.items())

    def _handle_event(self, daemon: Daemon, event: ev.Event) -> None:
        if isinstance(event, ev.OwnStateSet | ev.ClockJumped | ev.OwnEntryRefuted):
            self._announced[daemon.address].add(daemon.status().own)
        match event:
            case ev.OwnEntryRefuted(accused) if not self._hearsay:  # there the honest pass lies on, too
                self._accusers.setdefault(accused, set()).add(daemon.address)
            case ev.StrikeGiven(accused) | ev.PeerDistrusted(accused):
                self._accusers.setdefault(accused, set()).add(daemon.address)


def report_lies_forever(monitor: LieMonitor, print_line: process.PrintLine, every_s: float) -> None:
    told = ""
    while True:
        gevent.sleep(every_s)
        line = monitor.format_summary()
        if line != told:
            told = line
            print_line(line)

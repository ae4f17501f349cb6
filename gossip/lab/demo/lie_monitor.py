"""Measure the effect of an attack in the demo, which runs every node and therefore knows the ground truth."""

from collections.abc import Sequence
from functools import partial

import gevent

from gossip.core import events as ev
from gossip.core.text import printable
from gossip.core.wire.address import Address
from gossip.core.wire.entry import Entry
from gossip.process.run import PrintLine
from gossip.server.daemon import Daemon


class LieMonitor:
    """Compares the honest nodes' tables with what each honest node really announced, and tracks accusations.

    An entry is false if its owner had another state at its timestamp. An outdated entry counts as true.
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
        """Return one line with the count of true entries, one false example, and the accused."""
        believed = [
            (daemon.address, row.entry)
            for daemon in self._honest
            for row in daemon.members()
            if row.entry.address in self._announced and not row.is_own
        ]
        false = [(who, entry) for who, entry in believed if self._is_false(entry)]
        examples = [f" (false: {who} believes {entry.address} --> {entry.state})" for who, entry in false[:1]]
        caught = self._format_accused(self._liars) or "nobody"
        framed = self._format_accused([one.address for one in self._honest])
        true = f"{len(believed) - len(false)} of {len(believed)} member states are correct{''.join(examples)}"
        accused = f"caught lying: {caught}"
        if framed:
            accused += f"; wrongly accused: {framed}"
        return printable(f"cluster: {true}; {accused}")

    def _is_false(self, entry: Entry) -> bool:
        """Return whether the entry's owner had a different state at the entry's timestamp."""
        announced = self._announced[entry.address]
        then = max((one.timestamp for one in announced if one.timestamp <= entry.timestamp), default=0)
        return entry._replace(timestamp=then) not in announced

    def _format_accused(self, nodes: Sequence[Address]) -> str:
        """List which of these nodes were accused of lying, and by how many honest nodes."""
        found = {each: len(self._accusers[each]) for each in nodes if each in self._accusers}
        return ", ".join(f"{each} by {accusers} of {len(self._honest)}" for each, accusers in found.items())

    def _handle_event(self, daemon: Daemon, event: ev.Event) -> None:
        """Record an honest node's new entry, or its accusation of a peer."""
        if isinstance(event, ev.OwnStateSet | ev.ClockJumped | ev.OwnEntryRefuted):
            self._announced[daemon.address].add(daemon.status().own)
        match event:
            case ev.OwnEntryRefuted(accused) if not self._hearsay:  # honest nodes relay lies in that mode
                self._accusers.setdefault(accused, set()).add(daemon.address)
            case ev.StrikeGiven(accused) | ev.PeerDistrusted(accused):
                self._accusers.setdefault(accused, set()).add(daemon.address)


def report_lies_forever(monitor: LieMonitor, print_line: PrintLine, every_s: float) -> None:
    """Check the monitor's summary every `every_s` seconds, and print it when it has changed."""
    last_line = ""
    while True:
        gevent.sleep(every_s)
        line = monitor.format_summary()
        if line != last_line:
            last_line = line
            print_line(line)

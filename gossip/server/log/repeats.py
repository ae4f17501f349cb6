"""Keep a recurring fault or a hostile member from filling the disk with events.

The fields that an event's class lists in `repeats` are its *subject*, such as the member or the client's IP.
Two limits apply to each subject:

- A *repeat* is identical to the subject's previous event, apart from measured durations. Only the first few
  in a time window are written.
- A token bucket limits all lines. It is large enough for a deploy script that changes a tag a hundred times,
  but refills so slowly that a member which never stops gets about one line per second.

An event that a program may cause for months, such as a command, has a method `routine_key`. While its repeats
go on, they get one line a minute.

Nothing disappears without a count: the latest suppressed event is written with the number that it stands for.
"""

from collections import Counter
from collections.abc import Callable
from math import inf
from typing import Final

import msgspec

from gossip.core.events import Event, get_log_level
from gossip.server.log.catalogue import EventSpec

_CAPACITY_BURSTS: Final = 20
_REFILL_BURSTS: Final = 2  # per window; more than the repeats of a window and their summary need
_ROUTINE_SUMMARY_S: Final = 60.0

type WriteEvent = Callable[[EventSpec, Event, int | None], None]  # the last argument is `repeated`


class _Subject(msgspec.Struct):
    """The state of one subject. It is forgotten at the end of a window that leaves its bucket full."""

    spec: EventSpec
    window_end: float
    tokens: float
    last: Event
    content: object = None  # of `last`
    identical: int = 0  # consecutive events with that content, in this window
    suppressed: int = 0
    summary_due: float = 0.0  # of a routine


class RepeatLimiter:
    """Passes events to `write`, except for repeats beyond `burst` per window, and floods.

    Each class of events has at most `max_keys` subjects, and further subjects count as one. Members are
    exempt, because the member table already limits their number. A `window_s` of 0 suppresses nothing.
    """

    def __init__(self, write: WriteEvent, window_s: float, burst: int, max_keys: int) -> None:
        self._write = write
        self._window_s = window_s
        self._burst = burst
        self._max_keys = max_keys
        self._capacity = _CAPACITY_BURSTS * burst
        self._subjects: dict[tuple[str, str, object], _Subject] = {}  # in the order of `window_end`
        self._subject_counts: Counter[str] = Counter()
        self._next_end = inf

    def offer(self, spec: EventSpec, event: Event, now: float) -> bool:
        """Write an event and return True, or count it for a later summary and return False."""
        if not self._window_s or spec.repeat_key is None:
            self._write(spec, event, None)
            return True
        if now >= self._next_end:
            self.end_windows(now)
        # With the level in the key, a sink cannot miss warnings because of repeats below its own level.
        key = spec.name, get_log_level(event), spec.repeat_key(event)
        subject = self._subjects.get(key) or self._add_subject(key, spec, event, now)
        content = spec.content(event)
        if content != subject.content:
            if subject.tokens >= 1:
                self._summarise(subject)  # now, because the new event is about to replace `last`
            subject.content = content
            subject.identical = 0
        subject.last = event
        subject.identical += 1
        if subject.identical > self._burst or subject.tokens < 1:
            subject.suppressed += 1
            return False
        subject.tokens -= 1
        self._write(spec, event, None)
        return True

    def end_windows(self, now: float) -> None:
        """Summarise and refill each subject whose window has ended. With `inf`, forget all subjects."""
        self._next_end = inf
        while self._subjects:
            key, subject = next(iter(self._subjects.items()))
            if subject.window_end > now:
                self._next_end = subject.window_end
                return
            del self._subjects[key]
            if subject.spec.is_routine and subject.suppressed and subject.tokens >= 1 and now < inf:
                if now >= subject.summary_due:
                    self._write(subject.spec, subject.last, subject.suppressed)
                    subject.suppressed = 0
                    subject.summary_due = now + _ROUTINE_SUMMARY_S
                subject.window_end = now + self._window_s  # with no new burst
                self._subjects[key] = subject
                continue
            self._summarise(subject)
            windows = 1 + (now - subject.window_end) / self._window_s
            subject.tokens += windows * _REFILL_BURSTS * self._burst
            if subject.tokens >= self._capacity:
                self._subject_counts[subject.spec.name] -= 1
            else:
                subject.identical = 0
                subject.window_end = now + self._window_s
                self._subjects[key] = subject

    def next_window_end(self) -> float | None:
        """Return when the oldest window ends, or None if no summary is pending."""
        return self._next_end if any(each.suppressed for each in self._subjects.values()) else None

    def _add_subject(
        self, key: tuple[str, str, object], spec: EventSpec, event: Event, now: float
    ) -> _Subject:
        """Return a new subject, or the shared one if the class has too many."""
        if self._subject_counts[spec.name] >= self._max_keys and "member" not in spec.repeats:
            key = (*key[:2], None)
        if key not in self._subjects:
            self._subjects[key] = _Subject(spec, now + self._window_s, self._capacity, event)
            self._subject_counts[spec.name] += 1
            self._next_end = min(self._next_end, now + self._window_s)
        return self._subjects[key]

    def _summarise(self, subject: _Subject) -> None:
        if subject.suppressed:
            self._write(subject.spec, subject.last, subject.suppressed)
            subject.suppressed = 0
            subject.tokens -= 1

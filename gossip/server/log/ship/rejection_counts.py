"""Read from a 2xx response how many events a collector has stored or discarded. No I/O.

There is no standard, but the names are alike:

    {"ingested": 1, "failed": 2}                     Axiom
    {"status": [{"successful": 1, "failed": 2}]}     OpenObserve
    {"num_ingested_docs": 1, "num_rejected_docs": 2} Quickwit
    {"successful_rows": 1, "quarantined_rows": 2}    Tinybird

Elasticsearch's bulk API, which other collectors imitate, has `"errors": true` and a result for each event.
"""

import json
import re
from collections.abc import Mapping
from typing import Final

from gossip.server.net.outbound.response_body import Body

_UNIT: Final = r"(docs?|events?|items?|lines?|logs?|logrecords?|messages?|records?|rows?)?(count)?"
_DISCARDED: Final = re.compile(rf"(num)?(failed|failures?|rejected|quarantined|invalid){_UNIT}")
_ERRORS: Final = re.compile(r"(num)?errors|errorcount")
_STORED: Final = re.compile(
    rf"(num)?(accepted|indexed|ingested|inserted|ok|stored|succeeded|success|successful|written){_UNIT}"
)
_BUSY_STATUS: Final = re.compile(r"429|5\d\d")
_ENVELOPES: Final = frozenset({"data", "partialsuccess", "result", "status", "summary"})


def count_rejected(body: Body) -> int:
    """Return the number of discarded events in a JSON body, or 0 if it has no such count."""
    answer = _parse_leading_fields(body.line) if body.json is None else body.json
    count = _read_count(answer)
    if count or not isinstance(answer, dict):
        return count
    for name, value in answer.items():
        if _normalise(name) in _ENVELOPES:
            count += sum(map(_read_count, value)) if isinstance(value, list) else _read_count(value)
    return count


def _parse_leading_fields(text: str) -> object:
    """Decode the fields before the first list of a JSON object that was cut off, or return None.

    The client reads only the start of a huge answer, in which a list of failures follows their count.
    """
    fields = text.partition("[")[0].rpartition(",")[0]
    try:
        return json.loads(fields + "}")
    except ValueError, RecursionError:
        return None


def reports_storage(answer: object) -> bool:
    """Return whether a decoded JSON body says that the collector has stored at least some events."""
    if not isinstance(answer, dict):
        return False
    return answer.get("status") in ("ok", "OK", "success") or _find_largest(answer, _STORED) > 0


def is_echo(body: Body) -> bool:
    """Return whether a body begins with an event, as when Node-RED answers with the request's own body.

    Such an answer says nothing about the delivery, although an event may have a field such as `failures`.
    """
    if isinstance(body.json, dict):
        return _is_event(body.json)
    try:  # several lines are no JSON document, so decode only the first value
        first, _ = json.JSONDecoder().raw_decode(body.line.lstrip("[ "))
    except ValueError, RecursionError:
        return False
    return _is_event(first)


def _read_count(fields: object) -> int:
    if not isinstance(fields, dict) or _is_event(fields):
        return 0
    if fields.get("errors") is True and fields.keys() & {"items", "took"}:
        return _count_failed_items(fields.get("items"))
    count = _find_largest(fields, _DISCARDED)
    if not count and reports_storage(fields):  # otherwise errors may be about the request, as for a bad token
        return _find_largest(fields, _ERRORS)
    return count


def _count_failed_items(items: object) -> int:
    """Count the failures, such as `{"index": {"error": …}}`, in a bulk answer that reports some.

    Return 0 if the collector was only too busy for all events, so that they are sent again.
    """
    if not isinstance(items, list):  # it was cut off
        return 1
    values = (value for item in items if isinstance(item, dict) for value in item.values())
    results = [value for value in values if isinstance(value, dict)]
    if results and all(_BUSY_STATUS.fullmatch(str(each.get("status"))) for each in results):
        return 0
    return max(1, sum(bool(each.get("error")) for each in results))


def _find_largest(fields: Mapping[str, object], names: re.Pattern[str]) -> int:
    """Return the largest count among the fields with such a name, or 0. A list counts by its length."""
    counts = [0]
    for name, value in fields.items():
        if not names.fullmatch(_normalise(name)):
            continue
        if isinstance(value, list):
            counts.append(sum(map(bool, value)))
        elif re.fullmatch(r"[0-9]{1,9}", str(value)):
            counts.append(int(str(value)))
    return max(counts)


def _is_event(fields: object) -> bool:
    return isinstance(fields, dict) and "ts" in fields and "event" in fields


def _normalise(name: str) -> str:
    return name.replace("_", "").lower()

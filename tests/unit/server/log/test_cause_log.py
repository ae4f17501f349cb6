"""A lasting failure shows its latest cause, and causes that alternate do not flood the log."""

import errno
import os
from types import SimpleNamespace

from gossip.core import cause_limit
from gossip.process.log_status import SinkStatus
from gossip.server.log.daemon_events import ShippingFailed, ShippingResumed
from gossip.server.log.writer import LogWriter
from tests.support.polling import wait_until

SINK = "http://127.0.0.1:1"


def test_alternating_causes_are_limited_and_the_log_ends_with_the_latest(monkeypatch):
    logged, printed = [], []
    monkeypatch.setattr(cause_limit, "CAUSE_INTERVAL_S", 0.01)
    monkeypatch.setattr("gossip.server.log.cause_log.monotonic", lambda: 0.0)
    status = SinkStatus(SimpleNamespace(emit=logged.append), printed.append)
    for reason in ["HTTP 502", "HTTP 503"] * 50 + ["HTTP 401"]:
        status.emit(ShippingFailed(SINK, reason))
        assert status.failing == {SINK: reason}
    assert len(logged) == len(printed) == 4
    monkeypatch.setattr("gossip.server.log.cause_log.monotonic", lambda: 1.0)
    wait_until(lambda: logged[4:] == [ShippingFailed(SINK, "HTTP 401")])

    new_outage = [ShippingResumed(SINK), ShippingFailed(SINK, "HTTP 401")]
    for event in new_outage:
        status.emit(event)
    assert logged[5:] == new_outage


def test_a_file_reports_each_change_of_its_error(monkeypatch):
    monkeypatch.setattr("gossip.server.log.writer._RETRY_S", 0.01)
    results = [(0, OSError(code, os.strerror(code))) for code in (errno.ENOSPC, errno.ENOSPC, errno.EROFS)]
    results.append((1, None))
    errors = []
    writer = LogWriter(SimpleNamespace(put=lambda *_: results.pop(0), close=lambda: None, written=0), 10)
    writer.watch_failures(lambda error: errors.append(error and error.errno))
    writer.write(b"{}\n")
    wait_until(lambda: None in errors, "the recovery")
    writer.close(30)
    assert errors == [errno.ENOSPC, errno.EROFS, None]

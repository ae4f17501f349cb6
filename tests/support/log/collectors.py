"""Helpers for log shipping tests: a log with sinks, sample events, and a real rsyslogd."""

import json
import re
import shutil
import signal
import subprocess
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import gevent
import pytest
from msgspec.structs import replace

from gossip.core.events import Event, SettingChanged
from gossip.core.settings import LogSettings, Settings
from gossip.server.log.catalogue import CATALOGUE
from gossip.server.log.logger import EventLog
from gossip.server.log.router import LogRouter, open_log_router
from tests.support.polling import wait_until
from tests.support.processes import ROOT, free_ports

RSYSLOGD = shutil.which("rsyslogd") or shutil.which("rsyslogd", path="/usr/sbin:/sbin")
HAS_RELP = any(Path("/usr").glob("lib*/rsyslog/imrelp.so")) or any(
    Path("/usr/lib").glob("*/rsyslog/imrelp.so")
)
SAMPLES = ROOT / "config" / "collectors"
FAST_LOG_SETTINGS = LogSettings(
    batch_wait_s=0.01, retry_base_s=0.01, retry_max_s=0.05, ship_timeout_s=60.0, buffer_max_events=100_000
)
type Numbers = list[int]


def with_sinks(*sinks: str, **log: Any) -> Settings:
    """Return settings with these sinks."""
    return Settings(log=replace(FAST_LOG_SETTINGS, sinks=sinks, **log))


class ShippingLog:
    """A log that emits numbered events to its sinks, and records the shippers' reports."""

    def __init__(self, directory: Path, *sinks: str, **log: Any) -> None:
        settings = with_sinks(*sinks, spool_dir=str(directory), **log)
        router = open_log_router(settings, no_shell=True, at_terminal=False, above_prompt=None)
        assert router is not None
        self.router: LogRouter = router
        self.log = EventLog(router, "debug").bind("n")
        self.reports: list[tuple[str, dict[str, object]]] = []
        self.emitted = 0
        self.router.start_shipping(self._record_report)

    def emit_numbered(self, count: int, text: str = "") -> None:
        """Log `count` events, each with the next number as its value."""
        for _ in range(count):
            self.log.emit(SettingChanged("number", text, self.emitted))
            self.emitted += 1
            if self.emitted % 500 == 0:
                gevent.sleep(0)

    def reports_named(self, name: str) -> list[dict[str, object]]:
        """Return the fields of each recorded report with this event name."""
        return [fields for told, fields in self.reports if told == name]

    def _record_report(self, event: Event) -> None:
        kind = next(kind for kind in CATALOGUE.values() if kind.event is type(event))
        names = zip(event.__struct_encode_fields__, event.__struct_fields__, strict=True)
        self.reports.append((kind.name, {name: getattr(event, attribute) for name, attribute in names}))


type ShippingLogFactory = Callable[..., ShippingLog]


@contextmanager
def shipping_logs() -> Iterator[ShippingLogFactory]:
    """Yield a factory for ShippingLogs; close them at the end, and fail if a shipper crashed."""
    opened: list[ShippingLog] = []

    def start(folder: Path, *sinks: str, **log: Any) -> ShippingLog:
        opened.append(ShippingLog(folder, *sinks, **log))
        return opened[-1]

    yield start
    for one in opened:
        one.router.close(0.2)


def event_numbers(lines: list[bytes]) -> Numbers:
    """Return the numbers of the events among whole lines of JSON, in order; fail for a torn line."""
    events = [json.loads(line) for line in lines]
    return [event["value"] for event in events if event["event"] == "setting_changed"]


class Rsyslogd:
    """A real rsyslogd in the foreground, with the shipped configuration.

    With `tls_modules`, the directories of its modules, the TLS input is on, with its files in `directory`.
    `relp` turns on the RELP input, or with "relp+tls" both of them. `appended` is further configuration.
    """

    def __init__(self, directory: Path, tls_modules: str = "", relp: str = "", appended: str = "") -> None:
        if RSYSLOGD is None:
            pytest.skip("rsyslogd is not installed; on Debian: apt-get install rsyslog")
        if relp and not HAS_RELP:
            pytest.skip("rsyslogd has no RELP module; on Debian: apt-get install rsyslog-relp")
        self.port, self.tls_port, self.relp_port, self.relp_tls_port = free_ports(4)
        self.errors = directory / "rsyslogd.stderr"
        self._options = ["-M", tls_modules] if tls_modules else []
        self.out = directory / "new" / "events.jsonl"  # the sample must create its directory
        self._conf, self._pid_file = directory / "rsyslog.conf", directory / "rsyslogd.pid"
        sample = (SAMPLES / "rsyslog.conf").read_text("utf-8")
        own = {
            "/var/log/gossipd": self.out.parent,
            "/etc/rsyslog.d/tls": directory,
        }
        own |= {'"6514"': f'"{self.port}"', '"6515"': f'"{self.tls_port}"'}
        own |= {'"2514"': f'"{self.relp_port}"', '"2515"': f'"{self.relp_tls_port}"'}
        enabled = {'"6515"': tls_modules, 'load="imrelp"': relp, '"2514"': relp, '"2515"': relp == "relp+tls"}
        for start in filter(enabled.get, enabled):
            sample, count = re.subn(f'({start}.* config.enabled=)"off"', r'\1"on"', sample)
            assert count == 1
        for text, value in own.items():
            assert text in sample
            sample = sample.replace(text, str(value))
        self._conf.write_text(sample + appended, "utf-8")
        self._popen: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        assert RSYSLOGD is not None
        self._pid_file.unlink(missing_ok=True)  # left behind by a killed process
        with self.errors.open("ab") as errors:
            self._popen = subprocess.Popen(
                [RSYSLOGD, "-n", "-f", str(self._conf), "-i", str(self._pid_file), *self._options],
                stderr=errors,
            )

    def send_signal(self, number: signal.Signals) -> None:
        assert self._popen is not None
        self._popen.send_signal(number)

    def stop(self, number: signal.Signals = signal.SIGKILL) -> None:
        if self._popen is not None:
            self._popen.send_signal(number)
            self._popen.wait(60)
            self._popen = None

    def size(self) -> int:
        return self.out.stat().st_size if self.out.exists() else 0

    def wait_for_more(self, more: int) -> None:
        """Wait until it has written so many bytes more."""
        before = self.size()
        wait_until(lambda: self.size() >= before + more, f"{more} bytes more than {before}")

    def lines(self) -> list[bytes]:
        return self.out.read_bytes().splitlines()


# Strings that a collector might misinterpret.
_TEXTS = ("plain", 'Größe 💥 "%s"\r\n\t\\', "2026-12-17", "12.5", "true", "", "x" * 40_000)
_TAGS = ({"app": "web", "größe [m]": "ü"}, {"app.kubernetes.io/name": "web-1"}, {"1": "a b"}, {})


def sample_events() -> list[dict[str, Any]]:
    """Return several of each event in the schema, so that its fields have all kinds of values."""
    schema = json.loads((ROOT / "config" / "events.schema.json").read_text("utf-8"))["$defs"]
    kinds = [shape for shape in schema.values() if "event" in shape.get("properties", {})]
    events = []
    for turn, text in enumerate(_TEXTS):
        for kind in kinds:
            event = {name: _value(schema, shape, turn, text) for name, shape in kind["properties"].items()}
            number = len(events) + 1
            ts = f"2026-12-17T09:{number // 60 % 60:02}:{number % 60:02}.{number:06}Z"
            events.append({**event, "ts": ts, "node": "10.0.0.1:5001", "id": f"10.0.0.1:5001/1a/{number}"})
    return events


def _value(schema: Mapping[str, Any], shape: Mapping[str, Any], turn: int, text: str) -> Any:
    """Return a value that is valid for the schema `shape`, varying with `turn`."""
    if "$ref" in shape:
        name = shape["$ref"].rpartition("/")[2]
        return "[2001:db8::7]:5001" if name == "address" else _value(schema, schema[name], turn, text)
    if "const" in shape:
        return shape["const"]
    if "enum" in shape:
        return shape["enum"][turn % len(shape["enum"])]
    types = [shape["type"]] if isinstance(shape["type"], str) else shape["type"]
    match types[turn % len(types)]:
        case "integer":
            return (1, 1_797_499_428)[turn % 2]
        case "number":
            return (0, 1.5)[turn % 2]
        case "boolean":
            return turn % 2 == 0
        case "array":
            return [text, "b"][: turn % 3]
        case "object" if "enum" in shape["propertyNames"]:
            return {shape["propertyNames"]["enum"][turn]: turn}
        case "object" if shape["additionalProperties"]["type"] == "array":
            return {name: [value][: turn % 3] for name, value in _TAGS[turn % len(_TAGS)].items()}
        case "object":
            return _TAGS[turn % len(_TAGS)]
        case _:
            return text


def as_lines(events: Iterable[Mapping[str, Any]]) -> list[bytes]:
    """Return events as a node writes them."""
    return [json.dumps(event, separators=(",", ":")).encode("ascii") + b"\n" for event in events]


def send_all(one: ShippingLog, events: Collection[Mapping[str, Any]]) -> None:
    """Ship these events as they are, and wait until the collector has them."""
    for line in as_lines(events):
        one.router.write(line)
    wait_until(lambda: one.router.shipper_views()[0].sent == len(events), "all sent")
    assert one.reports_named("event_refused") == []

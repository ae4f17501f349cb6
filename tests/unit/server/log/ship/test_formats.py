"""The formats in which log lines are shipped."""

import gzip
import json

import pytest

from gossip.common.config.sinks import parse_sink
from gossip.server.log.ship.event_header import parse_timestamp_ns
from gossip.server.log.ship.formats import encode_batch

LINE = (
    b'{"ts":"2026-11-23T02:21:59.711244Z","level":"warning","event":"pull_failed","node":"127.0.0.1:6021"}\n'
)
DEBUG = LINE.replace(b"warning", b"debug")


def test_a_syslog_message_carries_time_level_name_and_the_json() -> None:
    (message,) = encode_batch(parse_sink("syslog+udp://h:1?facility=local3&app=g"), "my host", [LINE])
    assert message == b"<156>1 2026-11-23T02:21:59.711244Z myhost g - pull_failed - " + LINE.rstrip()


@pytest.mark.parametrize("url", ["syslog+tls://h:1", "syslog+tcp://h:1?framing=octet-counting"])
def test_syslog_uses_octet_counting_over_tls_or_on_request(url: str) -> None:
    (stream,) = encode_batch(parse_sink(url), "h", [LINE, DEBUG])
    first, rest = stream.split(b" ", 1)
    message = b"<28>1 2026-11-23T02:21:59.711244Z h gossipd - pull_failed - " + LINE.rstrip()
    assert int(first) == len(message) and rest.startswith(message)
    assert rest[int(first) :].startswith(b"%d <31>1 " % (len(message) - 2))


def test_a_line_that_is_not_an_event_is_still_a_message() -> None:
    (message,) = encode_batch(parse_sink("syslog+udp://h:1"), "", [b"nonsense\n"])
    assert message == b"<30>1 - - gossipd - - - nonsense"


def test_loki_gets_nanoseconds_as_text_and_a_stream_for_each_node_and_level() -> None:
    sink = parse_sink("loki+http://h/x?label=job:g&label=env:a=b")
    body = json.loads(gzip.decompress(encode_batch(sink, "h", [LINE, DEBUG, LINE])[0]))
    ns, text = "1795400519711244000", LINE.decode().rstrip()
    labels = {"job": "g", "env": "a=b"}
    labels["node"] = "127.0.0.1:6021"
    assert body["streams"][0] == {"stream": {**labels, "level": "warning"}, "values": [[ns, text]] * 2}
    assert body["streams"][1]["stream"] == {**labels, "level": "debug"}
    default = encode_batch(parse_sink("loki+http://h/x"), "h", [b'{"level":"info"}\n'])[0]
    assert json.loads(gzip.decompress(default))["streams"][0]["stream"] == {"job": "gossipd", "level": "info"}


def test_a_loki_label_keeps_the_default_job() -> None:
    body = encode_batch(parse_sink("loki+http://h/x?label=env:prod"), "h", [b'{"level":"info"}\n'])[0]
    (stream,) = json.loads(gzip.decompress(body))["streams"]
    assert stream["stream"] == {"job": "gossipd", "env": "prod", "level": "info"}


def test_timestamps_are_exact_and_a_missing_one_is_zero() -> None:
    assert parse_timestamp_ns("2021-08-29T23:52:04.000007Z") == 1_630_281_124_000_007_000
    assert (
        parse_timestamp_ns("")
        == parse_timestamp_ns("today")
        == parse_timestamp_ns("2021-08-29T23:52:04")
        == 0
    )


def test_gzip_holds_the_same_lines() -> None:
    assert gzip.decompress(encode_batch(parse_sink("http://h/"), "h", [LINE, DEBUG])[0]) == LINE + DEBUG
    for plain in ("http://h/#gzip=no", "tcp://h:1"):
        assert encode_batch(parse_sink(plain), "h", [LINE, DEBUG]) == [LINE + DEBUG]


def test_a_damaged_line_is_a_message_too() -> None:
    damaged = LINE.replace(b"warning", b"\xffarning")
    (message,) = encode_batch(parse_sink("syslog+udp://h:1"), "h", [damaged])
    assert message == b"<30>1 - h gossipd - - - " + damaged.rstrip()


@pytest.mark.parametrize(
    "url",
    [
        "tcp://h:1",
        "syslog+tcp://h:1",
        "http://h:1/",
        "loki+http://h:1",
        "syslog+unix:///dev/log",
        "otlp+http://h:1",
        "otlp+http://h:1?type=application/x-protobuf",
    ],
)
def test_rubbish_in_a_damaged_spool_is_encoded_as_it_is(url: str) -> None:
    deep = b'{"a":' + b"[" * 100_000 + b"\n"
    for line in (
        b"\0" * 9000 + b"\n",
        deep,
        b"\xff\n",
        b'{"ts":"2026-12-17"}\n',
        b'{"ts":"\xc3\xa4"}\n',
        b"[]\n",
    ):
        assert encode_batch(parse_sink(url), "host", [line])


@pytest.mark.parametrize("url", ["syslog+tcp://h:1", "syslog+tls://h:1?framing=newline"])
def test_syslog_with_newline_framing_has_one_message_per_line(url: str) -> None:
    (stream,) = encode_batch(parse_sink(url), "h", [LINE, DEBUG])
    header = b" 2026-11-23T02:21:59.711244Z h gossipd - pull_failed - "
    assert stream == b"<28>1" + header + LINE + b"<31>1" + header + DEBUG

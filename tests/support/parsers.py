"""Every parser that we wrote for what others send or type, with what must hold for any input.

Besides that, no input may raise anything but the parser's stated error, or take long. `tests/integration/test_parsers.py`
tries a few inputs each time, `make fuzz` searches for new ones.
"""

from __future__ import annotations

import shlex
from collections.abc import Callable
from contextlib import suppress
from functools import cache, partial
from typing import Any, NamedTuple

import dns.message
import msgspec
from nacl.exceptions import CryptoError

from gossip.alerts import claims
from gossip.commands.registry import run
from gossip.config import secret_file
from gossip.config.hooks import read_hook
from gossip.config.loader import ConfigError, checked
from gossip.config.receivers import read_recipient
from gossip.config.setting_types import Number
from gossip.control import protocol
from gossip.core.text import printable
from gossip.core.user_messages import read_message
from gossip.core.wire import messages
from gossip.core.wire.address import Address, parse_cached, tidy, tidy_ip
from gossip.core.wire.entry import Entry
from gossip.core.wire.legacy_table import Decoded, Rules, decode, parse_line
from gossip.core.wire.record import NAME_MAX, TAGS_BYTES, read_tags, read_word, say, tags_problem, tags_text
from gossip.core.wire.reply import End, TableReader
from gossip.deploy.settings_file import with_values
from gossip.discovery.templates import without_own_blocks
from gossip.log.ship.transports import retry_after_s
from gossip.net.signatures import Ed25519
from gossip.net.tls import sealed
from gossip.util.text_file import LINE_MAX, Unreadable, lines
from gossip.util.toml_file import parse_toml
from gossip.web.log_parser import Found, events_in
from tests.support.fake_node import FakeConsole
from tests.unit.discovery.test_dns import zone_of
from tests.unit.monitoring.test_http_pages import PATHS, Site

A, B = Address("10.0.0.1", 5001), Address("2001:db8::7", 65_535)
ED, SECRET = Ed25519(), bytes(32)
RULES = Rules(max_line_bytes=1024, latest=2e9, loopback_ok=True)


class Parser(NamedTuple):
    """`check` reads an input, and raises an AssertionError if the result isn't right."""

    check: Callable[[bytes], object]
    seeds: tuple[bytes, ...]


def _table(data: bytes) -> None:
    """However a table is split into chunks, it is the same; each entry is what its line says."""
    whole, split = (TableReader(5000, 50, b"#end") for _ in range(2))
    end = whole.feed(data)
    for at in range(0, len(data), 7):
        if ended := split.feed(data[at : at + 7]):
            assert ended == end
            break
    assert split.pulled(End.CLOSED) == whole.pulled(End.CLOSED)
    decoded: Decoded = decode(whole.pulled(End.CLOSED), set(), RULES, 50, 20, A)
    assert len(decoded.entries) + sum(decoded.rejected.values()) <= decoded.lines <= 50
    assert all(parse_line(entry.line, RULES) == entry for entry in decoded.entries)


def _word(data: bytes) -> None:
    word = read_word(data)
    if word is None:
        return
    assert word.name.isprintable() and "\n" not in "".join([*word.tags, *word.tags.values()])
    if len(word.name) <= NAME_MAX and not tags_problem(word.tags, word.name):
        again = say(word.address, word.time_ms, word.state, word.name, word.tags, "", SECRET, ED)
        assert read_word(again.line) == again


def _request(data: bytes) -> None:
    held, hello, suspect = messages.read_pull(data), messages.read_hello(data), messages.read_suspect(data)
    if held is not None:
        assert messages.read_pull(messages.pull_line(*held)) == held
    if hello is not None:
        hello.is_signed("", ED)
    if suspect is not None:
        numbers = messages.read_numbers(data)
        line = messages.suspect_line(suspect, numbers)
        assert (messages.read_suspect(line), messages.read_numbers(line)) == (suspect, numbers)
    message = read_message(data)
    assert message is None or message.line == data
    assert messages.cluster_of(data).isprintable()


def _dns(data: bytes) -> None:
    for room in (None, 600):
        answer = _zone().answer(data, room)
        if answer:
            assert answer[:2] == data[:2] and len(answer) <= (room or 65_535)
            dns.message.from_wire(answer)


@cache
def _zone() -> Any:
    return zone_of()


@cache
def _site() -> Site:
    return Site()


def _http(data: bytes) -> None:
    path, _, query = data.decode("latin-1").partition("?")
    page = _site().get(path, query)
    assert page.status[:3] in ("200", "400", "404", "503")
    assert page.body.isascii() or path in PATHS
    assert 0 <= retry_after_s(query, 1.8e9) <= 3600


def _control(data: bytes) -> None:
    for read in (protocol.read_request, partial(msgspec.json.decode, type=protocol.Answer)):
        try:
            message: Any = read(data)
        except (msgspec.MsgspecError, ValueError, RecursionError):
            continue
        assert read(protocol.encode(message)) == message


def _command(data: bytes) -> None:
    """What is typed has an answer, and none can control the terminal."""
    result = run(FakeConsole(), data.decode("utf-8", "replace"))
    assert all("\x1b" not in line and "\n" not in line for line in result.lines)


def _log(data: bytes) -> None:
    """Lines are the same however they come, and an event that was found is found again as it is."""
    try:
        whole = list(lines([data], LINE_MAX))
    except Unreadable:
        return
    assert list(lines([data[at : at + 7] for at in range(0, len(data), 7)], LINE_MAX)) == whole
    for found in events_in(whole):
        if isinstance(found, Found):
            assert list(events_in([found.line])) == [found]


def _tags(data: bytes) -> None:
    tags = read_tags(data.decode("ascii", "ignore"))
    if len(tags_text(tags)) <= TAGS_BYTES:
        assert read_tags(tags_text(tags)) == {printable(name): printable(text) for name, text in tags.items()}


def _address(data: bytes) -> None:
    """What is meant is meant again, and what is an address is written as one."""
    text = data.decode("utf-8", "replace")
    for mend in (tidy, tidy_ip):
        assert mend(mend(text)) == mend(text)
    address = parse_cached(text)
    if address is not None:
        assert str(address) == text or ":" in address.host
        assert parse_cached(str(address)) == address


def _settings(data: bytes) -> None:
    """A value that was read is read again as the same."""
    try:
        tables = parse_toml(data.decode("utf-8", "replace"), Number)
    except Unreadable:
        return
    for section, table in tables.items():
        for name, value in table.items() if isinstance(table, dict) else ():
            key = f"{section}.{name}"
            try:
                read = checked(key, value)
            except ConfigError as error:
                assert str(error).isprintable()
                continue
            assert checked(key, read) == read


def _edited(data: bytes) -> None:
    """A program changes what it was asked to, or nothing."""
    text = data.decode("utf-8", "replace")
    try:
        changed = with_values(text, {"log.sinks": ["stderr"]})
    except Unreadable:
        return
    assert parse_toml(changed)["log"]["sinks"] == ["stderr"]
    assert with_values(changed, {"log.sinks": ["stderr"]}) == changed


def _hook(data: bytes) -> None:
    text = data.decode("utf-8", "replace")
    try:
        hook = read_hook(text)
    except ValueError:
        return
    assert read_hook(f"{','.join(hook.events) or '*'}={shlex.join(hook.program)}").program == hook.program


def _recipient(data: bytes) -> None:
    text = data.decode("utf-8", "replace")
    try:
        recipient = read_recipient(text)
    except ValueError:
        return
    assert recipient.url.isascii() and recipient.url.isprintable()


def _claim(data: bytes) -> None:
    found = claims.read("lost", data.decode("utf-8", "replace"))
    if found is not None:
        (text,) = claims.written(*found)
        assert claims.read("lost", text) == found


def _secret(data: bytes) -> None:
    try:
        secrets = secret_file.read_secrets(data.decode("utf-8", "replace"))
    except ValueError:
        return
    assert secret_file.read_secrets(secret_file.written(secrets)) == secrets


def _hosts(data: bytes) -> None:
    text = data.decode("utf-8", "surrogateescape")
    rest = without_own_blocks(text)
    assert len(rest) <= len(text) and without_own_blocks(rest) == rest


_CALLS = sealed.key_of(SECRET)
_SEALED = sealed.seal(_CALLS, b"#ask 17")


def _sealed(data: bytes) -> None:
    """Only what the secret has encrypted is a request, and only that one's answer can be read."""
    requests: list[bytes] = []
    answer = sealed.answer_to(_CALLS, data, lambda request: requests.append(request) or b"yes")
    assert bool(answer) == bool(requests) and (not requests or _SEALED.text in data)
    with suppress(CryptoError):
        _SEALED.read(data)
        raise AssertionError("somebody else answered")


_EVENT = b'{"ts":"2026-12-18T16:51:31.978302Z","event":"member_added","node":"10.0.0.1:1","member":"[::1]:2",'
_EVENT += b'"state":7,"timestamp":1797612691,"source":"first-hand"}'
PARSERS = {
    "table": Parser(
        _table,
        (
            b"10.0.0.1:5001,1795400821,7\n[::1]:5,1,0\r\n#cluster x\n10.0.0.1:5001,01,9\n\nx",
            Entry(B, 1_795_400_821, 3).line + b"\n#end 1\nx",
        ),
    ),
    "word": Parser(
        _word,
        (
            say(A, 1_795_400_821_123, 8, "web-1", {"role": "db", "ä": "="}, "", SECRET, ED, since=1).line,
            say(B, 1, 0, "東京" * 20, {}, "", SECRET, ED, is_leaving=True).line,
        ),
    ),
    "request": Parser(
        _request,
        (
            messages.pull_line(range(64), range(64)),
            messages.hello(A, B, 1_795_400_821_123, "", SECRET, ED),
            messages.suspect_line(B),
            messages.cluster_line("prod"),
            b"#event 10.0.0.1:5001 1795400821123 deploy role=db Y8O2 " + b"A" * 43 + b" " + b"A" * 86,
        ),
    ),
    "sealed": Parser(
        _sealed,
        (
            _SEALED.line,
            b"\0\0\x50" + (_SEALED.name or b"") + b"\0",
            sealed.answer_to(_CALLS, sealed.seal(_CALLS, b"#ask").line, lambda _: b"yes"),
        ),
    ),
    "dns": Parser(
        _dns,
        tuple(
            dns.message.make_query(name, kind, use_edns=edns).to_wire()
            for name, kind, edns in (
                ("web.role.gossip.", "A", 0),
                ("_http._tcp.web-02.node.gossip.", "SRV", -1),
                ("gossip.", "ANY", 0),
            )
        ),
    ),
    "http": Parser(_http, (b"/members?state=7", b"/sd?port_tag=http&role=web&x=%C3%A4", b"/metrics?1")),
    "control": Parser(
        _control,
        (
            protocol.encode(protocol.Run(1, ("members", "--json"), live=True)),
            protocol.encode(protocol.Outcome(1, True, ("a", "ä"), kinds={1: "x"})),
            protocol.encode(protocol.Happened(msgspec.Raw(b'{"event":"x"}'), lost=2)),
        ),
    ),
    "command": Parser(
        _command,
        (
            b"members --tag role=db --sort age --json",
            b"set gossip.interval_s 3s",
            b'event deploy "a b" --tag x=y',
            b"explain 10.0.0.2",
            b"tags a=b c=",
            b"+[::1]:5001",
        ),
    ),
    "log": Parser(
        _log,
        (
            _EVENT + b"\n" + b"Dec 18 host gossipd[1]: " + _EVENT + b'\r\n{"a":{"b":' + _EVENT + b"}}\n",
            b"\xef\xbb\xbf{\n" + _EVENT[1:-1].replace(b",", b",\n") + b"\n}\n",
            b"\xff\xfe" + _EVENT.decode().encode("utf-16-le"),
        ),
    ),
    "tags": Parser(_tags, (b"role=db&zone=%C3%A4&%2D=", b"-")),
    "address": Parser(
        _address,
        (b"10.0.0.1:5001", b"[::ffff:10.0.0.1]:1", b"http://Host.example:5001/", b"localhost", b"*:1"),
    ),
    "settings": Parser(
        _settings,
        (
            b'[node]\nlisten="localhost:1"\njoin="a:1, b"\nname=7\n[log]\nlevels="own=INFO"\nsinks=["-"]',
            b'[gossip]\ninterval_s="1m 3s"\nallow="10.0.0.0/8,::1"\n[pull]\nmax_bytes="9 KiB"\n[tags]\na=1.0',
            b'[log]\nfile="off"\nsinks=["http://a:1/x?y=1#format=json","file:~/x"]\n[control]\nsocket=false',
            b'[hooks]\nrun=["user:deploy=/x \'a b\'"]\n[http]\nlisten="5101"\n[dns]\ndomain=".a.b."',
        ),
    ),
    "edited": Parser(
        _edited,
        (
            b'[log]\nlevel = "info" # one of four\nsinks = [ # all\n  "stdout",\n]\n[tags]\na = 1\n',
            b'# sinks = [\n[http]\n[log] # for people\n# sinks = ["file:~/x"]  # or another\n\n[node]\n',
            b'log.level=\'x\'\n[ log ]\n\'sinks\' = """\na"""\n',
        ),
    ),
    "hook": Parser(_hook, (b"member-failed,user:x=/opt/notify --to=me 'a b'", b'sh -c "df -h | tail"')),
    "recipient": Parser(
        _recipient, (b"https://me:pw@hooks.example.org/services/T0?a=b", b"exec:/bin/sms 'a b'")
    ),
    "claim": Parser(_claim, (b"1f2e3d 1795400821123 sure 0a1b2c 3d4e5f",)),
    "secret": Parser(_secret, (secret_file.written([secret_file.new_secret()]).encode(),)),
    "hosts": Parser(_hosts, (b"127.0.0.1 x\n# gossipd: begin\n10.0.0.1 y\n# gossipd: end\nz\n",)),
}
# What `make fuzz` once found.
FOUND = (
    ("log", b"abcdef\n\0x"),
    ("log", b'{"ts":"2026-12-18","event":"dns_opened","node":"10.0.0.1:1","listen":"a:1","x":"\xff"}'),
    ("address", b"[::ffff:10.0.0.1])1"),
)

"""Every parser that we wrote for network or user input, with the properties that hold for any input.

In addition, no input may raise anything but the parser's documented error, or take long.
`tests/integration/test_parsers.py` tries a fixed set of inputs, and `make fuzz` searches for new ones.
"""

import json
import shlex
from collections.abc import Callable
from contextlib import suppress
from functools import cache, partial
from typing import Any, NamedTuple

import dns.message
import msgspec

from gossip.common.config import secret_file
from gossip.common.config.hooks import parse_hook
from gossip.common.config.loader import ConfigError, validate_setting
from gossip.common.config.receivers import parse_receiver
from gossip.common.config.setting_types import VerbatimFloat
from gossip.common.util.text_file import UnreadableError
from gossip.common.util.text_lines import LINE_MAX, split_chunks
from gossip.common.util.toml_file import parse_toml
from gossip.core.text import printable
from gossip.core.user_messages import parse_user_message
from gossip.core.wire import messages
from gossip.core.wire.address import Address, normalize_host_port, normalize_ip_port, try_parse_address
from gossip.core.wire.binding import parse_binding
from gossip.core.wire.entry import Entry
from gossip.core.wire.legacy_table import DecodedReply, EntryRules, decode_reply, parse_entry
from gossip.core.wire.read_answer import encode_read_answer, parse_read_answer
from gossip.core.wire.record import (
    MAX_NAME_CHARS,
    MAX_TAGS_BYTES,
    check_tags_size,
    encode_tags,
    parse_record,
    parse_tags,
    sign_record,
)
from gossip.core.wire.reply import ReplyEnd, ReplyReader
from gossip.core.wire.signing import sign_line
from gossip.features.alerts import claims
from gossip.features.consul import api as consul_api
from gossip.lab.replay.log_parser import LogEvent, parse_log_events
from gossip.ops.deploy.settings_file import set_toml_values
from gossip.ops.follow.templates import strip_managed_blocks
from gossip.server.commands.registry import run_command
from gossip.server.control import protocol
from gossip.server.log.ship.answer_judge import retry_after_s
from gossip.server.net.outbound.http_messages import Response
from gossip.server.net.signatures import Ed25519
from gossip.server.net.tls.errors import parse_refusal
from tests.support.fake_node import FakeNodeApi
from tests.unit.features.http.test_pages import PATHS, Site
from tests.unit.features.test_dns import zone_of

A, B = Address("10.0.0.1", 5001), Address("2001:db8::7", 65_535)
ED, SECRET = Ed25519(), bytes(32)
RULES = EntryRules(max_line_bytes=1024, max_timestamp=2e9, loopback_ok=True)


class Parser(NamedTuple):
    """`check` reads an input, and raises an AssertionError if the result isn't right."""

    check: Callable[[bytes], object]
    seeds: tuple[bytes, ...]


def _table(data: bytes) -> None:
    """However a table is split into chunks, it is the same; each entry is what its line says."""
    whole, split = (ReplyReader(5000, 50, b"#end") for _ in range(2))
    end = whole.feed(data)
    for at in range(0, len(data), 7):
        if ended := split.feed(data[at : at + 7]):
            assert ended == end
            break
    assert split.to_reply(ReplyEnd.CLOSED) == whole.to_reply(ReplyEnd.CLOSED)
    decoded: DecodedReply = decode_reply(whole.to_reply(ReplyEnd.CLOSED), set(), RULES, 50, 20, A)
    assert len(decoded.entries) + sum(decoded.rejected.values()) <= decoded.lines <= 50
    assert all(parse_entry(entry.line, RULES) == entry for entry in decoded.entries)


def _word(data: bytes) -> None:
    word = parse_record(data)
    if word is None:
        return
    assert word.name.isprintable() and "\n" not in "".join([*word.tags, *word.tags.values()])
    if len(word.name) <= MAX_NAME_CHARS and not check_tags_size(word.tags, word.name):
        again = sign_record(
            word.address, word.incarnation_ms, word.state, word.name, word.tags, "", SECRET, ED
        )
        assert parse_record(again.line) == again


def _request(data: bytes) -> None:
    held, hello, suspect = messages.parse_pull(data), messages.parse_hello(data), messages.parse_suspect(data)
    if held is not None:
        assert messages.parse_pull(messages.encode_pull(*held)) == held
    if hello is not None:
        hello.verify("", ED)
    if suspect is not None:
        numbers = messages.parse_nonces(data)
        line = messages.encode_suspect(suspect, numbers)
        assert (messages.parse_suspect(line), messages.parse_nonces(line)) == (suspect, numbers)
    if (accused := messages.parse_audit(data)) is not None:
        assert messages.parse_audit(messages.encode_audit(accused)) == accused
    message = parse_user_message(data)
    assert message is None or message.line == data
    assert messages.parse_cluster_name(data).isprintable()


def _refutation(data: bytes) -> None:
    """A reading has one spelling, and an uptime is found only in the last line."""
    refutation = messages.parse_refutation(data)
    if refutation is not None:
        assert refutation.line == data
        assert data.split(b" ")[2:4] == [b"%d" % number for number in refutation.uptime]
    if stage := messages.parse_sync_stage(data):
        assert data.startswith(b"#uptime ") and data.split(b" ")[3] == stage.value
    uptime = messages.find_uptime(data)
    if uptime is not None:
        assert data.split(b"\n")[-2].split(b" ")[:3] == messages.encode_uptime(uptime).split(b" ")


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
    assert 0 <= retry_after_s(Response(429, "", {"Retry-After": query}, data), 1.8e9) <= 3600


def _control(data: bytes) -> None:
    for read in (protocol.parse_request, partial(msgspec.json.decode, type=protocol.ServerMessage)):
        try:
            message: Any = read(data)
        except msgspec.MsgspecError, ValueError, RecursionError:
            continue
        assert read(protocol.encode_message(message)) == message


def _command(data: bytes) -> None:
    """What is typed has an answer, and none can control the terminal."""
    result = run_command(FakeNodeApi(), data.decode("utf-8", "replace"))
    assert all("\x1b" not in line and "\n" not in line for line in result.lines)


def _split_lines(chunks: list[bytes]) -> list[bytes | None]:
    return [line for lines, _ in split_chunks(chunks, LINE_MAX) for line in lines]


def _log(data: bytes) -> None:
    """Lines are the same however they come, and an event that was found is found again as it is."""
    try:
        whole = _split_lines([data])
    except UnreadableError:
        return
    assert _split_lines([data[at : at + 7] for at in range(0, len(data), 7)]) == whole
    for found in parse_log_events(whole):
        if isinstance(found, LogEvent):
            assert list(parse_log_events([found.line])) == [found]


def _tags(data: bytes) -> None:
    tags = parse_tags(data.decode("ascii", "ignore"))
    if len(encode_tags(tags)) <= MAX_TAGS_BYTES:
        assert parse_tags(encode_tags(tags)) == {
            printable(name): printable(text) for name, text in tags.items()
        }


def _binding(data: bytes) -> None:
    """A node that follows a binding is permitted by it, as its peers read it."""
    messages.parse_binding_report(data)
    try:
        binding = parse_binding(data.decode("ascii", "ignore").split())
    except ValueError:
        return
    assert parse_binding(binding.uris) == binding
    assert binding.permits(binding.name, parse_tags(encode_tags(binding.apply({"ROLE": "db"}))))


def _address(data: bytes) -> None:
    """What is meant is meant again, and what is an address is written as one."""
    text = data.decode("utf-8", "replace")
    for mend in (normalize_host_port, normalize_ip_port):
        assert mend(mend(text)) == mend(text)
    address = try_parse_address(text)
    if address is not None:
        assert str(address) == text or ":" in address.host
        assert try_parse_address(str(address)) == address


def _settings(data: bytes) -> None:
    """A value that was read is read again as the same."""
    try:
        tables = parse_toml(data.decode("utf-8", "replace"), VerbatimFloat)
    except UnreadableError:
        return
    for section, table in tables.items():
        for name, value in table.items() if isinstance(table, dict) else ():
            key = f"{section}.{name}"
            try:
                read = validate_setting(key, value)
            except ConfigError as error:
                assert str(error).isprintable()
                continue
            assert validate_setting(key, read) == read


def _edited(data: bytes) -> None:
    """A program changes what it was asked to, or nothing."""
    text = data.decode("utf-8", "replace")
    try:
        changed = set_toml_values(text, {"log.sinks": ["stderr"]})
    except UnreadableError:
        return
    assert parse_toml(changed)["log"]["sinks"] == ["stderr"]
    assert set_toml_values(changed, {"log.sinks": ["stderr"]}) == changed


def _hook(data: bytes) -> None:
    text = data.decode("utf-8", "replace")
    try:
        hook = parse_hook(text)
    except ValueError:
        return
    assert parse_hook(f"{','.join(hook.events) or '*'}={shlex.join(hook.program)}").program == hook.program


def _recipient(data: bytes) -> None:
    text = data.decode("utf-8", "replace")
    try:
        recipient = parse_receiver(text)
    except ValueError:
        return
    assert recipient.url.isascii() and recipient.url.isprintable()


def _claim(data: bytes) -> None:
    found = claims.parse_claim("lost", data.decode("utf-8", "replace"))
    if found is not None:
        (text,) = claims.encode_claim(*found)
        assert claims.parse_claim("lost", text) == found


def _secret(data: bytes) -> None:
    try:
        secrets = secret_file.parse_secrets(data.decode("utf-8", "replace"))
    except ValueError:
        return
    assert secret_file.parse_secrets(secret_file.format_secrets(secrets)) == secrets


def _hosts(data: bytes) -> None:
    text = data.decode("utf-8", "surrogateescape")
    rest = strip_managed_blocks(text)
    assert len(rest) <= len(text) and strip_managed_blocks(rest) == rest


_EVENT = b'{"ts":"2026-12-18T16:51:31.978302Z","event":"member_added","node":"10.0.0.1:1","member":"[::1]:2",'
_EVENT += b'"state":7,"timestamp":1797612691,"source":"first-hand"}'


def _consul_query(data: bytes) -> None:
    """The parameters of a catalog request are refused in one line, or give a wait within Consul's limit."""
    try:
        parameters = consul_api._parse_parameters(
            {"QUERY_STRING": data.decode("latin-1")}, ["tag", "passing"], "dc1"
        )
        consul_api._parse_question("health/service/NAME", "shop", parameters)
        assert consul_api._parse_index(parameters.get("index", [""])[0]) >= 0
        assert 0 < consul_api._parse_wait_s(parameters.get("wait", [""])[0]) <= 600
    except ValueError as error:
        assert type(error) is ValueError and str(error).isprintable()


def _tls_refusal(data: bytes) -> None:
    refusal = parse_refusal(data)
    assert refusal is None or (data.startswith(b"#tls ") and refusal.detail.isprintable())


def _read_answer(data: bytes) -> None:
    """Whatever a member answers, its text is printable, and its JSON is one valid line."""
    answer = parse_read_answer(data.decode("utf-8", "replace"))
    if answer is not None:
        raw = str(answer.json, "ascii")
        assert "".join(
            [*(line for line, _ in answer.lines), raw, answer.warning, answer.problem]
        ).isprintable()
        with suppress(RecursionError):
            json.loads(raw or "null", parse_int=str, parse_constant=lambda name: 1 / 0)


PARSERS = {
    "read_answer": Parser(
        _read_answer,
        (
            encode_read_answer(lines=[("ready  yes", ""), ("\x1b[2J\u202e", "bad")], warning="a\nb"),
            encode_read_answer(json={"name": "db\n1", "problems": [1.5, None, True]}, problem="no"),
        ),
    ),
    "refusal": Parser(
        _tls_refusal, (b"#tls required\n", b"#tls not from ::1\n", b"#tls refused tls_revoked")
    ),
    "consul": Parser(_consul_query, (b"index=17&wait=1m30.5s&stale=&passing=1&tag=a%3Db&dc=dc1&filter=",)),
    "binding": Parser(
        _binding,
        (
            b"gossipd://name/web%207 gossipd://tag/role=w%C3%A4b gossipd://tag/pool= spiffe://a/b",
            messages.encode_binding_report(B, b"0123456789abcdef"),
        ),
    ),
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
            sign_record(
                A, 1_795_400_821_123, 8, "web-1", {"role": "db", "ä": "="}, "", SECRET, ED, started_at=1
            ).line,
            sign_record(B, 1, 0, "東京" * 20, {}, "", SECRET, ED, is_leaving=True).line,
        ),
    ),
    "request": Parser(
        _request,
        (
            messages.encode_pull(range(64), range(64)),
            messages.encode_hello(A, B, 1_795_400_821_123, "", SECRET, ED),
            messages.encode_suspect(B),
            messages.encode_relayed_probe(A, [b"17"]),
            messages.encode_cluster_header("prod"),
            b"#event 10.0.0.1:5001 1795400821123 deploy role=db Y8O2 " + b"A" * 43 + b" " + b"A" * 86,
        ),
    ),
    "refutation": Parser(
        _refutation,
        (
            sign_line(
                messages.encode_refutation(B, messages.Uptime(1_795_400_821_123, 0), ED.public_key(SECRET)),
                "",
                SECRET,
                ED,
            ),
            b"#same\n#uptime 1795400821123 86400250 more\n",
            b"#uptime 1795400821123 250 probing",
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
            protocol.encode_message(protocol.RunRequest(1, ("members", "--json"), live=True)),
            protocol.encode_message(protocol.ResultMessage(1, True, ("a", "ä"), kinds={1: "x"})),
            protocol.encode_message(protocol.EventMessage(msgspec.Raw(b'{"event":"x"}'), lost=2)),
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
    "secret": Parser(_secret, (secret_file.format_secrets([secret_file.generate_secret()]).encode(),)),
    "hosts": Parser(_hosts, (b"127.0.0.1 x\n# gossipd: begin\n10.0.0.1 y\n# gossipd: end\nz\n",)),
}
# What `make fuzz` once found.
FOUND = (
    ("log", b"abcdef\n\0x"),
    ("log", b"\xef\xbb\xbf\0\0\0\0x"),
    ("log", b"\xef\xbb\xbf\xef\xbb\xbf{}"),
    ("log", b'{"ts":"2026-12-18","event":"dns_opened","node":"10.0.0.1:1","listen":"a:1","x":"\xff"}'),
    ("address", b"[::ffff:10.0.0.1])1"),
)

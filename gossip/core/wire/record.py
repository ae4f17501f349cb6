"""A node's word: one signed line with everything that the node says about itself.

    #word 10.0.0.7:5001 1795400821123 8 here web-1 role=db&zone=eu KEY SIGNATURE

The signature covers the cluster's name and every byte before it, so relays can change nothing. Later versions
may put more fields before KEY: this one skips them, and passes the line on whole.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Mapping
from functools import lru_cache
from hashlib import blake2b
from itertools import chain
from typing import Final, NamedTuple
from urllib.parse import quote, unquote

from gossip.core.redaction import redact_to_hosts
from gossip.core.text import normalize_text, printable
from gossip.core.wire import health_tags as ills
from gossip.core.wire.address import Address, try_parse_address
from gossip.core.wire.entry import Entry
from gossip.core.wire.health_tags import HealthFailure
from gossip.core.wire.signing import (
    KEY_PATTERN,
    SIGNATURE_PATTERN,
    SignatureScheme,
    decode_base64,
    encode_base64,
    sign_line,
    verify_line,
)

RECORD_PREFIX = b"#word "
MAX_RECORD_BYTES = 1024
MAX_TAGS_BYTES = 512
MAX_NAME_CHARS = 64  # characters
_NAME_BYTES = 64  # in its field; a tag has the rest
_TEXT = rb"[\x21-\x7e]"
EXTRA_FIELDS_PATTERN = rb"(?: " + _TEXT + rb"+)*"  # fields of later versions
_LINE = re.compile(
    rb"#word (" + _TEXT + rb"{3,47}) ([1-9][0-9]{0,14}) ([0-9]) (here|leaving) (" + _TEXT + rb"{1,64}) "
    rb"("
    + _TEXT
    + rb"{1,512})"
    + EXTRA_FIELDS_PATTERN
    + rb" ("
    + KEY_PATTERN
    + rb") ("
    + SIGNATURE_PATTERN
    + rb")"
)
_EMPTY_FIELD = "-"
_STARTED_TAG = "gossipd.since"  # the tag that says when the process started, in Unix seconds
RECEIVERS_TAG: Final = "gossipd.notify"  # the tag with the marks of the recipients of its messages
FINGERPRINT_SEPARATOR: Final = ","
_FINGERPRINT_BYTES = 3
_TRANSPORTS_TAG: Final = (
    "gossipd.calls"  # the tag with the kinds of calls that a node takes beside the usual ones
)
_TRANSPORTS_VALUE = re.compile(rb"[ &]gossipd\.calls=([^ &]*)")
_SEALED: Final = "sealed"  # see gossip/net/tls/sealed.py
_NAME_OVERFLOW_TAG = (
    "gossipd.name"  # the tag with the rest of a long name, in base64: three bytes take four, not nine
)
_BASE64 = re.compile(r"(?:[\w-]{4})*(?:[\w-]{2,3})?", re.ASCII)
_SECONDS = re.compile(r"[0-9]{1,12}", re.ASCII)
# What a name or a tag may show as it is; everything else is percent-encoded.
_UNQUOTED_CHARACTERS = "!$'()*+,/:;<>?@[]^`{|}~"


class Record(NamedTuple):
    """What a node says about itself."""

    address: Address
    incarnation_ms: int  # since 1970, by the node's own clock
    state: int
    is_leaving: bool
    name: str
    tags: Mapping[str, str]
    key: bytes
    line: bytes  # signed and without its newline, as it is passed on
    started_at: int | None = None  # when the node's process started, in Unix seconds, if it says so
    health_failure: HealthFailure | None = None  # None while all is well
    receivers: str = ""  # where it can send messages to people
    # Snapshots have these fields, and released versions take one with more for damaged.

    @property
    def accepts_sealed(self) -> bool:
        """Whether it can be called without a handshake, with the cluster's secret."""
        calls = _TRANSPORTS_VALUE.search(self.line)
        return calls is not None and _SEALED in unquote(calls[1].decode("ascii")).split(",")

    def supersedes(self, other: Record) -> bool:
        """Tell whether this word replaces another of the same key: the newer does, then the greater line."""
        return (self.incarnation_ms, self.line) > (other.incarnation_ms, other.line)

    @property
    def entry(self) -> Entry:
        """The word as the classic table shows it: whole seconds, and nothing but the state."""
        return Entry(self.address, self.incarnation_ms // 1000, self.state)

    def verify(self, cluster: str, signatures: SignatureScheme) -> bool:
        return verify_line(self.line, self.key, cluster, signatures)


def sign_record(
    address: Address,
    incarnation_ms: int,
    state: int,
    name: str,
    tags: Mapping[str, str],
    cluster: str,
    secret: bytes,
    signatures: SignatureScheme,
    *,
    is_leaving: bool = False,
    started_at: int | None = None,
    health_failure: HealthFailure | None = None,
    receivers: str = "",
    accepts_sealed: bool = False,
) -> Record:
    """Make and sign a node's word.

    If the tags take up all room, it leaves out why the machine is `ill`, then `notifies`, `takes_sealed` and
    `since`, and at last that it is ill.
    """
    key = signatures.public_key(secret)
    begin, rest = _split_name(name)
    said_tags = {**tags, _NAME_OVERFLOW_TAG: rest} if rest else tags
    own = {
        _STARTED_TAG: str(started_at or ""),
        _TRANSPORTS_TAG: _SEALED * accepts_sealed,
        RECEIVERS_TAG: receivers,
    }
    least = {} if health_failure is None else ills.minimal_health_tags(health_failure)
    for tag, value in {**least, **own}.items():
        if value and not check_tags_size({**said_tags, tag: value}):
            said_tags = {**said_tags, tag: value}
    if health_failure is not None:
        told = ills.encode_health_tags(
            health_failure, lambda more: not check_tags_size({**said_tags, **more})
        )
        said_tags, health_failure = {**said_tags, **told}, ills.parse_health_tags(told)
    here, quoted = "leaving" if is_leaving else "here", _quote_text(begin) or _EMPTY_FIELD
    said = f"{address} {incarnation_ms} {state} {here} {quoted} {encode_tags(said_tags)} {encode_base64(key)}"
    line = sign_line(RECORD_PREFIX + said.encode("ascii"), cluster, secret, signatures)
    started_at = started_at if _STARTED_TAG in said_tags else None
    return Record(
        address,
        incarnation_ms,
        state,
        is_leaving,
        name,
        dict(tags),
        key,
        line,
        started_at,
        health_failure,
        receivers,
    )


def parse_record(line: bytes) -> Record | None:
    """Read a line as a word, or return None; whether its signature fits is `is_signed`'s to tell."""
    return _parse_record_cached(line) if len(line) <= MAX_RECORD_BYTES else None


@lru_cache(maxsize=1024)  # a record arrives from several peers; `read_word` limits the size of the keys
def _parse_record_cached(line: bytes) -> Record | None:
    fields = _LINE.fullmatch(line)
    if fields is None:
        return None
    address = try_parse_address(fields[1].decode("ascii"))
    if address is None:
        return None
    tags = parse_tags(fields[6].decode("ascii"))
    since = int(tags.pop(_STARTED_TAG)) if _SECONDS.fullmatch(tags.get(_STARTED_TAG, "")) else None
    name = fields[5].decode("ascii")
    name = (
        ""
        if name == _EMPTY_FIELD
        else unquote(name) + _decode_name_overflow(tags.pop(_NAME_OVERFLOW_TAG, ""))
    )
    tags.pop(_TRANSPORTS_TAG, None)
    return Record(
        address,
        int(fields[2]),
        int(fields[3]),
        fields[4] == b"leaving",
        printable(normalize_text(name), MAX_NAME_CHARS),
        tags,
        decode_base64(fields[7]),
        line,
        since,
        ills.parse_health_tags(
            {name: tags.pop(name) for name in (ills.UNHEALTHY_TAG, ills.FAILING_TAG) if name in tags}
        ),
        tags.pop(RECEIVERS_TAG, ""),
    )


def _split_name(name: str) -> tuple[str, str]:
    """Return how much of a name its field can hold, and the rest as its tag has it."""
    size = 0
    for at, character in enumerate(name):
        size += len(_quote_text(character))
        if size > _NAME_BYTES:
            return name[:at], encode_base64(name[at:].encode("utf-8", "replace"))
    return name, ""


def _decode_name_overflow(text: str) -> str:
    return decode_base64(text.encode("ascii")).decode("utf-8", "replace") if _BASE64.fullmatch(text) else ""


def encode_tags(tags: Mapping[str, str]) -> str:
    """Write tags as a word has them: `role=db&zone=eu`, in the order of their names."""
    return "&".join(f"{_quote_text(name)}={_quote_text(tags[name])}" for name in sorted(tags)) or _EMPTY_FIELD


def merge_tags(tags: Mapping[str, str], changes: Mapping[str, str]) -> dict[str, str]:
    return {name: value for name, value in {**tags, **changes}.items() if value}


def matches_tags(tags: Mapping[str, str], wanted: Mapping[str, str]) -> bool:
    """Tell whether these are tags of somebody who is wanted. An empty value is for those without the tag."""
    return all(tags.get(normalize_text(name), "") == normalize_text(value) for name, value in wanted.items())


def check_tags_size(tags: Mapping[str, str], name: str = "") -> str | None:
    """Return why no word can carry these tags, and the rest of a long name, or None."""
    rest = _split_name(name)[1]
    text = encode_tags({**tags, _NAME_OVERFLOW_TAG: rest} if rest else tags)
    if len(text) <= MAX_TAGS_BYTES:
        return None
    hints = [f"the name takes {len(rest) + len(_NAME_OVERFLOW_TAG) + 2} of them"] if rest else []
    if not "".join(chain(tags, tags.values())).isascii():
        hints.append("a letter outside ASCII takes 6 or more")
    return "; ".join([f"expected at most {MAX_TAGS_BYTES} bytes for all tags, not {len(text)}", *hints])


def parse_tags(text: str) -> dict[str, str]:
    if text == _EMPTY_FIELD:
        return {}
    pairs = (pair.partition("=") for pair in text.split("&"))
    return {_unquote_text(name): _unquote_text(value) for name, _, value in pairs}


def _unquote_text(text: str) -> str:
    """Decode a percent-encoded text into the form that is compared, and escape control characters."""
    return printable(normalize_text(unquote(text)))


def _quote_text(text: str) -> str:
    """Percent-encode a text, and a lone `-` too, as that stands for nothing."""
    return "%2D" if text == _EMPTY_FIELD else quote(text, safe=_UNQUOTED_CHARACTERS, errors="replace")


@lru_cache(maxsize=8)
def fingerprint_receivers(urls: tuple[str, ...]) -> str:
    """Return a mark for each URL in `notify.urls`, with commas between: nodes compare them.

    It stands for its host or program, and its number among those with the same. So nobody can guess a key.
    """
    seen = Counter[str]()
    marks = []
    for url in urls:
        who = url.split()[0] if url.startswith("exec:") and url.split() else redact_to_hosts(url)
        seen[who] += 1
        marks.append(
            blake2b(
                f"{who} {seen[who]}".encode("utf-8", "replace"), digest_size=_FINGERPRINT_BYTES
            ).hexdigest()
        )
    return FINGERPRINT_SEPARATOR.join(marks)

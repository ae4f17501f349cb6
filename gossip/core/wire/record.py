"""The record: one signed line in which a node describes itself.

    #word 10.0.0.7:5001 1795400821123 8 here web-1 role=db&zone=eu KEY SIGNATURE

The fields are the address, incarnation, state, `here` or `leaving`, name and tags. The incarnation is the
node's clock in milliseconds, and orders the records of one key as SWIM's incarnation number does.

The node of a program that uses the library adds the field `program` before KEY.
Later versions may add fields there too. This version skips them and forwards the line unchanged.
gossipd's own metadata travels in tags that begin with `gossipd.`.
"""

import re
from collections import Counter
from collections.abc import Mapping, Sequence
from functools import lru_cache
from hashlib import pbkdf2_hmac
from itertools import chain
from typing import Final, NamedTuple
from urllib.parse import quote, unquote

from gossip.core.text import normalize_text, printable
from gossip.core.wire.address import Address, try_parse_address
from gossip.core.wire.destination import find_destination
from gossip.core.wire.entry import Entry
from gossip.core.wire.health_tags import (
    FAILING_TAG,
    FINAL_LEAVE,
    UNHEALTHY_TAG,
    FailingCheck,
    HealthFailure,
    build_health_failure,
    encode_health_tags,
    minimal_health_tags,
    parse_health_tags,
)
from gossip.core.wire.problem_names import PROBLEM_PREFIX
from gossip.core.wire.problem_rows import add_problem_rows, has_room_for_problem, parse_problem_rows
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
_HEALTH_FIELD_BYTES = 200  # what the other fields leave of `MAX_RECORD_BYTES`
_NAME_BYTES = 64  # in the name field; the remainder overflows into a tag
EXTRA_FIELDS_PATTERN = rb"(?: [!-~]+)*"  # fields that later versions add
_LINE = re.compile(
    rb"#word ([!-~]{3,47}) ([1-9][0-9]{0,14}) ([0-9]) (here|leaving) ([!-~]{1,64}) ([!-~]{1,512})"
    rb"(?: (gossipd\.(?:failing|ill)=[!-~]*))?"
    rb"%s (%s) (%s)" % (EXTRA_FIELDS_PATTERN, KEY_PATTERN, SIGNATURE_PATTERN)
)
_EMPTY_FIELD = "-"
_PROGRAM_FIELD = "program"
_PROBLEM_MARK = PROBLEM_PREFIX.encode("ascii")
_STARTED_TAG = "gossipd.since"  # when the process started, in Unix seconds
RECEIVERS_TAG: Final = "gossipd.notify"  # fingerprints of the node's alert receivers
FINGERPRINT_SEPARATOR: Final = ","
_FINGERPRINT_BYTES = 3
_FINGERPRINT_ITERATIONS = 20_000  # about 10 ms
_NAME_OVERFLOW_TAG = "gossipd.name"  # the remainder of a long name, in base64 to save space
_BASE64 = re.compile(r"(?:[\w-]{4})*(?:[\w-]{2,3})?", re.ASCII)
_SECONDS = re.compile(r"[0-9]{1,12}", re.ASCII)
# Punctuation that names and tags may contain without percent-encoding.
_UNQUOTED_CHARACTERS = "!$'()*+,/:;<>?@[]^`{|}~"


class Record(NamedTuple):
    """A node's signed description of itself. Holding a Record does not imply a valid signature."""

    address: Address
    incarnation_ms: int  # Unix milliseconds, by the node's own clock
    state: int
    is_leaving: bool
    name: str
    tags: Mapping[str, str]
    key: bytes
    line: bytes  # the signed line without its newline, exactly as it is forwarded
    started_at: int | None = None  # when the node's process started, in Unix seconds, if advertised
    health_failure: HealthFailure | None = None  # None while the host is healthy
    receivers: str = ""  # fingerprints of its alert receivers; see `fingerprint_receivers`
    # Snapshots store these fields by position, and a node rejects a snapshot whose records have more.

    def supersedes(self, other: Record) -> bool:
        """Return whether this record replaces `other`: the higher incarnation wins, then the greater line.

        Keys are not compared. The order is meaningful only for records of the same key.
        """
        return (self.incarnation_ms, self.line) > (other.incarnation_ms, other.line)

    @property
    def entry(self) -> Entry:
        """The record as a legacy entry: address, whole seconds and state."""
        return Entry(self.address, self.incarnation_ms // 1000, self.state)

    @property
    def is_final_leave(self) -> bool:
        """Whether the node has left, and is not expected back."""
        health = self.health_failure
        return self.is_leaving and health is not None and health.drained == FINAL_LEAVE

    @property
    def is_program(self) -> bool:
        """Whether the node belongs to a program that uses the library, and so ends with that program."""
        return _PROGRAM_FIELD.encode("ascii") in self.line.split(b" ")[7:-2]  # between TAGS and KEY

    @property
    def actual_health(self) -> HealthFailure | None:
        """`health_failure` without the drain that only marks a final leave."""
        health = self.health_failure
        if health is None or not self.is_final_leave:
            return health
        return build_health_failure(health.failing, None, health.starting, is_restart=health.is_restart)

    @property
    def problems(self) -> tuple[FailingCheck, ...]:
        """The problems that the node announces. They come from the line, as no field may be added."""
        return _parse_problems(self.line) if _PROBLEM_MARK in self.line else ()

    def has_room_for(self, problem: FailingCheck) -> bool:
        """Return whether the node could have announced one more problem in this record."""
        return has_room_for_problem(_read_wire_tags(self.line), problem, _fits_record)

    def verify(self, cluster: str, signatures: SignatureScheme) -> bool:
        """Return whether the signature is valid for the key that the record itself names.

        This does not prove that the key belongs to the address. Only a first-hand reply proves that.
        """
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
    is_program: bool = False,
    started_at: int | None = None,
    health_failure: HealthFailure | None = None,
    receivers: str = "",
    problems: Sequence[FailingCheck] = (),
) -> Record:
    """Build and sign a record. The caller must have checked `tags` with `check_tags_size`.

    Metadata that does not fit beside `tags` is omitted, as `add_metadata` describes. `problems` come last.
    """
    key = signatures.public_key(secret)
    short_name, _ = _split_name(name)
    wire_tags = add_metadata(
        tags, name, started_at=started_at, health_failure=health_failure, receivers=receivers
    )
    health_field = {}
    if health_failure is not None:
        if FAILING_TAG not in wire_tags:
            # With 490 bytes of tags, not even the mark of an unhealthy host fits, and it would keep its
            # traffic. So health has a field of its own where the tags leave no room for its rows.
            health_field = encode_health_tags(
                health_failure, lambda extra: len(encode_tags(extra)) <= _HEALTH_FIELD_BYTES
            )
        health_failure = parse_health_tags(health_field or wire_tags)  # as peers will see it
    wire_tags = add_problem_rows(wire_tags, problems, _fits_record)
    presence = "leaving" if is_leaving else "here"
    name_field = _quote_text(short_name) or _EMPTY_FIELD
    fields = f"{address} {incarnation_ms} {state} {presence} {name_field} {encode_tags(wire_tags)}"
    if health_field:
        fields += f" {encode_tags(health_field)}"
    if is_program:
        fields += f" {_PROGRAM_FIELD}"
    unsigned = RECORD_PREFIX + f"{fields} {encode_base64(key)}".encode("ascii")
    return Record(
        address=address,
        incarnation_ms=incarnation_ms,
        state=state,
        is_leaving=is_leaving,
        name=name,
        tags=dict(tags),
        key=key,
        line=sign_line(unsigned, cluster, secret, signatures),
        started_at=started_at if _STARTED_TAG in wire_tags else None,
        health_failure=health_failure,
        receivers=receivers,
    )


def add_metadata(
    tags: Mapping[str, str],
    name: str,
    *,
    started_at: int | None,
    health_failure: HealthFailure | None,
    receivers: str,
) -> Mapping[str, str]:
    """Return the user's tags together with the reserved tags that fit in a record.

    The details of `health_failure` are omitted first, then `receivers` and `started_at`, and last the fact
    that the host is unhealthy.
    """
    _, overflow = _split_name(name)
    wire_tags = {**tags, _NAME_OVERFLOW_TAG: overflow} if overflow else tags
    metadata = {} if health_failure is None else minimal_health_tags(health_failure)
    metadata[_STARTED_TAG] = str(started_at or "")
    metadata[RECEIVERS_TAG] = receivers
    for tag, value in metadata.items():
        if value and _fits_record({**wire_tags, tag: value}):
            wire_tags = {**wire_tags, tag: value}
    if health_failure is not None:
        health_tags = encode_health_tags(health_failure, lambda extra: _fits_record({**wire_tags, **extra}))
        wire_tags = {**wire_tags, **health_tags}
    return wire_tags


def _fits_record(wire_tags: Mapping[str, str]) -> bool:
    return not check_tags_size(wire_tags)


def _read_wire_tags(line: bytes) -> dict[str, str]:
    """Return all tags in a record's line, including the reserved ones."""
    fields = _LINE.fullmatch(line)
    return {} if fields is None else parse_tags(fields[6].decode("ascii"))


@lru_cache(maxsize=1024)
def _parse_problems(line: bytes) -> tuple[FailingCheck, ...]:
    return parse_problem_rows(_read_wire_tags(line))


def parse_record(line: bytes) -> Record | None:
    """Parse a record, or return None. The signature is not verified here; see `Record.verify`."""
    return _parse_record_cached(line) if len(line) <= MAX_RECORD_BYTES else None


@lru_cache(maxsize=1024)  # a record arrives from several peers; `parse_record` limits the size of the keys
def _parse_record_cached(line: bytes) -> Record | None:
    """Parse a record of bounded length, moving gossipd's metadata from the tags into fields."""
    fields = _LINE.fullmatch(line)
    if fields is None:
        return None
    address = try_parse_address(fields[1].decode("ascii"))
    if address is None:
        return None
    tags = parse_tags(fields[6].decode("ascii"))
    started_at = int(tags.pop(_STARTED_TAG)) if _SECONDS.fullmatch(tags.get(_STARTED_TAG, "")) else None
    name = ""
    if (name_field := fields[5].decode("ascii")) != _EMPTY_FIELD:
        name = unquote(name_field) + _decode_name_overflow(tags.pop(_NAME_OVERFLOW_TAG, ""))
    health_tags: dict[str, str] = {tag: tags.pop(tag) for tag in (UNHEALTHY_TAG, FAILING_TAG) if tag in tags}
    receivers = tags.pop(RECEIVERS_TAG, "")
    if fields[7]:
        health_tags = parse_tags(fields[7].decode("ascii"))
    return Record(
        address=address,
        incarnation_ms=int(fields[2]),
        state=int(fields[3]),
        is_leaving=fields[4] == b"leaving",
        name=printable(normalize_text(name), MAX_NAME_CHARS),
        tags=tags,
        key=decode_base64(fields[8]),
        line=line,
        started_at=started_at,
        health_failure=parse_health_tags(health_tags),
        receivers=receivers,
    )


def find_first_record(data: bytes) -> bytes | None:
    """Return the first complete line of a reply that begins like a record. It describes the sender."""
    start = 0 if data.startswith(RECORD_PREFIX) else data.find(b"\n" + RECORD_PREFIX) + 1
    if not data.startswith(RECORD_PREFIX, start):
        return None
    end = data.find(b"\n", start)
    return data[start:end].removesuffix(b"\r") if end >= 0 else None


def describe_malformed_record(line: bytes) -> str:
    """Return why `parse_record` rejects a line that begins like a record, for the operator."""
    name, tags = [*line.split(b" ", 7), *[b""] * 6][5:7]
    for what, field, max_bytes in (("name", name, _NAME_BYTES), ("tags", tags, MAX_TAGS_BYTES)):
        if len(field) > max_bytes:
            return f"the {what} field has {len(field)} bytes after percent-encoding; the limit is {max_bytes}"
    if len(line) > MAX_RECORD_BYTES:
        return f"the record has {len(line)} bytes; the limit is {MAX_RECORD_BYTES}"
    if not line.isascii():
        return "the record is not ASCII; names and tags must be percent-encoded"
    return "the record is malformed; `pull --raw` shows it"


def _split_name(name: str) -> tuple[str, str]:
    """Split a name into the part that fits the name field, and the remainder in base64."""
    size = 0
    for at, character in enumerate(name):
        size += len(_quote_text(character))
        if size > _NAME_BYTES:
            return name[:at], encode_base64(name[at:].encode("utf-8", "replace"))
    return name, ""


def _decode_name_overflow(text: str) -> str:
    """Decode the remainder of a long name. Return "" if the untrusted text is not base64."""
    return decode_base64(text.encode("ascii")).decode("utf-8", "replace") if _BASE64.fullmatch(text) else ""


def encode_tags(tags: Mapping[str, str]) -> str:
    """Encode tags for a record, sorted by name: `role=db&zone=eu`, or `-` for none."""
    return "&".join(f"{_quote_text(name)}={_quote_text(tags[name])}" for name in sorted(tags)) or _EMPTY_FIELD


def merge_tags(tags: Mapping[str, str], changes: Mapping[str, str]) -> dict[str, str]:
    """Return `tags` with `changes` applied. An empty value removes a tag."""
    return {name: value for name, value in {**tags, **changes}.items() if value}


def matches_tags(tags: Mapping[str, str], wanted: Mapping[str, str]) -> bool:
    """Return whether `tags` has every value in `wanted`. An empty value matches a missing tag."""
    return all(tags.get(normalize_text(name), "") == normalize_text(value) for name, value in wanted.items())


def check_tags_size(tags: Mapping[str, str], name: str = "") -> str | None:
    """Return an error message if the tags and the overflow of `name` do not fit a record, else None."""
    rest = _split_name(name)[1]
    text = encode_tags({**tags, _NAME_OVERFLOW_TAG: rest} if rest else tags)
    if len(text) <= MAX_TAGS_BYTES:
        return None
    hints = [f"the name takes {len(rest) + len(_NAME_OVERFLOW_TAG) + 2} of them"] if rest else []
    if not "".join(chain(tags, tags.values())).isascii():
        hints.append("a letter outside ASCII takes 6 or more")
    return "; ".join([f"expected at most {MAX_TAGS_BYTES} bytes for all tags, not {len(text)}", *hints])


def parse_tags(text: str) -> dict[str, str]:
    """Parse a record's tags field. Names and values are normalised and safe to print."""
    if text == _EMPTY_FIELD:
        return {}
    pairs = (pair.partition("=") for pair in text.split("&"))
    return {_unquote_text(name): _unquote_text(value) for name, _, value in pairs}


def _unquote_text(text: str) -> str:
    """Percent-decode and normalise a text, and escape control characters."""
    return printable(normalize_text(unquote(text)))


def _quote_text(text: str) -> str:
    """Percent-encode a text. A lone `-` is encoded too, because it denotes an empty field."""
    return "%2D" if text == _EMPTY_FIELD else quote(text, safe=_UNQUOTED_CHARACTERS, errors="replace")


@lru_cache(maxsize=8)
def fingerprint_receivers(urls: tuple[str, ...]) -> str:
    """Return comma-separated fingerprints of `notify.urls`, by which nodes find shared receivers.

    A fingerprint hashes the receiver's destination, and its position among those with the same destination.
    Every member sees it, and a destination may be a secret, such as a webhook's path. So the hash is far too
    short to single out a token, and slow, as for a password.
    """
    seen = Counter[str]()
    fingerprints = []
    for destination in map(find_destination, urls):
        seen[destination] += 1
        text = f"{destination} {seen[destination]}".encode("utf-8", "replace")
        salt = RECEIVERS_TAG.encode()
        fingerprints.append(pbkdf2_hmac("sha256", text, salt, _FINGERPRINT_ITERATIONS, _FINGERPRINT_BYTES))
    return FINGERPRINT_SEPARATOR.join(each.hex() for each in fingerprints)

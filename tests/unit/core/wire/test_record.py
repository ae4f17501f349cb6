"""Records: signed lines that cannot be altered, forged or replayed in another cluster."""

from hypothesis import example, given
from hypothesis import strategies as st

from gossip.core.text import normalize_text
from gossip.core.wire.address import Address
from gossip.core.wire.entry import Entry
from gossip.core.wire.record import (
    MAX_RECORD_BYTES,
    MAX_TAGS_BYTES,
    Record,
    check_tags_size,
    encode_tags,
    matches_tags,
    parse_record,
    sign_record,
)
from gossip.core.wire.signing import encode_base64, sign_line
from gossip.server.net.signatures import Ed25519

ED = Ed25519()
SECRET = bytes(range(32))
A = Address("10.0.0.7", 5001)
TEXTS = st.text(max_size=12).filter(str.isprintable).map(normalize_text)


def make_record(
    name: str = "web-1", cluster: str = "prod", time_ms: int = 1_795_400_821_123, **tags: str
) -> Record:
    return sign_record(A, time_ms, 8, name, tags, cluster, SECRET, ED)


def test_a_record_is_human_readable() -> None:
    record = make_record(role="db", zone="eu")
    assert record.line.startswith(b"#word 10.0.0.7:5001 1795400821123 8 here web-1 role=db&zone=eu ")
    assert len(make_record("n" * 64, x="y" * 500).line) <= MAX_RECORD_BYTES
    assert record.entry == Entry(A, 1_795_400_821, 8)


@given(name=TEXTS, tags=st.dictionaries(TEXTS, TEXTS, max_size=4), leaving=st.booleans())
@example(name="-", tags={"": "-", "a=b&c": "%2D #"}, leaving=True)
def test_a_signed_record_parses_back(name: str, tags: dict[str, str], leaving: bool) -> None:
    record = sign_record(A, 1, 0, name, tags, "", SECRET, ED, is_leaving=leaving)
    read = parse_record(record.line)
    if len(encode_tags(tags)) <= MAX_TAGS_BYTES and len(record.line.split(b" ")[5]) <= 64:
        assert read is not None
        assert read == record
        assert read.verify("", ED)


def test_texts_are_read_in_the_form_in_which_they_are_compared() -> None:
    """Older releases send them without normalisation."""
    read = parse_record(make_record(" web-1", ort="Ko\u0308ln ").line)
    assert read is not None
    assert (read.name, read.tags) == ("web-1", {"ort": "Köln"})
    assert matches_tags(read.tags, {"ort ": "Ko\u0308ln"})


def test_extra_fields_of_later_versions_are_skipped() -> None:
    before, key, _ = make_record(role="db").line.rsplit(b" ", 2)
    line = sign_line(before + b" load=3 more " + key, "prod", SECRET, ED)
    read = parse_record(line)
    assert read is not None
    assert (read.tags, read.line) == ({"role": "db"}, line)
    assert read.verify("prod", ED)


def test_the_start_time_is_a_tag_if_there_is_room() -> None:
    record = sign_record(A, 1, 0, "", {"role": "db"}, "", SECRET, ED, started_at=1_795_400_000)
    assert b" gossipd.since=1795400000&role=db " in record.line
    assert parse_record(record.line) == record
    assert (record.started_at, record.tags) == (1_795_400_000, {"role": "db"})
    full = {"x": "y" * (MAX_TAGS_BYTES - 2)}
    crowded = sign_record(A, 1, 0, "", full, "", SECRET, ED, started_at=1_795_400_000)
    assert parse_record(crowded.line) == crowded
    assert (crowded.started_at, crowded.tags) == (None, full)


@given(name=st.text(st.sampled_from("aж東🦊 %-"), min_size=8, max_size=64).map(normalize_text))
@example(name="🦊" * 64)
def test_a_name_may_have_64_characters_in_any_script(name: str) -> None:
    """The released version finds the rest of it in a tag."""
    record = make_record(name, role="db")
    assert parse_record(record.line) == record and len(record.line) <= MAX_RECORD_BYTES
    assert check_tags_size({"role": "db"}, name) is None


def test_an_untrusted_name_cannot_break_a_line() -> None:
    record = make_record("web", **{"gossipd.name": encode_base64("\n\x1b[2J\u202e".encode() + b"\xff")})
    read = parse_record(record.line)
    assert read is not None and read.name == r"web\n\x1b[2J\u202e" + "\ufffd"


@given(at=st.integers(0, 400), byte=st.integers(0x21, 0x7E))
def test_nothing_in_a_record_can_be_changed(at: int, byte: int) -> None:
    line = make_record(role="db").line
    at %= len(line)
    changed = line[:at] + bytes([byte]) + line[at + 1 :]
    read = parse_record(changed)
    assert changed == line or read is None or not read.verify("prod", ED)


def test_a_signature_has_one_spelling_so_no_relay_can_make_a_greater_line() -> None:
    """The last character of 64 bytes in base64 has four bits to spare, that of 32 bytes two."""
    line = make_record().line
    key_end = line.rindex(b" ")
    for at in (len(line), key_end):
        for byte in range(0x21, 0x7F):
            changed = line[: at - 1] + bytes([byte]) + line[at:]
            read = parse_record(changed)
            assert changed == line or read is None or not read.verify("prod", ED)


def test_a_name_or_tag_cannot_control_a_terminal_or_break_a_line() -> None:
    record = make_record("a\n\tb", **{"role": "\x1b[2J", "\u202e": "x"})
    read = parse_record(record.line)
    assert read is not None
    assert read.verify("prod", ED)
    assert (read.name, read.tags) == ("a\\n\\tb", {"role": "\\x1b[2J", "\\u202e": "x"})


def test_a_record_is_invalid_in_another_cluster() -> None:
    record = make_record()
    assert record.verify("prod", ED)
    assert not record.verify("test", ED)
    assert not record.verify("", ED)


def test_the_higher_incarnation_wins_then_the_greater_line() -> None:
    older, newer, other = make_record(time_ms=1), make_record(time_ms=2), make_record("web-2", time_ms=2)
    assert newer.supersedes(older)
    assert not older.supersedes(newer)
    assert newer.supersedes(other) != other.supersedes(newer)


@given(st.binary(max_size=1100))
def test_garbage_is_not_a_record(data: bytes) -> None:
    assert parse_record(data) is None
    assert parse_record(b"#word " + data) is None

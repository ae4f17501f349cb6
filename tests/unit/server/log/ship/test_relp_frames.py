"""The parser of RELP's frames."""

from itertools import pairwise

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossip.server.log.ship.relp_frames import DATA_BYTES_MAX, Frame, FrameError, FrameParser, encode_frame

FRAMES = st.builds(
    Frame,
    st.integers(0, 999_999_999),
    st.sampled_from([b"rsp", b"serverclose", b"x" * 32]),
    st.sampled_from([b"", b"200 OK", b"\n", b"1 rsp 0\n"]) | st.binary(max_size=300),
)
PIECES = st.sampled_from(
    [b"1", b"0", b"6", b"999999999", b" ", b"\n", b"rsp", b"200 OK", b"1 rsp 0\n", b"\xff"]
)
CUTS = st.lists(st.integers(0, 400), max_size=20)


def parse(stream, cuts=()):
    """Return the frames of a stream that arrives in parts, or None if the parser refuses it."""
    parser = FrameParser()
    try:
        parts = pairwise([0, *sorted(cuts), None])
        return [frame for start, end in parts for frame in parser.feed(stream[start:end])]
    except FrameError:
        return None


@given(st.lists(FRAMES, max_size=5), CUTS)
def test_frames_survive_any_split(frames, cuts):
    assert parse(b"".join(encode_frame(*frame) for frame in frames), cuts) == frames


@given(FRAMES)
def test_an_incomplete_frame_is_neither_a_frame_nor_an_error(frame):
    encoded = encode_frame(*frame)
    assert all(parse(encoded[:length]) == [] for length in range(len(encoded)))


@given(st.lists(PIECES, max_size=30).map(b"".join) | st.binary(), CUTS)
def test_the_verdict_on_any_bytes_does_not_depend_on_their_split(stream, cuts):
    assert parse(stream, cuts) == parse(stream) == parse(stream, range(len(stream)))


def test_the_answers_of_librelp():
    stream = b"2 rsp 6 200 OK\n3 rsp 0\n4 rsp 0 \n0 serverclose 0\n"
    expected = [Frame(2, b"rsp", b"200 OK"), Frame(3, b"rsp"), Frame(4, b"rsp"), Frame(0, b"serverclose")]
    assert parse(stream) == expected


@pytest.mark.parametrize(
    "start",
    [
        b"H",
        b"\x15\x03\x03",
        b"220 mail.example.org",
        b"1" * 10,
        b"1 " + b"x" * 33,
        b"1 rsp " + b"0" * 10,
        b"1 rsp %d " % (DATA_BYTES_MAX + 1),
        b"1 rsp 6\n",
        b"1 rsp 3 200 ",
    ],
)
def test_a_stream_is_refused_without_waiting_for_more(start):
    assert parse(start) is None

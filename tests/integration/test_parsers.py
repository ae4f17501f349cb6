"""No input breaks a parser: each gets a few hundred mutated inputs, the same on every run."""

from random import Random

import pytest

from tests.support.parsers import FOUND, PARSERS

TRIES = 300


def damaged(seeds: tuple[bytes, ...], rng: Random) -> bytes:
    """Return a seed with some bytes changed, taken out, doubled, or replaced by a part of another seed."""
    data = rng.choice(seeds)
    for _ in range(rng.randint(1, 4)):
        at, to = sorted(rng.choices(range(len(data) + 1), k=2))
        other = rng.choice(seeds)
        begin = rng.randrange(len(other) + 1)
        part = rng.choice(
            (
                b"",
                rng.randbytes(1),
                data[at:to] * 2,
                other[begin : begin + 9],
                rng.choice((b"\n", b" ", b'"', b"%")),
            )
        )
        data = data[:at] + part + data[rng.choice((at, min(at + 1, to), to)) :]
    return data


@pytest.mark.parametrize("name", PARSERS)
def test_damaged_input_breaks_no_parser(name: str) -> None:
    parser, rng = PARSERS[name], Random(0)
    for data in (*parser.seeds, b"", *(damaged(parser.seeds, rng) for _ in range(TRIES))):
        parser.check(data)


@pytest.mark.parametrize(("name", "data"), FOUND)
def test_inputs_that_the_fuzzer_found(name: str, data: bytes) -> None:
    PARSERS[name].check(data)

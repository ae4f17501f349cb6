"""How the tests of the manual compare a command's output with what a page shows."""

import pytest

from tests.support.doc_sessions import is_as_shown


@pytest.mark.parametrize(
    ("printed", "shown", "is_so"),
    [
        ([], [], True),
        (["unexpected"], [], False),
        ([], ["missing"], False),
        (["b", "a"], ["a", "b"], True),
        (["a", "a"], ["a", "b"], False),
        (["a", "b"], ["a"], False),
        (["a", "b", "c"], ["...", "b"], True),
        (["a", "c"], ["...", "b"], False),
        (["web-02:  9:05:00 up 3 days"], ["web-02:  11:33:03 up ..."], True),
        (["web-03:  9:05:00 up 3 days"], ["web-02:  11:33:03 up ..."], False),
        (["web-03  dead for 12s  x"], ["web-03  dead for 9s   x"], True),
        (["127.0.0.1:5001 --> 1"], ["127.0.0.1:5001 --> 2"], False),
    ],
)
def test_what_counts_as_shown(printed: list[str], shown: list[str], is_so: bool) -> None:
    assert is_as_shown(printed, shown) is is_so

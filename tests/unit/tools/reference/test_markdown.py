"""The conversion of plain text to Markdown."""

import pytest

from tools.reference.markdown import abridge, escape, render_text


@pytest.mark.parametrize(
    ("text", "markdown"),
    [
        ("*.toml, <NAME>, ~/a and $B", r"\*.toml, \<NAME>, \~/a and \$B"),
        ("_s and SERF_, but max_bytes", r"\_s and SERF\_, but max_bytes"),
        ("# a comment, [a](b), &lt;", r"\# a comment, [a\](b), \&lt;"),
        ("`*.toml` and `--a`", "`*.toml` and `--a`"),
        ('"${A}", b"a", f("*") and --dry-run.', '`"${A}"`, `b"a"`, `f("*")` and `--dry-run`.'),
        ("at http://HOST/PATH.", "at `http://HOST/PATH`."),
        ("see docs/internals/A-B.md.", "see [A-B.md](internals/A-B.md)."),
    ],
)
def test_text_is_shown_as_it_was_written(text: str, markdown: str) -> None:
    assert escape(text) == markdown


@pytest.mark.parametrize(
    ("text", "markdown"),
    [
        ("One\nsentence.\n\nAnother.", "One sentence.\n\nAnother.\n"),
        ("A list:\n- one\n  more\n- two\nThe end.", "A list:\n\n- one more\n- two\n\nThe end.\n"),
        (
            "A table:\n  a|b   one\n        more\n  c     two",
            "A table:\n\n- `a|b`: one more\n- `c`: two\n",
        ),
        ("a, b: one\n    more\nc: two", "- `a`, `b`: one more\n- `c`: two\n"),
        ("A sentence with a\ncolon: inside.", "A sentence with a colon: inside.\n"),
        (">>> 2 * 3\n6", "```pycon\n>>> 2 * 3\n6\n```\n"),
    ],
)
def test_blocks_keep_their_structure(text: str, markdown: str) -> None:
    assert "\n".join(render_text(text)) == markdown


@pytest.mark.parametrize(
    ("text", "abridged"),
    [
        ("A queue. It is fair. Use it.", "A queue."),
        ("A queue. It has a limit. That is 8 MiB. Use it.", "A queue. It has a limit. That is 8 MiB."),
        ("A delay. At most retry_max_s. It is random.", "A delay. At most retry_max_s."),
        ("A list. [] =\nany. Use it.", "A list. [] =\nany."),
    ],
)
def test_abridging_drops_only_what_follows_the_last_fact(text: str, abridged: str) -> None:
    assert abridge(text) == abridged

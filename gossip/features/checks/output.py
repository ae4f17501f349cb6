"""Find the reason for a failure or warning in the output of an `exec:` check. The output decides nothing."""

import re
from collections.abc import Sequence

from gossip.common.util.password_redaction import redact_passwords
from gossip.core.performance_data import DATA_WITH_THRESHOLDS, DATA_WITHOUT_THRESHOLDS
from gossip.core.text import MAX_CAUSE_CHARS, printable, shorten_middle
from gossip.core.wire.health_tags import MAX_REASON_CHARS

OUTPUT_BYTES = 8192
_LAST_WORD = re.compile(r"\S{1,200}+\Z")
_COLOUR = re.compile(r"\x1b(?:\[[0-?]*[ -/]*[@-~]|[()]\w)")
# Output that does not explain a failure: warnings (but "WARNING" is the verdict of many check plugins), lines
# that Python, curl and `sh -x` indent or mark, and wget's progress.
_NOISE = re.compile(
    r"\b[Ww]arning(:|\])|^(  |\++ |Traceback \(|--\d|Resolving |Connecting to .*(connected\.|\))$)|--:--:--"
)


def decode_output(output: bytes) -> str:
    """Return the text of the first `OUTPUT_BYTES`.

    A word that the limit cuts is dropped, because redaction would not recognise half of a password.
    """
    text = output[:OUTPUT_BYTES].decode("utf-8", "replace")
    is_word_cut = output[OUTPUT_BYTES : OUTPUT_BYTES + 1].strip()
    return _LAST_WORD.sub("", text) if is_word_cut else text


def find_reason(output: str, program: Sequence[str]) -> str:
    """Return the whole line that explains why `program` failed, without passwords. It may be empty."""
    line = redact_passwords(_failure_line(output), program, chars_max=OUTPUT_BYTES)
    return _remove_performance_data(line).rstrip()


def _failure_line(output: str) -> str:
    """Return the first line of a program's output that is not noise, or else its first line."""
    lines = [line for line in re.split(r"[\r\n]+", _COLOUR.sub("", output)) if line.strip()] or [""]
    return next((line for line in lines if not _NOISE.search(line)), lines[0]).strip()


def _remove_performance_data(line: str) -> str:
    """Remove a plugin's data, which would displace the cause: a shortened reason keeps its end."""
    if data := re.search(DATA_WITH_THRESHOLDS, line):
        return line[: data.start()]
    text = line.rpartition("|")[0]
    if "|" in text:  # a plugin's text has no bar, unlike `12:00 | ERROR | request failed | status=503`
        return line
    # In `CRITICAL: failed | status=503`, the data is part of the cause. It stays if member lists still show
    # all of the text, and `checks` the whole line.
    is_text_whole = shorten_middle(line, MAX_REASON_CHARS).startswith(printable(text.rstrip()))
    if is_text_whole and len(line) <= MAX_CAUSE_CHARS:
        return line
    return re.sub(DATA_WITHOUT_THRESHOLDS, "", line)

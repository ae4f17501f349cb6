"""Read the output of an `exec:` health check: the reason for a failure, or a Nagios plugin's warning."""

import re
from collections.abc import Sequence

from gossip.common.util.password_redaction import redact_passwords
from gossip.core.performance_data import DATA_WITH_THRESHOLDS, DATA_WITHOUT_THRESHOLDS
from gossip.core.text import MAX_CAUSE_CHARS, printable, shorten_middle
from gossip.core.wire.health_tags import MAX_REASON_CHARS

OUTPUT_BYTES = 8192
PLUGIN_WARNING_STATUS = 1
_LAST_WORD = re.compile(r"\S{1,200}+\Z")
_COLOUR = re.compile(r"\x1b(?:\[[0-?]*[ -/]*[@-~]|[()]\w)")
# Output that does not explain a failure: warnings (but "WARNING" is the verdict of many check plugins), lines
# that Python, curl and `sh -x` indent or mark, and wget's progress.
_NOISE = re.compile(
    r"\b[Ww]arning(:|\])|^(  |\++ |Traceback \(|--\d|Resolving |Connecting to .*(connected\.|\))$)|--:--:--"
)
# A plugin's status line, by its guidelines `SERVICE STATUS: text`. Some plugins omit the service.
_PLUGIN_WARNING = re.compile(
    r"(?P<service>(?:[A-Z][\w./-]*:? ){0,3})\[?WARNING\]?(?P<separator>:(?!\S)| -| |$)"
)
_PLUGIN_NAME = re.compile(r"(?:^|/)check_\w+(?:\.pl)?(?: |$)|/(?:nagios|monitoring)[/-]plugins/")
_ERROR = re.compile(r"\b(?:ERROR|FATAL|CRITICAL)\b|(?i:error:|fatal:)|^Traceback \(", re.MULTILINE)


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


def is_plugin_warning(output: str, program: Sequence[str]) -> bool:
    """Return whether a program that ended with `PLUGIN_WARNING_STATUS` is a Nagios plugin that only warns.

    Most other programs fail with that status, and many print "WARNING: …" first. So the word alone is not
    enough: the output, or else the program's name, must be that of a plugin.
    """
    line = _failure_line(output)
    status = _PLUGIN_WARNING.match(line)
    if status is None:
        return False
    if re.search(DATA_WITH_THRESHOLDS, line):
        return True
    rest = _COLOUR.sub("", output).partition(line)[2].strip()
    if _ERROR.search(status["service"]) or _ERROR.search(rest):
        return False
    is_plugin = bool(re.search(DATA_WITHOUT_THRESHOLDS, line) or any(map(_PLUGIN_NAME.search, program)))
    has_status_line = status["service"].isupper() and status["separator"] != " "
    if rest:  # as after "DEPRECATION WARNING: …", the real failure may follow
        return has_status_line and (is_plugin or status["separator"] == " -")
    return has_status_line or is_plugin or status["separator"] == " -"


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

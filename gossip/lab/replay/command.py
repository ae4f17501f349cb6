"""The subcommand `gossipd replay`, which plays node logs or a recorded simulation in a browser.

Of a long log, the page gets the latest events before `--until`, and the state at their start.
"""

from collections import Counter
from collections.abc import Sequence

from gossip.common.config.loader import ConfigError
from gossip.common.usage.arguments import CommandLineParser
from gossip.common.util.formatting import abbreviate
from gossip.common.util.terminal import print_note
from gossip.common.util.text_file import UnreadableError
from gossip.common.util.text_lines import read_lines
from gossip.lab.replay import standalone
from gossip.lab.replay.log_parser import LogExcerpt, normalize_timestamp, parse_log_events
from gossip.lab.replay.standalone import bundle_page

_LOG_MAX = 16 << 30  # bytes; parsing takes a minute or more per GiB
_EPILOG = (
    "Reads logs written by `--log-file` or `sim --record`, also as .gz, .xz or .bz2, and the output of "
    "`journalctl`, `docker compose logs` or `kubectl logs`. Use - for standard input."
)


def main(argv: Sequence[str]) -> int:
    """Write or serve the replay page for the files in `argv`, and return the exit status.

    Raises ConfigError if a file is unreadable or no event is found.
    """
    parser = CommandLineParser(
        prog="gossipd.py replay", description="Replay logs in a browser.", epilog=_EPILOG
    )
    parser.add_argument("files", nargs="+", metavar="FILE", help="log files of one or more nodes")
    parser.add_argument(
        "--until", metavar="TIME", default="", help="stop at this time (UTC), such as 2026-12-18T16:50"
    )
    standalone.add_arguments(parser)
    args = parser.parse_args(argv)
    excerpt = LogExcerpt(_parse_until(args.until))
    skipped = Counter[str]()
    for name in args.files:
        try:
            for event in parse_log_events(read_lines(name, _LOG_MAX)):
                if isinstance(event, str):
                    skipped[event] += 1
                else:
                    excerpt.add(event)
        except UnreadableError as error:
            raise ConfigError(f"{abbreviate(name)}: {error}") from None
    log, duplicates = excerpt.render()
    if not log:
        before = f" before {args.until}" if excerpt.later else ""
        files = abbreviate(", ".join(args.files))
        raise ConfigError(f"{files}: expected events{before}, one JSON object per line, in UTF-8")
    skipped["duplicated"] += duplicates
    if reasons := ", ".join(f"{many:,} {reason}" for reason, many in skipped.most_common() if many):
        print_note(f"skipped lines: {reasons}")
    if excerpt.begin:
        begin = f"{excerpt.begin[:19]}Z"
        earlier = f"{excerpt.earlier:,} earlier events"
        print_note(f"log too large: the replay begins at {begin}; use --until {begin} for the {earlier}")
    data = {"log": log} | ({"begin": excerpt.begin.encode()} if excerpt.begin else {})
    return standalone.write_or_serve(bundle_page("index", data), args, is_private=True)


def _parse_until(text: str) -> str:
    """Return the value of `--until` as a log timestamp, or "" if it is empty. Raises ConfigError."""
    try:
        return normalize_timestamp(text.strip()) if text else ""
    except ValueError, OverflowError:
        raise ConfigError(
            f"--until {abbreviate(text)}: expected a time in UTC, such as 2026-12-18T16:50"
        ) from None

"""`gossipd.py replay`: shows the logs of nodes, or a recorded simulation, on a page with a time line.

It finds our events in logs, wherever these come from. Of long logs it shows the last events until a time, and
what was known before.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from gossip.config.arguments import CommandLineParser
from gossip.config.loader import ConfigError
from gossip.util.formatting import abbreviate
from gossip.util.terminal import print_note
from gossip.util.text_file import UnreadableError, read_lines
from gossip.web import standalone
from gossip.web.log_parser import LogExcerpt, normalize_timestamp, parse_log_events
from gossip.web.standalone import bundle_page

_LOG_MAX = 16 << 30  # a minute or more for each GiB
_EPILOG = (
    "`--log-file` and `sim --record` write such files. They may be compressed, or come from `journalctl`, "
    "`docker compose logs` or `kubectl logs`; - is standard input."
)


def main(argv: Sequence[str]) -> int:
    """Show the files that the arguments name, and return the exit status; raise ConfigError."""
    parser = CommandLineParser(
        prog="gossipd.py replay", description="Replay logs in a browser.", epilog=_EPILOG
    )
    parser.add_argument("files", nargs="+", metavar="FILE", help="the log of one or several nodes")
    parser.add_argument(
        "--until", metavar="TIME", default="", help="show what happened before then, such as 2026-12-18T16:50"
    )
    standalone.add_arguments(parser)
    args = parser.parse_args(argv)
    excerpt, left_out = LogExcerpt(_parse_until(args.until)), Counter[str]()
    for name in args.files:
        try:
            for event in parse_log_events(read_lines(name, _LOG_MAX)):
                if isinstance(event, str):
                    left_out[event] += 1
                else:
                    excerpt.add(event)
        except UnreadableError as error:
            raise ConfigError(f"{abbreviate(name)}: {error}") from None
    log, twice = excerpt.render()
    if not log:
        before = f" before {args.until}" if excerpt.later else ""
        raise ConfigError(
            f"{abbreviate(', '.join(args.files))}: expected events{before}, one JSON object a line"
        )
    left_out["that came twice"] += twice
    if reasons := ", ".join(f"{many:,} {reason}" for reason, many in left_out.most_common() if many):
        print_note(f"left out lines: {reasons}")
    if excerpt.begin:
        begin, earlier = f"{excerpt.begin[:19]}Z", f"{excerpt.earlier:,} events before"
        print_note(f"the page begins at {begin}: a browser can't show the {earlier}; --until {begin} does")
    data = {"log": log} | ({"begin": excerpt.begin.encode()} if excerpt.begin else {})
    return standalone.write_or_serve(bundle_page("index", data), args)


def _parse_until(text: str) -> str:
    try:
        return normalize_timestamp(text.strip()) if text else ""
    except (ValueError, OverflowError):
        raise ConfigError(
            f"--until {abbreviate(text)}: expected a time in UTC, such as 2026-12-18T16:50"
        ) from None

"""`gossipd.py lesson`: a web page that teaches beginners how gossip works and what a liar does to it.

The default page animates a simplified model, `gossip/features/web/static/lesson_model.js`. With `--real`, the
page replays two simulated clusters of real nodes instead.
"""

import argparse
from collections.abc import Sequence
from functools import cache, partial
from html import escape
from pathlib import Path
from random import Random
from urllib.parse import urljoin, urlsplit

import msgspec

from gossip.common.config.loader import ConfigError
from gossip.common.usage.arguments import CommandLineParser
from gossip.common.util import program
from gossip.common.util.terminal import print_lines
from gossip.core.settings import (
    GossipSettings,
    NodeSettings,
    PullSettings,
    Settings,
    StreamSettings,
    SuspicionSettings,
    TrustMode,
)
from gossip.core.wire.address import Address
from gossip.lab.replay import standalone
from gossip.lab.replay.standalone import bundle_page
from gossip.lab.sim.plot import predict_flood_spread
from gossip.lab.sim.recorder import Recorder
from gossip.lab.sim.scenario import Links
from gossip.lab.sim.world import SimulatedWorld

_PICTURE = program.MANUAL_DIR / "lesson.png"  # made by tests/support/web/screenshots.py
_WIDTH = 2400
_HEIGHT = 1260
_REAL = b"<code>gossipd lesson --real</code>"  # in the page


def main(argv: Sequence[str]) -> int:
    """Serve the lesson or write it to a file, and return the exit status."""
    parser = CommandLineParser(
        prog="gossipd.py lesson",
        description="Open an interactive lesson on how gossip spreads news and lies.",
    )
    parser.add_argument(
        "--real", action="store_true", help="replay the same attack on two simulated clusters of real nodes"
    )
    standalone.add_arguments(parser)
    parser.add_argument(
        "--url",
        metavar="URL",
        help="the URL at which the --html file will be published; adds a link preview, whose image is "
        "written next to the file",
    )
    args = parser.parse_args(argv)
    if args.url is not None:
        _check_url(parser, args)
    if args.real:
        return standalone.write_or_serve(build_real_page(), args)
    page = bundle_page("lesson", {})
    if args.html is None:
        return standalone.write_or_serve(
            page.replace(_REAL, b'<a href="?real">open it</a>'), args, {"real": build_real_page}
        )
    if args.url is not None:
        picture = args.html.with_suffix(".png")
        page = page.replace(b"</title>\n", b"</title>\n" + _build_preview_tags(args.url, picture.name), 1)
        _copy_picture(picture)
    return standalone.write_or_serve(page, args)


def _check_url(parser: CommandLineParser, args: argparse.Namespace) -> None:
    """Exit with a usage error unless `--url` is an absolute URL and `--html` names the lesson's file."""
    if args.real or args.html in (None, Path("-")):
        parser.error("--url requires --html FILE and cannot be combined with --real")
    parts = urlsplit(args.url)
    if parts.scheme not in ("http", "https") or not parts.hostname:
        parser.error(f"--url must be absolute, such as https://example.org/lesson.html; found {args.url!r}")


def _build_preview_tags(url: str, picture: str) -> bytes:
    """Return Open Graph tags for link previews, which need the image at an absolute URL."""
    size = {"og:image:width": f"{_WIDTH}", "og:image:height": f"{_HEIGHT}"}
    properties = {"og:url": url, "og:image": urljoin(url, picture), **size}
    lines = [f'<meta property="{name}" content="{escape(value)}">\n' for name, value in properties.items()]
    return "".join([*lines, '<meta name="twitter:card" content="summary_large_image">\n']).encode()


def _copy_picture(file: Path) -> None:
    """Write the preview image to `file` and tell the user. Raise ConfigError if that fails."""
    try:
        file.write_bytes(_PICTURE.read_bytes())
    except OSError as error:
        raise ConfigError(f"--url: {file} can't be written ({error.strerror})") from None
    print_lines([f"{file}: link preview image; publish it in the same directory as the page"])


# `--real` shows two clusters side by side, one of which trusts hearsay. Both have the same seed and
# the same liar. The captions are in `gossip/features/web/static/real.js`.

_PANES: tuple[TrustMode, ...] = ("hearsay", "verify")  # left and right
_NAMES = "Ann Ben Cleo Dan Eli Finn Gus Hana Ida Jon Kim Leo Mia Ned Ola Pia Raj Sam Tom Uma"
NAMES = _NAMES.split()
_SEED = 4
_DIALLED = 2
_LINKS = Links(delay_low_s=0.2, delay_high_s=0.8)  # slow enough to watch
_WARM_UP_S = 40.0  # the cluster forms before the recording begins
CHANGES = ((2.0, "Ann", 7), (10.0, "Ida", 2), (30.0, "Ann", 4))  # seconds, node, new state
_LIAR = "Leo"
_LIES_FROM_S = 20.0
_ENDS_S = 40.0


@cache
def simulate_lesson(trust: TrustMode) -> bytes:
    """Simulate the lesson's state changes and attack in one trust mode, and return all nodes' log."""
    world = SimulatedWorld(_SEED, _LINKS)
    rng = Random(_SEED)
    addresses = [Address(f"10.0.0.{number}", 5001) for number in range(1, len(NAMES) + 1)]
    for at, (name, address) in enumerate(zip(NAMES, addresses, strict=True)):
        # Join a node far away on the displayed ring, so that records visibly travel.
        join = (str(addresses[at - 7]),)
        node = NodeSettings(listen=str(address), join=join, name=name, state=rng.randrange(10))
        world.add_node(_build_settings(node, trust), address)
    world.run_until(_WARM_UP_S)
    lines: list[bytes] = []
    Recorder(world, lines.append)
    for after_s, name, state in CHANGES:
        origin = world.nodes[addresses[NAMES.index(name)]]
        world.call_at(_WARM_UP_S + after_s, partial(world.handle, origin, origin.node.set_state, state))
    liar = world.nodes[addresses[NAMES.index(_LIAR)]]
    world.call_at(
        _WARM_UP_S + _LIES_FROM_S, lambda: world.apply_output(liar, liar.node.adversary.set_strategy("forge"))
    )
    world.run_until(_WARM_UP_S + _ENDS_S)
    return b"".join(lines)


def _build_settings(node: NodeSettings, trust: TrustMode) -> Settings:
    """Return settings for a lesson node, with timeouts that suit the very slow links."""
    return Settings(
        node=node,
        gossip=GossipSettings(trust=trust, interval_s=4.0),
        streams=StreamSettings(dialled=_DIALLED, renew_s=600.0),
        # These links are so slow that the default timeouts would declare nodes dead.
        suspicion=SuspicionSettings(first_answer_s=10.0, silent_s=60.0),
        pull=PullSettings(quiet_s=5.0, pull_timeout_s=30.0),
    )


def build_real_page() -> bytes:
    """Return the `--real` page, with both clusters' logs and the theoretical curve embedded."""
    curve = predict_flood_spread(len(NAMES), _DIALLED, _LINKS)
    logs = {f"{trust}-log": simulate_lesson(trust) for trust in _PANES}
    return bundle_page("real", {**logs, "theory": msgspec.json.encode(curve)})

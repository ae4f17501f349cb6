"""The subcommand `gossipd notify --test`, which sends a test alert to every receiver."""

import shlex
import socket
import sys
from collections.abc import Sequence
from contextlib import suppress
from functools import partial

from gevent.pool import Group

from gossip.common.config.lint import find_setting_warnings
from gossip.common.config.loader import PartialConfigError
from gossip.common.config.receivers import parse_receiver
from gossip.common.usage.arguments import CommandLineParser, print_warnings
from gossip.common.util.terminal import print_lines, print_lines_to
from gossip.core.redaction import redact_to_hosts
from gossip.core.text import escape_for_chat
from gossip.features.alerts.delivery import NotDelivered, send_alert
from gossip.features.alerts.formatting import AlertMessage
from gossip.ops.settings_sources import PlannedLoader, SettingsSources

_EXAMPLE = "--set notify.urls=https://ntfy.sh/TOPIC, or add it to the settings file and give --config FILE"


def main(argv: Sequence[str], load_planned: PlannedLoader) -> int:
    """Send a test alert to all of `notify.urls`, print each outcome, and return 1 if any delivery failed.

    The output ends with the settings files that were read. Exits on a usage error.
    """
    parser = CommandLineParser(
        prog="gossipd.py notify",
        usage="gossipd.py notify --test [node options]",
        description="Send a test alert to every receiver in notify.urls. Takes the same options as a node.",
        allow_abbrev=False,
    )
    parser.add_argument("--test", action="store_true", required=True, help="send the test alert")
    _, options = parser.parse_known_args(argv)
    for argument in options[:1]:
        with suppress(ValueError):
            parse_receiver(argument)
            parser.error(f"use --set {shlex.quote(f'notify.urls={redact_to_hosts(argument)}')}")
    try:
        settings, sources = load_planned(options)
    except PartialConfigError as error:  # this shell may lack a variable that only a log sink needs
        if not error.is_about_variables or "notify.urls" in error.invalid_keys:
            raise
        settings, sources = error.settings, SettingsSources(error.files)
    about_files = sources.format_lines("notify --test")
    if not settings.notify.urls:
        print_lines_to(sys.stderr, about_files)
        parser.error(f"notify.urls is empty: use {_EXAMPLE}")
    print_warnings(find_setting_warnings(settings))
    name = escape_for_chat(settings.node.name or socket.gethostname())
    text = f"Test alert from gossipd on {name}. No action is needed."
    send = partial(_send_test_alert, message=AlertMessage(text, {"event": "test"}))
    lines, delivered = zip(*Group().map(send, settings.notify.urls), strict=True)
    print_lines([*lines, *about_files])
    return 0 if all(delivered) else 1


def _send_test_alert(url: str, message: AlertMessage) -> tuple[str, bool]:
    """Send `message` to one receiver. Return a line that describes the outcome, and whether it succeeded."""
    recipient = parse_receiver(url)
    try:
        receipt = send_alert(recipient, lambda: message)
    except NotDelivered as problem:
        return f"{recipient.name}: {problem}", False
    if receipt.is_queued:
        response = receipt.odd_response or "HTTP 202"
        return f"{recipient.name}: accepted ({response}); check that the alert arrives", True
    if receipt.odd_response:
        return f"{recipient.name}: sent, but the response is no confirmation: {receipt.odd_response}", True
    return f"{recipient.name}: delivered", True

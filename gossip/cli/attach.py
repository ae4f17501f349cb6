"""`gossipd attach` and `gossipd watch`, with the [shell] settings of the default settings file."""

from __future__ import annotations

from collections.abc import Sequence

from gossip.common.config.loader import load_settings
from gossip.ops import attach


def run_attach(argv: Sequence[str]) -> int:
    """Open a shell on a running node, and return the exit status."""
    shell = load_settings().shell
    return attach.run_attach(argv, shell.history, shell.keys)


def run_watch(argv: Sequence[str]) -> int:
    """Show a running node's cluster in full screen, and return the exit status."""
    return attach.run_watch(argv, load_settings().shell.keys)

"""Answer the built-in query `gossipd:read`: run a member's `--on` command with read-only rights."""

from collections.abc import Callable
from typing import Final

import msgspec
from gevent.lock import Semaphore

from gossip.common.usage.command_names import REMOTE_COMMANDS
from gossip.common.util.slices import enable_time_slicing, in_slices
from gossip.core.text import printable
from gossip.core.user_messages import find_refusal
from gossip.core.wire.address import Address
from gossip.core.wire.read_answer import encode_read_answer
from gossip.server.api import RunningNode
from gossip.server.commands.as_text import line_kind
from gossip.server.commands.overview import local_display_name
from gossip.server.commands.registry import run_command
from gossip.server.control.read_only import read_only_node
from gossip.server.log.daemon_events import ReadRefused
from gossip.server.net.queries import QueryError

# One command at a time. A hundred at once would each take a time slice before the node could send an ack.
_RUNNING: Final = Semaphore()


def handle_read(
    node: RunningNode, sender: Address, text: str, log: Callable[[ReadRefused], None], *, has_secret: bool
) -> bytes:
    """Run the command whose words are the JSON array `text`, and return a `ReadAnswer`. May yield.

    Raise QueryError if the command fails, or if `sender` is not this node, has not proved that it holds the
    cluster secret itself (`has_secret`), and is not listed in `hooks.accept_from`.
    """
    if not has_secret and find_refusal(sender, node.address, node.config.current.hooks.accept_from):
        log(ReadRefused(sender, "not_accepted"))
        raise QueryError(
            "it answers only holders of its cluster secret and the senders in hooks.accept_from; "
            f"add {sender.host} to that setting on {local_display_name(node)}"
        )
    try:
        words = msgspec.json.decode(text, type=list[str])
    except ValueError:
        words = []
    if not words or words[0] not in REMOTE_COMMANDS:
        log(ReadRefused(sender, "bad_command"))
        raise QueryError(f"it runs only these commands for a member: {', '.join(REMOTE_COMMANDS)}")
    with _RUNNING:
        enable_time_slicing()
        result = run_command(read_only_node(node), words)
        lines = [(str(printable(line)), line_kind(line)) for line in in_slices(result.lines)]
    if not result.ok:
        raise QueryError(" ".join(line for line, _ in lines))
    if words[1:2] == ["--json"]:
        return encode_read_answer(json=msgspec.Raw(lines[0][0]), warning=result.warning)
    return encode_read_answer(lines=lines, warning=result.warning)

"""The names of the shell commands.

The command line needs only the names in order to route its arguments. Listing them here spares `gossipd call`
the import of `gossip.server.commands`, which costs 90 ms and 9 MiB. A test checks these lists against the
registry.
"""

# Commands that are always read-only.
READ_ONLY_COMMANDS = (
    "members",
    "status",
    "explain",
    "history",
    "watch",
    "trace",
    "blacklist",
    "table",
    "disagree",
    "pull",
    "checks",
    "services",
    "?",
    "!",
)
# Commands that take `--on`, and that a node therefore runs for other members.
REMOTE_COMMANDS = ("status", "checks", "history", "explain", "members", "services")
# Commands that only read if they have no arguments.
SHOWING_COMMANDS = ("state", "tags", "set", "adversary")
# Commands that only make sense at a prompt. The command line accepts all others without `call`.
PROMPT_COMMANDS = ("quit", "exit", "q", "clear", "detach")
# All commands that are not in READ_ONLY_COMMANDS.
OTHER_COMMANDS = (
    *SHOWING_COMMANDS,
    *PROMPT_COMMANDS,
    "join",
    "drain",
    "undrain",
    "block",
    "unblock",
    "retire",
    "event",
    "ask",
    "reload",
    "help",
    "stop",
    "leave",
    "+",
    "Y",
    "N",
    *"0123456789",
)
# Commands whose free text may contain "#".
FREE_TEXT_COMMANDS = frozenset({"event", "ask", "drain"})
# Commands that output lines before they finish.
LIVE_COMMANDS = ("ask",)


def is_shell_command(word: str) -> bool:
    """Return whether a word is the name of a shell command, or `+ADDRESS`."""
    return word.startswith("+") or word in READ_ONLY_COMMANDS or word in OTHER_COMMANDS

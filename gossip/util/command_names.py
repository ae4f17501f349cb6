"""The names of the shell commands and of the command-line subcommands.

The command line needs only the names in order to route its arguments. Listing them here spares `gossipd call`
the import of `gossip.commands`, which costs 90 ms and 9 MiB. A test checks these lists against the registry.
"""

READ_ONLY_COMMANDS = (  # always read-only
    *("members", "status", "explain", "history", "watch", "trace", "blacklist", "table"),
    *("disagree", "pull", "checks", "?", "!"),
)
READ_ONLY_MAX_ARGS = {
    "state": 0,
    "tags": 0,
    "adversary": 0,
    "set": 1,
}  # read-only with at most this many arguments
OTHER_COMMANDS = (
    *("join", "state", "tags", "drain", "undrain", "adversary", "block", "unblock", "retire", "event", "ask"),
    *("set", "reload", "help", "quit", "exit", "q", "stop", "clear", "detach", "+", "Y", "N", *"0123456789"),
)
CLI_SUBCOMMANDS = (  # available on the command line only
    *("call", "attach", "doctor", "settings", "events", "files", "follow", "inventory", "notify", "roll"),
    *("install", "uninstall", "secret", "pass", "demo", "lesson", "load", "replay", "sim"),
)

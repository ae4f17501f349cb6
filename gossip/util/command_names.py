"""TODO: split from gossip/shell/__init__.py."""

READ_ONLY_COMMANDS = (  # they only show something
    *("members", "status", "explain", "history", "watch", "trace", "blacklist", "table"),
    *("disagree", "pull", "checks", "?", "!"),
)
READ_ONLY_MAX_ARGS = {
    "state": 0,
    "tags": 0,
    "adversary": 0,
    "set": 1,
}  # so do these, with at most so many words
OTHER_COMMANDS = (
    *("join", "state", "tags", "drain", "undrain", "adversary", "block", "unblock", "retire", "event", "ask"),
    *("set", "reload", "help", "quit", "exit", "q", "stop", "clear", "detach", "+", "Y", "N", *"0123456789"),
)
CLI_SUBCOMMANDS = (  # what only the command line has
    *("call", "attach", "doctor", "settings", "events", "files", "follow", "inventory", "notify", "roll"),
    *("install", "uninstall", "secret", "pass", "demo", "lesson", "load", "replay", "sim"),
)

"""TODO: split from gossip/shell/__init__.py."""

LOOKS = (  # they only show something
    *("members", "status", "explain", "history", "watch", "trace", "blacklist", "table"),
    *("disagree", "pull", "checks", "?", "!"),
)
SHOWS = {"state": 0, "tags": 0, "adversary": 0, "set": 1}  # so do these, with at most so many words
OTHERS = (
    *("join", "state", "tags", "drain", "undrain", "adversary", "block", "unblock", "retire", "event", "ask"),
    *("set", "reload", "help", "quit", "exit", "q", "stop", "clear", "detach", "+", "Y", "N", *"0123456789"),
)
PROGRAMS = (  # what only the command line has
    *("call", "attach", "doctor", "settings", "events", "files", "follow", "inventory", "notify", "roll"),
    *("install", "uninstall", "secret", "pass", "demo", "lesson", "load", "replay", "sim"),
)

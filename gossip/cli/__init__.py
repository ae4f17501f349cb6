"""The command line: `main.py` dispatches to a subcommand, or to `node.py`, which starts a node."""

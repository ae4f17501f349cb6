"""The command line: the table of subcommands in `main.py`, and the `doctor` and `events` subcommands."""

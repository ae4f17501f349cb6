"""`gossipd doctor`, which diagnoses a running or a planned node. Start with `command.py`."""

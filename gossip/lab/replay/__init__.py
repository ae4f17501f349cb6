"""`gossipd replay`, which shows a log or a simulation in the web UI."""

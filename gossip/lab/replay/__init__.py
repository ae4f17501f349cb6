"""`gossipd replay`."""

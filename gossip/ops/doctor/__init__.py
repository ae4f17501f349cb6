"""`gossipd doctor`."""

"""Developer tools, such as benchmarks and the fault search. Not installed, and never imported by `gossip`."""

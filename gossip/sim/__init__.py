"""The simulator: runs the production core in virtual time, on a network that exists only in memory."""

"""The control socket: commands for a running node."""

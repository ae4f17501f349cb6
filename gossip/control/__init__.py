"""The control socket: a Unix socket through which other processes run commands on a node and follow it.

`protocol` defines the messages, `server` and `client` are the two ends, and `sockets` creates and finds the
socket files. docs/CONTROL.md specifies the protocol.
"""

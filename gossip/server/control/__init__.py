"""The control socket: a Unix socket through which other processes run commands on a node and follow it.

This is the node's end, and `gossip.common.control` the client's. docs/CONTROL.md specifies the protocol.
"""

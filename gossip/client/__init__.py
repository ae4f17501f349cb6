"""The implementation of the library, `from gossip import Cluster`. It needs no third-party packages.

The program does not run the protocol itself. `Cluster` starts a gossipd node as a child process (`process`),
or attaches to a running node, and talks to that node over its control socket:

    Cluster -> NodeSession -> Feed (a thread) <== control socket ==> node
                               |
                               +-> Replica -> MemberSnapshot, read by members() and owner()
                                      +-----> one Events queue per subscriber

Reads are served from the local snapshot and do not block. Writes are sent to the node as shell commands.
"""

"""The commands that operate on a node, shared by the terminal shell, the control socket and HTTP.

Importing this package registers all commands. `registry` explains how to add one.
"""

from gossip.commands import change, pull, show

__all__ = ["change", "pull", "show"]

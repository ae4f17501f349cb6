"""The commands that operate on a node, shared by the terminal shell, the control socket and HTTP.

Importing this package registers all commands. `registry` explains how to add one.
"""

# Within a group, `help` lists commands in the order of registration, and so of these imports.
from gossip.server.commands import change, change_settings, messaging, pull, retire, shell_builtins, show

__all__ = ["change", "change_settings", "messaging", "pull", "retire", "shell_builtins", "show"]

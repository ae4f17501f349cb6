"""What can be done with a node. Importing this registers all commands."""

from gossip.commands import change, pull, show

__all__ = ["change", "pull", "show"]

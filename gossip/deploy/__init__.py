"""Machines by ssh: makes them run a node as a service, runs commands in turn, replaces secrets."""


class DeployError(Exception):
    """A machine can't be changed, or reached, as asked; the text is one line for the user."""

"""`gossipd follow`, which keeps a file rendered from the members and a template."""


class FollowError(Exception):
    """`gossipd follow` cannot update its file now, or its `--exec` command failed.

    The message is one line.
    """

"""Service discovery: how other programs learn the members, through DNS, hooks and generated files."""


class FollowError(Exception):
    """`gossipd follow` cannot update its file now, or its `--exec` command failed.

    The message is one line.
    """

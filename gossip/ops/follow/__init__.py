"""`gossipd follow`, which keeps a file rendered from the members and a template."""

OUTPUT_MAX = 64 << 20  # an ad-blocking hosts file has 6 MiB


class FollowError(Exception):
    """`gossipd follow` cannot update its file now, or its `--exec` command failed.

    The message is one line.
    """

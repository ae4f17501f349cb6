"""How other programs follow the members: hooks, DNS and files."""


class FollowError(Exception):
    """`follow` can't write its file now, or the command after that failed; the text is one line."""

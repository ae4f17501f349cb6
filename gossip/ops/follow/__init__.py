"""`gossipd follow`, which keeps a file rendered from the members and a template."""

OUTPUT_MAX = 64 << 20  # an ad-blocking hosts file has 6 MiB


class FollowError(Exception):
    """`gossipd follow` cannot update its file now, or its `--exec` command failed.

    The message is one line. `summary` is for the marker, from where it may reach alerts, so it omits command
    lines, which can contain passwords. The `location`, a file, precedes the message, as is usual in a
    terminal. It ends the summary, because an alert should begin with the cause.
    """

    def __init__(self, message: str, *, summary: str = "", location: str = "") -> None:
        if location:
            summary = f"{message}: {location}"
            message = f"{location}: {message}"
        super().__init__(message)
        self.summary = summary or message

"""The errors of invalid settings. Each holds all the problems that were found, not only the first."""

from typing import Final

from gossip.core.text import printable

PROBLEMS_MAX: Final = 50  # a file with more is probably meant for another program


class ConfigError(Exception):
    """Settings are invalid. Each of the `problems` is one escaped line, and so is the message."""

    exit_status = 2  # systemd does not retry

    def __init__(self, *problems: str) -> None:
        self.problems = [*dict.fromkeys(map(printable, problems))]
        if len(self.problems) > PROBLEMS_MAX:
            self.problems[PROBLEMS_MAX:] = [f"stopped after {PROBLEMS_MAX} errors"]
        super().__init__("; also ".join(self.problems))


class InvalidItemsError(ValueError):
    """Items of a list or table are invalid. `args` has a message for each."""

    def __str__(self) -> str:
        return "; ".join(self.args)


def list_messages(error: Exception) -> tuple[str, ...]:
    """Return the message of a TypeError or ValueError, or one for each item of an InvalidItemsError."""
    return error.args if isinstance(error, InvalidItemsError) else (str(error),)


class ItemErrors:
    """Collects the errors of the items of one list or table."""

    def __init__(self) -> None:
        self.messages: list[str] = []

    def add(self, label: str, error: Exception) -> None:
        """Record the error of the item that `label` names. Raises InvalidItemsError if there are too many."""
        self.messages += [f"{label}: {message}" for message in list_messages(error)]
        if len(self.messages) > PROBLEMS_MAX:
            self.raise_any()

    def raise_any(self) -> None:
        """Raise InvalidItemsError if an item was invalid."""
        if self.messages:
            raise InvalidItemsError(*self.messages)

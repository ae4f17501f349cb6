"""How a node receives the settings of the Python program that started it.

The library writes them as JSON to an anonymous file, and passes `--from-python=fd:N`. An argument would be
limited to 128 KiB, and every user could read its webhook URLs in `ps`. The option also takes the JSON
itself, as `inline_settings` writes it.
"""

import json
import os
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Final

from gossip.common.util.program import FROM_PYTHON_OPTION

_PREFIX: Final = "fd:"
_json_by_descriptor: dict[int, str] = {}  # what this process has read


def format_settings_option(descriptor: int) -> str:
    """Return the argument for a node that inherits its settings file as `descriptor`."""
    return f"{FROM_PYTHON_OPTION}={_PREFIX}{descriptor}"


def read_settings_json(value: str) -> str:
    """Return the JSON that the option's `value` stands for. Raise ValueError if the descriptor is unusable.

    The descriptor stays open for `keep_settings_across_exec`, but hooks and health checks do not inherit it.
    """
    if not value.startswith(_PREFIX):
        return value
    descriptor = int(value.removeprefix(_PREFIX))
    try:
        os.set_inheritable(descriptor, False)
        lines = os.pread(descriptor, os.fstat(descriptor).st_size, 0).decode().split("\n")
    except OSError as error:
        raise ValueError(error.strerror) from None
    _json_by_descriptor[descriptor] = lines[0]
    return lines[-1]


def keep_settings_across_exec() -> None:
    """Let the program that is about to replace this process read the settings again."""
    for descriptor in _json_by_descriptor:
        os.set_inheritable(descriptor, True)


@contextmanager
def edit_settings_across_exec() -> Iterator[dict[str, Any]]:
    """Yield the settings by section, and keep them with any changes as `keep_settings_across_exec` does.

    They become the file's last line. The first stays for `inline_settings`, so clients recognise the node.
    """
    [(descriptor, text)] = _json_by_descriptor.items()
    settings = json.loads(text)
    yield settings
    os.pwrite(descriptor, b"\n" + json.dumps(settings).encode(), os.fstat(descriptor).st_size)
    keep_settings_across_exec()


def inline_settings(arguments: Sequence[str]) -> list[str]:
    """Return `arguments` with the settings in place of their descriptor, whose number identifies nothing."""
    inlined = {
        format_settings_option(descriptor): f"{FROM_PYTHON_OPTION}={text}"
        for descriptor, text in _json_by_descriptor.items()
    }
    return [inlined.get(argument, argument) for argument in arguments]

"""Let `doctor` connect through the proxy of the running node, which the operator's shell may not name."""

import os
from typing import Final

from gossip.common.util.process_environment import read_environment

_NAMES: Final = ("https_proxy", "all_proxy", "no_proxy")  # in either case


def adopt_proxy_variables(pid: int) -> None:
    """Replace this process's proxy variables by those of the process `pid`.

    They stay as they are if that environment cannot be read, as without /proc or as another user.
    """
    environment = read_environment(pid)
    if environment is None:
        return
    for name in [name for name in os.environ if name.lower() in _NAMES]:
        del os.environ[name]
    for name, value in environment.items():
        if name.lower() in _NAMES:
            os.environ[name] = value

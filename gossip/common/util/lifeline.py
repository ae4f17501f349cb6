"""What a Python program and its embedded node agree on. The lifeline is the node's standard input."""

import signal
from enum import Enum
from typing import Final

EMBEDDED_OPTION: Final = "--embedded"
# Its values say what the library chose.
ANY_PORT: Final = "any-port"  # the port, and it may choose another next time
ANY_IP: Final = "any-ip"  # a loopback IP, which the node may leave (`process/local_seed.py`)
ALL_IPS: Final = "all-ips"  # likewise, and the node then listens on all interfaces
# A service manager sends these to every process of a service, but they are meant for the program.
STOP_SIGNALS: Final = (signal.SIGTERM, signal.SIGINT, signal.SIGQUIT)


class ProgramState(Enum):
    """The values are the messages on the lifeline. The first message makes the node leave."""

    RUNNING = b""
    FINISHED = b"."
    FAILED = b"!"
    LEFT = b"x"  # it has called `Cluster.leave`

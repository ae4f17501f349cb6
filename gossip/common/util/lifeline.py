"""What a Python program and its embedded node agree on. The lifeline is the node's standard input."""

import signal
from typing import Final

EMBEDDED_OPTION: Final = "--embedded"
ANY_PORT: Final = "any-port"  # its value if the library chose the port, and may choose another next time
# Either message makes the node leave. Only the first one counts.
PROGRAM_FINISHED: Final = b"."
PROGRAM_FAILED: Final = b"!"
# A service manager sends these to every process of a service, but they are meant for the program.
STOP_SIGNALS: Final = (signal.SIGTERM, signal.SIGINT, signal.SIGQUIT)

"""Keep the nodes of a test process apart from those of other test processes, and from the user's.

Importing this module changes the environment, so that code in this process and every child process uses a
private directory for control sockets, and another for drain files.
"""

import atexit
import os
import socket
import tempfile
from pathlib import Path

RUNTIME = tempfile.TemporaryDirectory(prefix="gossipd-test-")  # a home's path may be too long for a socket
atexit.register(RUNTIME.cleanup)
SOCKET_DIR = Path(RUNTIME.name, "gossipd")
STATE_HOME = Path(RUNTIME.name, "state")

os.environ["XDG_STATE_HOME"] = str(STATE_HOME)
os.environ["GOSSIPD_SOCKET_DIR"] = str(SOCKET_DIR)
os.environ["XDG_RUNTIME_DIR"] = RUNTIME.name  # leads released versions to the same directory
# These would give the test nodes the secret of the user's own cluster.
for name in ("GOSSIPD_SECRET_FILE", "CREDENTIALS_DIRECTORY"):
    os.environ.pop(name, None)


def running_nodes():
    """Return the control sockets in this process's directory at which a node is listening."""
    return [path for path in sorted(SOCKET_DIR.glob("*.sock")) if _is_listening(path)]


def _is_listening(path):
    with socket.socket(socket.AF_UNIX) as sock:
        sock.setblocking(False)
        try:
            sock.connect(str(path))
        except BlockingIOError:  # its backlog is full
            return True
        except ConnectionRefusedError, FileNotFoundError:
            return False
    return True

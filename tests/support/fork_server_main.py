"""The fork server's process: `fork_server_main.py patched|unpatched`.

It has imported gossipd, with or without gevent's monkey patches, but has run no greenlet and no thread.
"""

import array
import atexit
import ctypes
import fcntl
import gc
import importlib
import json
import os
import runpy
import socket
import sys
import termios
from collections.abc import Sequence
from pathlib import Path
from typing import Any

sys.path[0] = str(Path(__file__).parents[2])

import gossipd

IMPORTED = {
    "patched": (
        "gossip.cli.main",
        "gossip.monitoring.http_pages",
        "gossip.net.tls",
        "gossip.agent.process",
        "gossip.shell.prompt",
    ),
    "unpatched": ("gossip.cli.main", "gossip.config.loader", "gossip.net.tls.secret"),
}
REQUEST_BYTES = 1 << 17
fork, waitpid, blocking_socket = os.fork, os.waitpid, socket.socket  # as they are before the patches


def serve() -> tuple[dict[str, Any], Sequence[int]]:
    """Fork once per request on standard input, and exit at its end. Returns the request in each child.

    The fork is a double fork, so that the requesting process can adopt the orphan.
    """
    with blocking_socket(fileno=os.dup(0)) as sock:
        while True:
            data, ancillary, _, _ = sock.recvmsg(REQUEST_BYTES, socket.CMSG_SPACE(3 * 4))
            if not data:
                sys.exit()
            descriptors = array.array("i", ancillary[0][2])
            parent = fork()
            if parent == 0:
                child = fork()
                if child == 0:
                    return json.loads(data), descriptors
                sock.send(str(child).encode())
                os._exit(0)
            waitpid(parent, 0)
            sock.send(b"yours")
            for descriptor in descriptors:
                os.close(descriptor)


def run_child(request: dict[str, Any], descriptors: Sequence[int]) -> None:
    """Run a file as `python FILE` does, with these standard streams."""
    for usual, descriptor in enumerate(descriptors):
        os.dup2(descriptor, usual)
        os.close(descriptor)
    if request["owns_terminal"]:
        os.setsid()
        fcntl.ioctl(0, termios.TIOCSCTTY, 0)
        sys.stdout.reconfigure(line_buffering=True)  # type: ignore[union-attr]
    os.environ.clear()
    os.environ.update(request["env"])
    os.chdir(request["cwd"])
    sys.argv = request["args"][1:]
    sys.path[0] = str(Path(sys.argv[0]).parent)
    if _is_other_version(Path(sys.argv[0])):
        for name in [name for name in sys.modules if name.partition(".")[0] in ("gossip", "gossipd")]:
            del sys.modules[name]
    runpy.run_path(sys.argv[0], run_name="__main__")


def _is_other_version(script: Path) -> bool:
    """Return whether a script lies beside a `gossip` package other than the preloaded one."""
    package = script.resolve().with_name("gossip")
    return package.is_dir() and package != Path(gossipd.__file__).resolve().with_name("gossip")


def skip_module_teardown() -> None:
    """Hide the modules from Python's finalisation, which would copy each page shared with the server."""
    ctypes.pythonapi.Py_IncRef(ctypes.py_object(dict(sys.modules)))
    sys.modules.clear()


atexit.register(skip_module_teardown)  # registered first, so it runs last
if sys.argv[1] == "patched":
    gossipd.patch()
for name in IMPORTED[sys.argv[1]]:
    importlib.import_module(name)
gc.freeze()
run_child(*serve())

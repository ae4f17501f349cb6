"""The real C library tells a DNS outage from a deleted name, whichever source nsswitch.conf lists last."""

import platform
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.hosts.network import find_skip_reason
from tests.support.processes import ROOT

PROGRAM = """
import socket, threading
from gossip.server.net.resolver import is_temporary_failure, resolve

RCODES = {b"deleted": 3, b"empty": 0, b"failing": 2, b"refused": 5}
server = socket.socket(type=socket.SOCK_DGRAM)
server.bind(("127.0.0.1", 53))

def serve():
    while True:
        query, client = server.recvfrom(512)
        rcode = RCODES[query[13 : 13 + query[12]]]
        server.sendto(query[:2] + bytes([0x81, 0x80 | rcode]) + query[4:], client)

threading.Thread(target=serve, daemon=True).start()
for name in RCODES:
    try:
        resolve(f"{name.decode()}.test:1")
    except OSError as error:
        print(is_temporary_failure(error))
"""


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="only glibc reads nsswitch.conf")
@pytest.mark.parametrize("sources", ["files dns", "dns [SUCCESS=return] files  # dns"])
def test_only_a_name_server_can_deny_a_name(sources: str, tmp_path: Path) -> None:
    """As the last source, `files` hides an outage just as `myhostname` does."""
    if reason := find_skip_reason():
        pytest.skip(reason)
    (tmp_path / "nsswitch.conf").write_text(f"hosts: {sources}\n")
    (tmp_path / "resolv.conf").write_text("nameserver 127.0.0.1\n")
    mounts = "; ".join(f"mount --bind {path} /etc/{path.name}" for path in tmp_path.glob("*.conf"))
    script = f'ip link set lo up; {mounts}; exec "$@"'
    isolated = ["unshare", "--map-root-user", "--net", "--mount", "sh", "-ec", script, "sh"]
    done = subprocess.run(
        [*isolated, sys.executable, "-c", PROGRAM], cwd=ROOT, capture_output=True, text=True, timeout=60
    )
    assert done.stdout.split() == ["False", "False", "True", "True"], done.stderr

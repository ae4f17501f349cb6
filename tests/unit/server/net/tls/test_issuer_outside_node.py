"""Programs that run no node, such as `install`, use the issuer beside threads and children of their own."""

import sys

from tests.support import launch
from tests.support.processes import GOSSIPD, ROOT

PROGRAM = """
import os, subprocess, sys
from concurrent.futures import ThreadPoolExecutor
import gevent
from gossip.server.net.tls.issuer import run_issuer

secret = sys.stdin.read()
run_issuer(secret, "127.0.0.1")
with ThreadPoolExecutor(1) as pool:
    pool.submit(run_issuer, secret, "127.0.0.2").result()
child = subprocess.Popen(["sh", "-c", "exit 3"])
os.waitid(os.P_PID, child.pid, os.WEXITED | os.WNOWAIT)
gevent.sleep(0.01)  # a loop that watches children would reap this one now
print(child.wait())
"""


def test_the_issuer_works_in_any_thread_and_leaves_other_children_their_exit_status():
    done = launch.run([sys.executable, "-c", PROGRAM], launch.run([*GOSSIPD, "secret"]).stdout, cwd=ROOT)
    assert done.stdout == "3\n", done.stderr

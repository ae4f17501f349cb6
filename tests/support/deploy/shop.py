"""A web application for container hosts, and clients that keep requesting it through a load balancer."""

import json
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager

from tests.support.deploy.containers import ContainerHost

_SHOP = """
import http.server, os, time
RELEASE = open("/srv/release").read().strip()

class Shop(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        time.sleep(0.1)  # so a restart would meet open requests
        is_refused = os.path.exists("/srv/public-name-only") and self.headers["Host"].startswith("10.")
        self.send_response(500 if RELEASE == "broken" else 400 if is_refused else 200)
        self.end_headers()
        self.wfile.write(f"{os.uname().nodename} {RELEASE}".encode())

http.server.ThreadingHTTPServer(("", 8080), Shop).serve_forever()
"""
_UNIT = "[Service]\\nExecStart=/usr/bin/python3 /srv/shop.py\\n[Install]\\nWantedBy=multi-user.target\\n"
# Sends fifty requests a second until its standard input ends, then prints a count of each response.
_CUSTOMERS = """
import asyncio, collections, json, sys, time

async def buy(answers):
    try:
        async with asyncio.timeout(10):
            reader, writer = await asyncio.open_connection(sys.argv[1], int(sys.argv[2]))
            writer.write(b"GET / HTTP/1.0\\r\\nHost: shop\\r\\n\\r\\n")
            answer = (await reader.read()).decode()
            writer.close()
        answers[" ".join([answer.split()[1], *answer.split()[-2:]])] += 1
    except (OSError, IndexError) as error:
        answers[repr(error)] += 1

async def main():
    answers, at, end = collections.Counter(), time.monotonic(), asyncio.Event()
    asyncio.get_running_loop().add_reader(0, end.set)
    async with asyncio.TaskGroup() as customers:
        while not end.is_set():
            customers.create_task(buy(answers))
            at += 0.02
            await asyncio.sleep(max(0, at - time.monotonic()))
    print(json.dumps(answers))

asyncio.run(main())
"""


def start_shop(host: ContainerHost) -> None:
    """Start the service `shop` on port 8080. It reads its release, at first "old", from /srv/release."""
    host.run("cat >/srv/shop.py; echo old >/srv/release", text=_SHOP)
    host.run(f"printf '{_UNIT}' >/etc/systemd/system/shop.service; systemctl enable --now shop")


@contextmanager
def steady_requests(balancer: ContainerHost, port: int) -> Iterator[dict[str, int]]:
    """Send requests from the operator's workstation during the `with` block.

    After the block, the dictionary counts each error, and each response in the form "200 m2 old".
    """
    site = balancer.site
    command = [*site.netns_prefix(site.number), sys.executable, "-c", _CUSTOMERS, balancer.ip, str(port)]
    answers: dict[str, int] = {}
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as customers:
        yield answers
        answers.update(json.loads(customers.communicate()[0]))

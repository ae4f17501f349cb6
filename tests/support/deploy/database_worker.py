"""The worker of docs/LIBRARY.md, with a database: `database_worker.py SETTINGS_FILE`.

It stores its name for each of its jobs in the hash `owners`, in the service `primary`. It ends with a
traceback unless exactly one Redis is listed and accepts the write.
"""

import socket
import sys
import tomllib
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

from gossip import Cluster

JOBS = range(30)


class Health(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.send_response_only(200)
        self.end_headers()


def do_job(cluster: Cluster, job: int) -> None:
    (primary,) = cluster.instances("primary")
    with socket.create_connection((primary.host, primary.port)) as connection:
        connection.sendall(f"HSET owners {job} {cluster.me.name}\r\n".encode())
        reply = connection.recv(100)
    assert reply.startswith(b":"), reply


if __name__ == "__main__":
    server = HTTPServer(("127.0.0.1", 0), Health)
    server.timeout = 0.2
    settings = tomllib.loads(Path(sys.argv[1]).read_text())
    settings["checks"] = {"loop": {"run": f"http://127.0.0.1:{server.server_port}/", "every_s": 2}}
    with Cluster(tags={"role": "worker"}, settings=settings) as cluster:
        while True:
            for job in JOBS:
                if cluster.owner(job, role="worker") == cluster.me:
                    do_job(cluster, job)
            server.handle_request()

"""A webhook and a log collector, each behind a proxy that can answer with an error instead."""

import json
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from tests.support.processes import HOST


class Receiver(ThreadingHTTPServer):
    """Keeps each posted line of JSON in `received` while `status` is 200, and else counts `refusals`."""

    def __init__(self, port):
        super().__init__((HOST, port), _Handler)
        self.url = f"http://{HOST}:{port}/"
        self.status = 200
        self.received = []
        self.refusals = 0
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()


class _Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"]))
        status = self.server.status
        if status == 200:
            self.server.received += [json.loads(line) for line in body.splitlines()]
        else:
            self.server.refusals += 1
        self.send_response(status)
        self.send_header("Content-Length", "0")
        self.end_headers()

    def log_message(self, *_):
        pass

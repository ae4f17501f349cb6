"""A webhook for tests: `webhook_receiver.py FILE IP:PORT` appends each alert to FILE as a line of JSON.

Alerts from an IP are accepted and discarded while the file FILE.ignore-IP exists.
"""

import json
import os
import sys
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class WebhookHandler(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"]))
        if not os.path.exists(f"{sys.argv[1]}.ignore-{self.client_address[0]}"):
            message = {"at": time.time(), "from": self.client_address[0], **json.loads(body)}
            with open(sys.argv[1], "a", encoding="utf-8") as file:
                file.write(json.dumps(message) + "\n")
        self.send_response(200)
        self.end_headers()

    def log_message(self, *_: object) -> None:
        pass


if __name__ == "__main__":
    host, _, port = sys.argv[2].rpartition(":")
    ThreadingHTTPServer((host, int(port)), WebhookHandler).serve_forever()

"""A webhook for tests: `webhook_receiver.py FILE IP:PORT` appends each alert to FILE as a line of JSON.

Alerts posted to /nowhere are accepted and discarded.
"""

import json
import sys
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class WebhookHandler(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"]))
        if self.path != "/nowhere":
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

"""A plugin of any kind. It misbehaves as its option `mood` says, and records the calls it takes."""

import json
import os
import sys
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

OK = b"HTTP/1.0 200 OK\r\n\r\n"
ANSWERS = {
    "well": OK + b'{"allowed": true, "accept": {}}',
    "nonsense": OK + b"<html>",
    "greedy": OK + b'{"accept": {"0": "nowhere"}}',
    "error": b"HTTP/1.0 500 Oops\r\n\r\n",
    "redirect": b"HTTP/1.0 307 There\r\nLocation: /review\r\n\r\n",
}


class Handler(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"]))
        mood = json.loads(body)["options"]["mood"]
        if mood == "well":
            with Path(sys.argv[1] + self.path.replace("/", ".")).open("ab", buffering=0) as calls:
                calls.write(body + b"\n")
        if mood == "crash" and self.path != "/status":
            os._exit(1)
        if mood == "hang":
            threading.Event().wait()
        self.wfile.write(ANSWERS.get(mood, OK))
        while mood == "endless":
            self.wfile.write(b" " * 65536)
        while mood == "trickle":
            self.wfile.write(b" ")
            time.sleep(0.1)


ThreadingHTTPServer(("127.0.0.1", int(os.environ["PORT"])), Handler).serve_forever()

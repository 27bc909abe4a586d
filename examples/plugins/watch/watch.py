"""A monitor: raises an alert while a service has many events that match a pattern, on whichever nodes."""

import json
import os
import re
import threading
import time
from collections import Counter, deque
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

Json = dict[str, Any]


class Watch:
    def __init__(self) -> None:
        self.lock = threading.Lock()
        # When each matching event arrived, and its service.
        self.matches: deque[tuple[float, str]] = deque(maxlen=100_000)
        self.sequences: dict[str, int] = {}

    def take(self, batch: Json, options: dict[str, str]) -> Json:
        pattern = re.compile(options["pattern"])
        # A node sends a batch again if the answer was lost.
        if self.sequences.get(batch["node"]) == batch["sequence"]:
            return {}
        self.sequences[batch["node"]] = batch["sequence"]
        if lost := batch["lost"]["events"]:
            print(f"{batch['node']} has dropped {lost} events", flush=True)
        for event in batch["events"]:
            if pattern.search(event["text"]):
                self.matches.append((time.monotonic(), event["service"] or "cluster"))
        return {}

    def status(self, options: dict[str, str]) -> Json:
        # An invalid option fails here, so `dunlin status` reports it.
        pattern, least, seconds = re.compile(options["pattern"]), int(options["count"]), float(options["seconds"])
        while self.matches and self.matches[0][0] < time.monotonic() - seconds:
            self.matches.popleft()
        counts = Counter(service for _, service in self.matches)
        text = f"has had at least {least} events with '{pattern.pattern}' within {seconds:g} s"
        return {"alerts": {service: f"{service} {text}" for service, count in counts.items() if count >= least}}


WATCH = Watch()


class Handler(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        call = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        request, options = call["request"], call["options"]
        with WATCH.lock:
            answer = WATCH.take(request, options) if self.path == "/records" else WATCH.status(options)
        body = json.dumps(answer).encode()
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_request(self, code: int | str = "-", size: int | str = "-") -> None:
        """Its node asks for the status every second, which would fill the log."""


if __name__ == "__main__":
    # A process of the host gets a port from its node, and must not listen on the host's network.
    address = (os.environ.get("HOST", "127.0.0.1"), int(os.environ["PORT"])) if "PORT" in os.environ else ("", 8000)
    ThreadingHTTPServer(address, Handler).serve_forever()

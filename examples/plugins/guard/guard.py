"""An admission plugin: refuses the tag `latest` and privileged containers, and warns of missing memory limits."""

import json
import os
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

Json = dict[str, Any]


def containers(spec: Json) -> Iterator[Json]:
    """The main container, and the init containers and sidecars of its pod."""
    yield spec
    for companion in spec.get("pod", {}).get("companions", []):
        yield companion["spec"]


def is_latest(image: str) -> bool:
    """A deploy pins each tag, so `nginx` arrives as `nginx:latest@sha256:…`."""
    named, _, digest = image.partition("@")
    _, _, tag = named.rpartition("/")[2].partition(":")
    return tag == "latest" or bool(named and not tag and not digest)


def faults(spec: Json) -> Iterator[str]:
    for container in containers(spec):
        if is_latest(image := container.get("image", "")):
            yield f"uses {image.partition('@')[0]}: name a version"
        options = container.get("container", {})
        hooks = [*options.get("post_start", []), *options.get("pre_stop", [])]
        if any(part.get("privileged") for part in (options, *hooks)):
            yield "is privileged: use cap_add"


def review(request: Json, options: dict[str, str]) -> Json:
    exempt = options["exempt"].replace(",", " ").split()
    refusals, warnings = [], []
    for planned in request["services"]:
        name, spec = planned["service"], planned["spec"]
        if name.partition("/")[0] in exempt:
            continue
        refusals += [f"{name} {fault}" for fault in faults(spec)]
        if not spec["limit"]["memory"]:
            warnings.append(f"{name} has no memory limit")
    if options["mode"] == "warn":
        return {"allowed": True, "warnings": refusals + warnings}
    return {"allowed": not refusals, "reason": "; ".join(refusals), "warnings": warnings}


class Handler(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        call = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        answer = review(call["request"], call["options"]) if self.path == "/review" else {}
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

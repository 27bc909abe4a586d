"""A scheduler: places each task on the node of the shard that it reads.

A job's label `input` names a service of its namespace. Task N reads from replica N of that service, counted round. A
task waits a while for that node, and then takes the best other offer: delay scheduling (Zaharia et al., 2010).
"""

import json
import os
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from dunlin_client import AuthenticatedClient
from dunlin_client.api.services import replicas
from dunlin_client.models import ReplicaList

Json = dict[str, Any]
Task = tuple[str, str | None, int]

LOCK = threading.Lock()
# When each waiting task was first declined.
DECLINED: dict[Task, float] = {}


def shards(api: dict[str, str], service: str) -> dict[int, str | None]:
    """The node of each shard, if it is ready."""
    # The API is plain HTTP within the host, so neither certificates nor a proxy apply.
    with AuthenticatedClient(api["url"], api["token"], verify_ssl=False, httpx_args={"trust_env": False}) as client:
        found = replicas.sync(client=client, service=service)
    if not isinstance(found, ReplicaList):
        print(f"cannot list the replicas of {service}: {found}", flush=True)
        return {}
    nodes: dict[int, str | None] = {one.slot.to_dict().get("replica", 0): None for one in found.vacant}
    for one in sorted(found.replicas, key=lambda one: one.ready):
        nodes[one.slot.to_dict().get("replica", 0)] = one.node if one.ready else None
    return nodes


def choose(request: Json, homes: dict[int, str | None], patience: float) -> Json:
    now, accept = time.monotonic(), {}
    room = {offer["node"]: offer["room"] for offer in request["offers"]}
    for slot in request["slots"]:
        task = (request["service"], request["run"], slot)
        node = homes.get(slot % len(homes)) if homes else None
        if not room.get(node) and (node is None or now - DECLINED.setdefault(task, now) >= patience):
            node = next((other for other in room if room[other]), None)
        if room.get(node):
            room[node] -= 1
            accept[slot] = node
            DECLINED.pop(task, None)
    # The tasks of a cancelled run are never offered again.
    for task in [task for task, since in DECLINED.items() if now - since > patience + 3600]:
        del DECLINED[task]
    return {"accept": accept}


def schedule(call: Json) -> Json:
    request = call["request"]
    namespace, source = request["service"].partition("/")[0], request["spec"]["labels"].get("input")
    homes = shards(call["api"], f"{namespace}/{source}") if source else {}
    with LOCK:
        return choose(request, homes, float(call["options"]["patience"]))


class Handler(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        call = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        answer = schedule(call) if self.path == "/offers" else {}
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

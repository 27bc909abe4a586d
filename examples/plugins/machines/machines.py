"""Adds machines while the cluster is full, and removes them while it is idle, through the owner's script `machine`.

Tickets and removals need an admin, and no plugin gets such a token. So this one uses the socket of an admin's node. It
reads its options there too, because any user of the host could send it a request. It stores nothing: after a restart,
`machine list` and the nodes' label `machine` tell it what exists.
"""

import http.client
import json
import os
import secrets
import socket
import subprocess
import threading
import time
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

Json = dict[str, Any]
PLUGIN = f"plugins/{os.environ['DUNLIN_NAMESPACE']}/{os.environ['DUNLIN_SERVICE']}"


class Problem(Exception):
    pass


@dataclass(frozen=True)
class Options:
    min: int
    max: int
    high: int
    low: int
    measure: str
    window: int
    cool_down: int
    patience: int

    @staticmethod
    def parse(given: dict[str, str]) -> "Options":
        numbers = {name: value for name, value in given.items() if name != "measure"}
        if wrong := [name for name, value in numbers.items() if not value.isdecimal()]:
            raise Problem(f"the option {wrong[0]} must be a whole number")
        options = Options(measure=given["measure"], **{name: int(value) for name, value in numbers.items()})
        if options.min > options.max or options.low >= options.high or options.patience == 0:
            raise Problem("min must not exceed max, low must be below high, and patience must be above 0")
        if options.measure not in ("both", "reserved"):
            raise Problem("the option measure must be both or reserved")
        return options


def api(method: str, path: str, body: Json | None = None) -> Json:
    connection = http.client.HTTPConnection("dunlin")
    with socket.socket(socket.AF_UNIX) as connection.sock:
        connection.sock.settimeout(60)
        connection.sock.connect(os.environ["SOCKET"])
        text = json.dumps(body) if body else None
        connection.request(method, f"/v1/{path}", text, {"Content-Type": "application/json"})
        response = connection.getresponse()
        answer: Json = json.load(response)
    if response.status >= 300:
        raise Problem(f"{method} /v1/{path}: {answer['message']}")
    return answer


def machine(options: Options, *words: str, ticket: str = "") -> str:
    command = [os.path.join(os.environ["DUNLIN_CONFIGS_DIR"], "machine"), *words]
    done = subprocess.run(command, input=ticket, stdout=subprocess.PIPE, text=True, timeout=options.patience)
    if done.returncode:
        raise Problem(f"`machine {' '.join(words)}` has ended with code {done.returncode}; see the plugin's log")
    return done.stdout


def load(nodes: list[Json], options: Options, without: Json | None = None) -> float:
    """The greater of the percentages of CPU and memory that are taken, if `without` gave its work to the others."""

    def taken(node: Json, resource: str) -> int:
        used = (node.get("in_use") or {}).get(resource, 0) if options.measure == "both" else 0
        return int(max(node["reserved"][resource], used))

    def share(resource: str) -> float:
        room = sum(node["capacity"][resource] for node in nodes if node is not without)
        return float(100 * sum(taken(node, resource) for node in nodes) / room) if room else float("inf")

    return max(share("cpu_millis"), share("memory"))


def nodes_with_data(nodes: list[Json]) -> set[str]:
    """Any copy counts, since an older one may have writes that the active one lacks."""
    volumes = api("GET", "volumes")["volumes"]
    found = {copy["node"] for volume in volumes for copy in volume["copies"] + volume.get("standbys", [])}
    found |= {target.get("node") for target in api("GET", "backup-targets")["targets"]}
    # A deploy ties a service to the id of the node that has its bind mounts, and a stopped one would not be moved.
    for service in api("GET", "services")["services"]:
        placement = json.dumps(api("GET", f"services/{service['service']}")["spec"].get("placement"))
        found |= {node["id"] for node in nodes if node["id"] in placement}
    return found


class Scaler:
    def __init__(self) -> None:
        self.alerts: dict[str, str] = {}
        self.pause = 1.0
        # A restart must not cut a cool-down short.
        self.changed_at = time.monotonic()
        self.failure = ""
        self.trend, self.trend_since = "", 0.0
        # When each machine was first seen without a node in service.
        self.unused_since: dict[str, float] = {}
        # When the last drain of each node has failed. Others are tried first.
        self.stuck_at: dict[str, float] = {}

    def run(self) -> None:
        while True:
            try:
                self.alerts = self.step()
            except (Problem, OSError, ValueError, http.client.HTTPException, subprocess.TimeoutExpired) as problem:
                self.alerts, self.trend = {"failed": str(problem)}, ""
            time.sleep(self.pause)

    def step(self) -> dict[str, str]:
        """Changes at most one machine. Returns the alerts."""
        plugin = api("GET", PLUGIN)["plugin"]
        if not plugin["approved"]:
            self.trend = self.failure = ""
            return {}
        options = Options.parse(plugin["options"])
        self.pause = min(30, max(0.5, options.window / 4))
        names = machine(options, "list").split()
        nodes = [node for node in api("GET", "nodes?usage=true")["nodes"] if node["state"] != "left"]
        working = [node for node in nodes if node["state"] == "alive" and node["availability"] == "active"]
        own = [node for node in working if node["labels"].get("machine") in names]
        percent, now = load(working, options), time.monotonic()

        unused = set(names) - {node["labels"]["machine"] for node in own}
        self.unused_since = {name: self.unused_since.get(name, now) for name in unused}
        late = [name for name, since in self.unused_since.items() if now - since > options.patience]
        alerts = {name: f"the machine {name} exists but takes no work; repair or destroy it" for name in late}

        trend = "steady"
        if len(names) < options.min or (percent > options.high and len(names) <= options.max):
            trend = "up"
        elif len(names) > options.max or (percent < options.low and len(names) > options.min):
            trend = "down"
        if trend != self.trend:
            self.trend, self.trend_since, self.failure = trend, now, ""
        if now - self.trend_since >= options.window and now - self.changed_at >= options.cool_down:
            alive = sum(node["state"] == "alive" for node in nodes)
            # The next machine would probably fail to join for the same reason.
            all_joined = unused <= {node["labels"].get("machine") for node in nodes}
            if trend == "up" and len(names) == options.max:
                alerts["full"] = f"the load stays above {options.high}%, and max allows no more than {options.max}"
            # Without half of the nodes, this node is probably the one that is cut off.
            elif trend == "up" and all_joined and 2 * alive >= len(nodes):
                self.change(options, percent, None)
            elif trend == "down" and not unused and alive == len(nodes):
                spare = [node for node in own if load(working, options, without=node) <= options.high]
                if node := self.choose(spare):
                    self.change(options, percent, node)
        return alerts | ({"failed": self.failure} if self.failure else {})

    def choose(self, spare: list[Json]) -> Json | None:
        if api("GET", "replicas")["vacant"]:
            return None
        with_data = nodes_with_data(spare)
        free = [node for node in spare if node["id"] not in with_data and node["role"] == "node"]
        return min(free, key=lambda node: (self.stuck_at.get(node["id"], 0), node["replicas"]), default=None)

    def change(self, options: Options, percent: float, leaving: Json | None) -> None:
        """A failed change starts a cool-down too, and its alert lasts until the next change."""
        try:
            if leaving:
                print(f"the load is {percent:.0f}%: removing {leaving['labels']['machine']}", flush=True)
                self.remove(options, leaving)
            else:
                name = f"auto-{secrets.token_hex(4)}"
                print(f"the load is {percent:.0f}%: adding {name}", flush=True)
                request = {"uses": 1, "ttl_ms": 2000 * options.patience, "labels": {"machine": name}}
                machine(options, "add", name, ticket=api("POST", "ticket", request)["ticket"])
            self.failure = ""
        except (Problem, subprocess.TimeoutExpired) as problem:
            self.failure = str(problem)
            print(problem, flush=True)
        finally:
            self.changed_at = time.monotonic()

    def remove(self, options: Options, node: Json) -> None:
        path, name = f"nodes/{node['id']}", node["labels"]["machine"]
        api("POST", f"{path}/availability", {"availability": "drained"})
        try:
            self.wait_until_empty(options, node)
            # Data may have arrived since the choice.
            if node["id"] in nodes_with_data([node]):
                raise Problem(f"{name} stays, because it now has data")
            api("DELETE", f"{path}?reason=idle")
        except BaseException:
            self.stuck_at[node["id"]] = time.monotonic()
            api("POST", f"{path}/availability", {"availability": "active"})
            raise
        machine(options, "remove", name)

    def wait_until_empty(self, options: Options, node: Json) -> None:
        name, deadline = node["labels"]["machine"], time.monotonic() + options.patience
        while True:
            time.sleep(1)
            now = next((each for each in api("GET", "nodes")["nodes"] if each["id"] == node["id"]), None)
            if not now or now["state"] != "alive" or not api("GET", PLUGIN)["plugin"]["approved"]:
                raise Problem(f"{name} stays, because it has gone away or the plugin was disabled during its drain")
            if now["availability"] != "drained":
                raise Problem(f"{name} stays, because its drain was cancelled")
            if not now["replicas"]:
                return
            if time.monotonic() > deadline:
                raise Problem(f"{name} stays, because no other node has taken its replicas in {options.patience} s")


SCALER = Scaler()


class Handler(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"]))
        body = json.dumps({"alerts": dict(list(SCALER.alerts.items())[-16:])}).encode()
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_request(self, code: int | str = "-", size: int | str = "-") -> None:
        """Its node asks for the status every second, which would fill the log."""


if __name__ == "__main__":
    server = ThreadingHTTPServer((os.environ["HOST"], int(os.environ["PORT"])), Handler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    # In the main thread, so that an unexpected error ends the replica and Dunlin restarts it.
    SCALER.run()

"""Two hosts and a network outside them, on which calls are tried against rules."""

import functools
import json
import sys
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from harness.checks import require, until
from harness.hosts import Host, public
from harness.images import form
from harness.network import Router, internet
from harness.options import OPTIONS
from harness.paths import SUBNET, path, plug
from harness.services import address, replicas

# Answers every query for an address with its argument.
RESOLVER = """
import socket, sys
server = socket.socket(type=socket.SOCK_DGRAM)
server.bind((sys.argv[1], 53))
while True:
    query, client = server.recvfrom(512)
    end = query.index(0, 12) + 5
    is_a = query[end - 3] == 1
    record = bytes([192, 12, 0, 1, 0, 1, 0, 0, 0, 60, 0, 4]) + socket.inet_aton(sys.argv[2])
    server.sendto(query[:2] + bytes([129, 128, 0, 1, 0, is_a, 0, 0, 0, 0]) + query[12:end] + record * is_a, client)
"""

ECHO = "for p in 1 2; do socat TCP-LISTEN:$p,fork,reuseaddr PIPE & socat UDP-RECVFROM:$p,fork PIPE & done; wait"
TCP = "socat -t 5 - TCP:{host}:{port},connect-timeout=3"
UDP = "socat -t 3 - UDP:{host}:{port},readbytes=3"
NAMED, LISTED, UNLISTED = "203.0.113.1", "203.0.113.2", "203.0.113.3"

# A caller, the called service, its port, and whether the call passes.
CALLS = [
    ("web", "db", "1/tcp", True),
    ("web", "db", "2/tcp", False),
    ("web", "db", "1/udp", False),
    ("web", "db", "2/udp", True),
    ("near", "db", "1/tcp", False),
    ("near", "db", "2/tcp", True),
    ("near", "db", "2/udp", True),
    ("near", "db", "1/udp", False),
    ("other", "db", "1/tcp", False),
    ("other", "db", "2/udp", False),
    ("db", "web", "1/tcp", True),
    ("db", "web", "1/udp", True),
    ("web", "other", "2/tcp", True),
]


def service(host: str, command: str = ECHO, **rules: object) -> dict[str, Any]:
    return {
        "image": "local/tools",
        "command": ["sh", "-c", command.replace("$", "$$")],
        "stop_grace_period": "0s",
        "cap_add": ["NET_ADMIN"],
        "expose": ["1", "2", "1/udp", "2/udp"] if command.endswith(ECHO) else [],
        # Services with one image and command would be peers, whose names lead to own addresses.
        "deploy": {"endpoint_mode": "vip", "placement": {"constraints": [f"node.hostname=={host}"]}},
        "x-dunlin": rules,
    }


def deploy(host: Host, project: str, services: dict[str, Any], *flags: str, refusal: str = "") -> None:
    (file := OPTIONS.work / "rules.yaml").write_text(json.dumps({"services": services}))
    words = ["deploy", "--project-name", project, "--file", str(file), *flags]
    if refusal:
        host.refuses(refusal, *words)
    else:
        host.ask(*words)


class Lab:
    """Two hosts with engines, and a server outside the cluster with a resolver."""

    def __init__(self, *programs: str) -> None:
        self.one, self.two, self.outside = public("one"), public("two"), public("outside")
        self.hosts = {"one": self.one, "two": self.two}
        switch = Router("switch", "port-restricted", "10.7.1")
        self.plug = functools.partial(plug, switch)
        self.plug(self.one, 1)
        self.plug(self.two, 2)
        server = self.outside.uplink.address
        for each in NAMED, LISTED, UNLISTED:
            self.outside.ip(f"addr add {each}/32 dev lo")
            internet().ip(f"route add {each}/32 via {server}")
        self.outside.spawn("outside", sys.executable, "-c", RESOLVER, server, NAMED)
        self.flags = ["--upstream-dns", server]
        form([self.one, self.two], [self.one, self.two], "socat", *programs)
        for host in self.one, self.two:
            host.restart(*self.flags)
        until("both nodes are back", lambda: len(self.one.alive()) == len(self.two.alive()) == 2)
        for host in self.outside, self.one:
            host.spawn("outside", "socat", "TCP-LISTEN:7,fork,reuseaddr", "PIPE")
        self.outside.spawn("outside", "socat", "TCP-LISTEN:8,fork,reuseaddr", "PIPE")
        self.known: dict[str, Any] = {}

    def deploy(self, project: str, services: dict[str, Any]) -> None:
        deploy(self.one, project, services)
        self.known = replicas(self.one)

    def inside(self, name: str, script: str) -> str:
        replica = self.known[name]
        return self.hosts[replica["node_name"]].docker("exec", replica["workload"], "sh", "-c", script)

    def passes(self, caller: str, host: str, port: str, options: str = "") -> bool:
        number, _, protocol = port.partition("/")
        client = (UDP if protocol == "udp" else TCP).format(host=host, port=number) + options
        return self.inside(caller, f"echo hi | {client} 2>/dev/null || true") == "hi\n"

    def expect(self, when: str, calls: list[tuple[str, str, str, bool]]) -> None:
        """A call that should pass may be repeated, as a busy host is slow. One that should not, never passes."""

        def check(call: tuple[str, str, str, bool]) -> None:
            *which, wanted = call
            if wanted:
                until(f"{which} passes {when}", lambda: self.passes(*which), 30)
            else:
                require(not self.passes(*which), f"{which} has passed {when}")

        with ThreadPoolExecutor(6) as pool:
            list(pool.map(check, calls))

    def use_direct_path(self) -> None:
        self.one.ask("private-network", "add", SUBNET)
        until("the path is direct", lambda: path(self.one, self.two) == path(self.two, self.one) == "is direct")

    def by_own_address(self) -> list[tuple[str, str, str, bool]]:
        return [(caller, address(self.known[called]), port, passes) for caller, called, port, passes in CALLS]

    def explains(self, caller: str, target: str) -> bool:
        return bool(json.loads(self.one.ask("explain", caller, "--to", target, "--json"))["allowed"])

"""Containers meet the host's search domains, and the node's checks meet limits of bandwidth."""

import json
import sys
import time

import pytest

from harness.checks import require, until
from harness.hosts import Host, public
from harness.images import IMAGE, form
from harness.options import OPTIONS
from harness.services import address, replicas

pytestmark = [pytest.mark.long, pytest.mark.docker]

# Knows `ext.test` and `example.com`, and has a wildcard below `com.test`.
RESOLVER = """
import socket
server = socket.socket(type=socket.SOCK_DGRAM)
server.bind(("127.0.0.9", 53))
known = {b"\\3ext\\4test": 1, b"\\7example\\3com": 2, b"\\7example\\3com\\4test": 3}
while True:
    query, client = server.recvfrom(512)
    end = query.index(0, 12) + 5
    last = known.get(query[12 : end - 5].lower())
    record = bytes([192, 12, 0, 1, 0, 1, 0, 0, 0, 60, 0, 4, 203, 0, 113, last]) if last and query[end - 3] == 1 else b""
    head = bytes([129, 128 if last else 131, 0, 1, 0, len(record) > 0, 0, 0, 0, 0])
    server.sendto(query[:2] + head + query[12:end] + record, client)
"""


def test_search_domains() -> None:
    """a name without a dot is found in the host's search domains, which capture no other name"""
    host = public("one")
    host.spawn("resolver", sys.executable, "-c", RESOLVER)
    (file := OPTIONS.work / "resolv.conf").write_text("nameserver 127.0.0.9\nsearch lan test\n")
    host.sh(f"mount --bind {file} /etc/resolv.conf")
    form([host], [host], "getent")
    host.compose(json.dumps({"services": {"app": {"image": IMAGE, "command": ["sleep", "999"]}}}))

    def lookup(name: str) -> str:
        return host.ask("exec", "p/app", "--", "sh", "-c", f"getent ahostsv4 {name} || echo none").split()[0]

    for _also_from_the_cache in range(2):
        found = [lookup(name) for name in ("ext", "example.com", "missing")]
        require(found == ["203.0.113.1", "203.0.113.2", "none"], f"the addresses are {found}")


def test_checks_past_bandwidth(host: Host) -> None:
    """a flood that fills the queue of a limit of bandwidth fails no health check"""
    check = {"http": {"path": "/", "port": 80}, "interval": "1s", "timeout": "500ms", "retries": 2}
    web = {"image": IMAGE, "init": True, "command": ["sh", "-c", "touch /index.html; httpd -f -h /"], "expose": ["80"]}
    web["x-dunlin"] = {"bandwidth": {"in": "1mbit", "out": "1mbit"}, "liveness": check}
    host.compose(json.dumps({"services": {"web": web}}))
    before = replicas(host)["web"]
    flood = "import socket, sys, time\ns = socket.socket(type=socket.SOCK_DGRAM)\n"
    flood += "while True: s.sendto(bytes(1200), (sys.argv[1], 7)); time.sleep(0.002)"
    host.spawn("flood", sys.executable, "-c", flood, address(before))
    until("the queue is full", lambda: any(q["backlog"] > 100_000 for q in json.loads(host.sh("tc -s -json qdisc"))))
    time.sleep(8)
    after = replicas(host)["web"]
    require(after["ready"] and after["restarts"] == before["restarts"], f"the replica is {after}")

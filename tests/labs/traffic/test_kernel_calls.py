"""Calls between the containers of one host stay in the kernel."""

import json
import os
import re
import shutil
import signal
import subprocess
import time
from typing import Any

import pytest

from harness import engines
from harness.checks import repeating, require, until
from harness.hosts import Host, public
from harness.images import IMAGE, form
from harness.options import OPTIONS
from harness.rules import CALLS, Lab, service
from harness.services import replicas

pytestmark = [pytest.mark.docker, pytest.mark.packages("socat:socat")]

# Names its version and its client, and then echoes.
SERVER = "exec socat TCP-LISTEN:1,fork,reuseaddr SYSTEM:'echo $$VERSION $$SOCAT_PEERADDR; cat'"


def server(version: str, **more: object) -> dict[str, Any]:
    settings = {"image": IMAGE, "command": ["sh", "-c", SERVER], "environment": {"VERSION": version}}
    return settings | {"networks": ["back"], "init": True, "deploy": {"endpoint_mode": "vip"}} | more


def client(*networks: str) -> dict[str, Any]:
    return {"image": IMAGE, "command": ["sleep", "9999"], "networks": networks, "stop_grace_period": "0s"}


class Shop:
    """`web` has its default route in another network than `db`, and `edge` is not in that network."""

    def __init__(self) -> None:
        form([host := public("one")], [host], "socat")
        self.host = host
        self.deploy(server("1"))
        self.known = replicas(host)
        self.db = self.routes()["addresses"][0]
        self.own = self.known["web"]["addresses"]["p/back"]
        self.in_kernel()

    def deploy(self, db: dict[str, Any]) -> None:
        services = {"db": db, "web": client("a-front", "back"), "edge": client("a-front")}
        self.host.compose(json.dumps({"services": services, "networks": {"a-front": {}, "back": {"internal": True}}}))

    def routes(self) -> dict[str, Any]:
        return dict(json.loads(self.host.ask("routes", "p/db", "--json"))["services"][0])

    def call(self, caller: str = "web") -> list[str]:
        script = f"socat -t 25 - TCP:{self.db}:1,connect-timeout=3 </dev/null 2>/dev/null || true"
        return self.host.docker("exec", self.known[caller]["workload"], "sh", "-c", script).split()

    def in_kernel(self) -> None:
        """Through the proxy, the server would see the host's address."""
        until("the server sees its caller", lambda: self.call()[1:] == [self.own])

    def keep(self) -> "Kept":
        return Kept(self.host, self.known["web"]["workload"], self.db)

    def metric(self, name: str) -> int:
        found = re.search(rf'^dunlin_proxy_{name}\{{.*service="db".*\}} (\d+)', self.host.ask("metrics"), re.M)
        return int(found[1]) if found else 0


class Kept:
    def __init__(self, host: Host, container: str, address: str) -> None:
        words = ["docker", "--host", host.engine, "exec", "-i", container, "socat", "-", f"TCP:{address}:1"]
        self.client = subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)
        assert self.client.stdin and self.client.stdout
        self.input, self.output = self.client.stdin, self.client.stdout
        self.output.readline()

    def works(self, when: str) -> None:
        self.input.write(b"x" * 999 + b"\n")
        require(len(self.output.readline()) == 1000, f"the kept connection has broken {when}")


@engines.each("docker", "podman", *engines.NEWEST)
def test_kernel_calls(engine: str) -> None:
    """a call on one host outlasts the daemon and a flush, is counted, and fails in no update"""
    shop = Shop()
    host, kept = shop.host, shop.keep()
    require("calls by name: kernel" in host.ask("routes", "p/db"), "`routes` names another way")
    require(not shop.call("edge"), "a caller of another network has passed")

    counted = "connections_total", "received_bytes_total", "sent_bytes_total"
    before = [shop.metric(name) for name in counted]
    kept.works("at first")
    shop.call()
    connections, received, sent = (shop.metric(name) - then for name, then in zip(counted, before, strict=True))
    require(connections == 1 and 1000 < received < 3000 and 1000 < sent < 3000, f"{connections, received, sent}")
    until("one connection is open", lambda: shop.metric("connections_open") == 1)

    for end in signal.SIGTERM, signal.SIGKILL:
        host.daemon.send_signal(end)
        host.daemon.wait()
        kept.works("without the daemon")
        require(shop.call() == ["1", shop.own], "a new call fails without the daemon")
        require(not shop.call("edge"), "a caller of another network has passed without the daemon")
        host.start()
        until("the daemon counts the connection again", lambda: shop.metric("connections_open") == 1)
        kept.works("at the daemon's start")
    kept.input.close()

    def stays_in_kernel() -> None:
        require(shop.call() == ["1", shop.own], "a starting daemon has withdrawn the rule")

    with repeating(stays_in_kernel, 0):
        for lifetime in 0.2, 0.4, 0.7, 1.5:
            host.daemon.kill()
            host.daemon.wait()
            host.start()
            time.sleep(lifetime)
        until("the daemon answers", host.replicas)

    def answered() -> None:
        require(shop.call(), "a call has failed")

    with repeating(answered, 0), repeating(answered, 0):
        for version in "23":
            shop.deploy(server(version))
            shop.in_kernel()
        shop.deploy(server("3", **{"x-dunlin": {"max_connections": 9}}))
        until("the proxy takes the calls", lambda: shop.call()[1] != shop.own)
    require("proxy, because the service sets max_connections" in host.ask("routes", "p/db"), "`routes` gives no reason")

    shop.deploy(server("3"))
    shop.in_kernel()
    kept = shop.keep()
    host.nft("flush ruleset")
    kept.works("in a flush")
    require(shop.call() == ["3", shop.own] and not shop.call("edge"), "a flush has changed who may call")


@pytest.mark.long
def test_kernel_drain() -> None:
    """replicas share the calls, one that leaves waits for its connections, and its address leads to no other service"""
    shop = Shop()
    host, old = shop.host, shop.known["db"]["addresses"]["p/back"]
    kept = shop.keep()
    shop.deploy(server("1", deploy={"endpoint_mode": "vip", "replicas": 2}, **{"x-dunlin": {"drain": "60s"}}))
    shop.in_kernel()

    def open_by_replica() -> list[int]:
        return [each["ends"][0]["open"] for each in shop.routes()["replicas"]]

    others = [shop.keep() for _ in range(16)]
    require(open_by_replica()[1], f"the open connections are {open_by_replica()}")
    host.ask("scale", "--detach", "p/db=1")
    until("it drains", lambda: "draining" in host.ask("ps"))
    for _ in range(40):
        require(shop.call() == ["1", shop.own], "a call has failed")
    for each in kept, *others:
        each.works("while its replica drains")
        each.input.close()
    until("it stops when its connections have ended", lambda: "draining" not in host.ask("ps"), 20)

    host.ask("stop", "p/db")
    pid = host.docker("inspect", "--format", "{{.State.Pid}}", shop.known["web"]["workload"]).strip()
    rules = host.sh(f"nsenter --net=/proc/{pid}/ns/net nft list table ip dunlin-calls")
    require(old not in rules, f"a rule outlasts its replica: {rules}")


@pytest.mark.long
def test_kernel_blocked() -> None:
    """the proxy takes the calls where a firewall drops packets between containers"""
    form([host := public("one")], [host], "socat")
    host.nft("table bridge wall { chain c { type filter hook forward priority 0; ip protocol tcp drop; }; }")
    host.compose(json.dumps({"services": {"db": server("1"), "web": client("back")}, "networks": {"back": {}}}))
    until("`routes` names the reason", lambda: "a firewall may drop it" in host.ask("routes", "p/db"))
    answer = host.ask("exec", "p/web", "--", "sh", "-c", "socat -t 5 - TCP:db:1 </dev/null")
    require(answer.startswith("1 "), f"the answer is {answer}")
    host.nft("delete table bridge wall")
    until("the kernel takes over", lambda: "calls by name: kernel" in host.ask("routes", "p/db"))


# Stands for a kernel without the module nft_numgen, which only a rule for several replicas needs.
WITHOUT_NUMGEN = """#!/bin/sh
[ "$*" = "-f -" ] || exec {nft} "$@"
rules=$(cat)
case $rules in *numgen*) echo "Error: Could not process rule" >&2; exit 1 ;; esac
echo "$rules" | {nft} -f -
"""


@pytest.mark.long
def test_kernel_refuses() -> None:
    """a caller whose new rules do not load loses its old ones, and reaches a restarted replica through the proxy"""
    (tools := OPTIONS.work / "tools").mkdir()
    (tools / "nft").write_text(WITHOUT_NUMGEN.format(nft=shutil.which("nft")))
    (tools / "nft").chmod(0o755)
    os.environ["PATH"] = f"{tools}:{os.environ['PATH']}"
    shop = Shop()
    settings = "/proc/sys/net/netfilter/nf_conntrack_tcp_timeout_close_wait"
    assert int(shop.host.ask("exec", "p/web", "--", "cat", settings)) >= 3600, "a half-closed call would be forgotten"
    shop.host.ask("scale", "p/db=2")
    until("`routes` names the reason", lambda: "Could not process rule" in shop.host.ask("routes", "p/db"))
    shop.host.ask("restart", "p/db")
    version, caller = shop.call()
    assert version == "1" and caller != shop.own


# The default rules of ufw and firewalld, as far as they concern containers.
UFW = """iptables -P FORWARD DROP; iptables -P INPUT DROP; iptables -A INPUT -i lo -j ACCEPT
iptables -A INPUT -i wan -j ACCEPT; iptables -A INPUT -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT"""
FIREWALLD = """nft 'table inet firewalld { chain filter_FORWARD {
  type filter hook forward priority 10
  ct state { established, related } accept; ct status dnat accept; ct state invalid drop
  iifname "br-*" accept; iifname "dl*" accept
  reject with icmpx admin-prohibited
}; }'"""
FIREWALLS = {"flush": "true", "ufw": UFW, "firewalld": FIREWALLD}


@pytest.mark.long
@pytest.mark.also("security")
@pytest.mark.parametrize("firewall", FIREWALLS)
def test_kernel_rules(firewall: str) -> None:
    """allowed and denied calls have the same results in the kernel, also beside a firewall's rules and after a flush"""
    lab = Lab()
    if firewall != "flush":
        lab.one.sh(FIREWALLS[firewall])
        lab.one.restart(*lab.flags)
        until("the daemon answers", lab.one.nodes)
    services = {name: service("one") for name in ("web", "near", "other")}
    services["db"] = service("one", callers=["web:1/tcp", "web:2/udp", "near:2"])
    for each in services.values():
        del each["cap_add"]
    lab.deploy("p", services)
    lab.expect(f"with {firewall}", CALLS)
    until("the kernel takes TCP", lambda: all(lab.one.ask("routes", n).count("name: kernel") == 2 for n in services))
    if firewall == "flush":
        lab.one.nft("flush ruleset")
    lab.expect(f"with {firewall}", CALLS)
    tcp = [call for call in CALLS if call[2].endswith("tcp")]
    own = {name: json.loads(lab.one.ask("routes", name, "--json"))["services"][0]["addresses"][0] for name in services}
    lab.one.daemon.kill()
    lab.expect("without the daemon", [(caller, own[called], port, passes) for caller, called, port, passes in tcp])

"""Hosts of a private network use the direct path."""

import functools
import json
import os
import select
import socket
import subprocess
import time
from typing import Any

import pytest

from harness import engines
from harness.checks import require, run, until
from harness.hosts import Host, output, public
from harness.images import form
from harness.network import Namespace, Router, enter
from harness.options import OPTIONS
from harness.paths import PORT, SUBNET, path, plug, tunnelled
from harness.services import address, replicas

PROJECT = """
x-echo: &echo
  image: local/tools
  command: [sh, -c, 'head -c 3000000 /dev/urandom >/big; httpd -h /; exec nc -ll -p 7 -e cat']
  stop_grace_period: 0s
  cap_add: [NET_ADMIN, NET_RAW]
  expose: [7, 80]
x-a: &a {placement: {constraints: [node.hostname==a]}}
x-b: &b {placement: {constraints: [node.hostname==b]}}
services:
  client: {<<: *echo, deploy: *a}
  server: {<<: *echo, deploy: {<<: *b, endpoint_mode: vip}, stop_grace_period: 1s}
  odd: {<<: *echo, mac_address: "02:00:00:00:00:07", deploy: *b}
  apart: {<<: *echo, networks: [other], deploy: *a}
  apart2: {<<: *echo, networks: [other], deploy: *b}
  both: {<<: *echo, networks: [default, other], deploy: *b}
  far: {<<: *echo, deploy: {placement: {constraints: [node.hostname==%s]}}}
networks: {other: }
"""


class Lab:
    """Hosts `a` and `b` know each other by public addresses, and share a VLAN. `others` are outside it."""

    def __init__(self, *others: Host) -> None:
        self.a, self.b, self.switch = public("a"), public("b"), Router("switch", "port-restricted", "10.7.1")
        plug(self.switch, self.a, 1)
        plug(self.switch, self.b, 2)
        hosts = [self.a, self.b, *others]
        form(hosts, hosts)
        self.a.compose(PROJECT % hosts[-1].name)
        self.hosts = {host.name: host for host in hosts}
        self.known: dict[str, Any] = replicas(self.a)
        self.server = address(self.known["server"])
        self.digest = self.inside("server", "md5sum </big")
        until("the server answers", lambda: self.inside("client", f"ping -c 1 -W 1 {self.server}"))
        self.virtual = self.inside("client", "nslookup -type=a server.p.dunlin.internal.").split()[-1]
        require(self.virtual != self.server, "the name does not lead to a virtual address")

    def inside(self, name: str, script: str) -> str:
        replica = self.known[name]
        return self.hosts[replica["node_name"]].docker("exec", replica["workload"], "sh", "-c", script)

    def wait_for(self, words: str) -> float:
        pairs = (self.a, self.b), (self.b, self.a)
        return until(f"the paths say '{words}'", lambda: all(words in path(*pair) for pair in pairs))

    def declare(self) -> None:
        said = self.a.ask("private-network", "add", SUBNET)
        require("no longer encrypted" in said, f"the command says only: {said}")
        self.wait_for("is direct")

    def require_rest(self) -> None:
        """A table gets a new handle whenever it is loaded. The pings span two of the daemon's reviews."""

        def stays() -> bool:
            before = self.a.sh("nft --handle list table ip dunlin-direct").splitlines()[0]
            self.inside("client", f"ping -c 13 {self.server}")
            return bool(before == self.a.sh("nft --handle list table ip dunlin-direct").splitlines()[0])

        until("the daemon leaves its filter alone", stays, 30)

    def download(self, source: str) -> str:
        """Returns the path that has carried the file."""

        def received() -> list[int]:
            links = (json.loads(self.a.sh(f"ip -j -s link show dev {name}"))[0] for name in ("vlan", "wan"))
            return [link["stats64"]["rx"]["bytes"] for link in links]

        before = received()
        require(
            self.inside("client", f"busybox timeout 20 wget -qO- http://{source}/big | md5sum") == self.digest,
            f"a bad download from {source}",
        )
        vlan, wan = (after - first for first, after in zip(before, received(), strict=True))
        require(min(vlan, wan) < 500_000 and max(vlan, wan) > 3_000_000, f"{vlan} and {wan} bytes have arrived")
        return "direct" if vlan > wan else "quic"

    def require_path(self, expected: str) -> None:
        for source in self.server, self.virtual:
            require(self.download(source) == expected, f"a download from {source} has not used {expected}")


class Echo:
    """A connection from the client that stays open."""

    def __init__(self, lab: Lab, to: str) -> None:
        command = ["docker", "--host", lab.a.engine, "exec", "-i", lab.known["client"]["workload"], "nc", to, "7"]
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)
        self.check("at first")

    def check(self, when: str) -> None:
        assert self.process.stdin and self.process.stdout
        self.process.stdin.write(b".")
        require(select.select([self.process.stdout], [], [], 30)[0] and self.process.stdout.read(1), f"no echo {when}")


def separation(lab: Lab) -> None:
    stray = f"ip route add {lab.server} dev eth0; ping -c 1 -W 1 {lab.server} || true"
    require(" 0 packets received" in lab.inside("apart", stray), "a packet has left its network")
    require(
        not lab.inside("apart", f"busybox timeout 2 wget -qO- http://{lab.virtual}/big || true"),
        "the proxy joins networks",
    )

    def vni(name: str) -> int:
        bridge = json.loads(lab.b.sh(f"ip -j route get {address(lab.known[name])}"))[0]["dev"]
        ports = json.loads(lab.b.sh(f"ip -j -d link show master {bridge} type vxlan"))
        return int(next(filter(None, ports))["linkinfo"]["info_data"]["id"])

    def arrived() -> int:
        rows = [line.split() for line in lab.inside("server", "cat /proc/net/snmp").splitlines() if line[:4] == "Udp:"]
        return int(dict(zip(*rows, strict=True))["NoPorts"])

    plug(lab.switch, Namespace("stranger"), 9)
    pid = lab.a.docker("inspect", "--format", "{{.State.Pid}}", lab.known["apart"]["workload"]).strip()
    run("ip", "netns", "attach", "container", pid)
    client, apart = address(lab.known["client"]), address(lab.known["apart"])
    good = tunnelled(vni("server"), client, lab.server)
    for what, sender, port, packet, passes in [
        ("of a host that is no member", "stranger", 600, good, False),
        ("of a container", "container", 601, good, False),
        ("of an unprivileged program", "a", 40000, good, False),
        ("from another network", "a", 602, tunnelled(vni("server"), apart, lab.server), False),
        ("with another network's number", "a", 603, tunnelled(vni("apart2"), apart, lab.server), False),
        (
            "from another node's container",
            "a",
            604,
            tunnelled(vni("server"), address(lab.known["far"]), lab.server),
            False,
        ),
        ("as the member's kernel sends it", "a", 605, good, True),
    ]:
        before = arrived()
        enter(sender)
        with socket.socket(type=socket.SOCK_DGRAM) as udp:
            enter("internet")
            udp.bind(("", port))
            udp.sendto(packet, ("10.7.0.2", PORT))
        require((arrived() > before) == passes, f"a packet {what} {'is lost' if passes else 'has entered'}")


@pytest.mark.long
@engines.each("docker", *engines.NEWEST)
@pytest.mark.also("security")
def test_direct(engine: str) -> None:
    """a private network carries packets in the kernel, also while daemons are down, and keeps networks apart"""
    lab = Lab(outside := public("c"))
    a, b = lab.a, lab.b

    def is_clean(host: Host) -> bool:
        return "vx-" not in host.sh("ip link") and "dunlin-direct" not in host.sh("nft list tables")

    require(is_clean(a), "the direct path is on by default")
    lab.require_path("quic")
    own = Echo(lab, lab.server)
    a.refuses("public addresses", "private-network", "add", "198.51.100.0/24")
    lab.declare()
    lab.require_rest()
    a.refuses("overlaps", "private-network", "add", "10.7.0.0/16")
    print(outside.ask("private-network", "ls"), end="")
    lab.require_path("direct")
    own.check("after the declaration")
    require(is_clean(outside) and not path(a, outside), "a host outside the network has a direct path")
    for name in "far", "odd":
        lab.inside("client", f"ping -c 1 -W 5 -s 4000 {address(lab.known[name])}")
        lab.inside(name, f"ping -c 1 -W 5 -s 4000 {address(lab.known['client'])}")
    count = b.count("vlan")
    ends = lab.known["both"]["addresses"]
    for caller, network in ("client", "default"), ("apart", "other"):
        target = next(ip for name, ip in ends.items() if name.endswith(network))
        lab.inside(caller, f"ping -c 1 -W 5 -s 30000 {target}")
    require(count()[1] > 60_000, "a container with two networks is not reached directly")
    separation(lab)

    command = ["docker", "--host", a.engine, "exec", lab.known["client"]["workload"], "sh", "-c"]
    script = f"ping -q -i 0.02 {lab.server} & until [ -e /done ]; do sleep 0.1; done; kill -INT $!; wait"
    pings = subprocess.Popen([*command, script], stdout=subprocess.PIPE, text=True)

    def is_down(name: str) -> bool:
        return bool(outside.nodes()[name]["state"] == "down")

    for host in a, b:
        if host is b:
            host.daemon.kill()
        host.stop()
        until(f"{host.name} is marked down", functools.partial(is_down, host.name))
        # Without its ARP cache, the client also needs an answer that the daemon gave on QUIC.
        lab.inside("client", "ip neigh flush dev eth0")
        require(lab.download(lab.server) == "direct", f"no direct path while {host.name} is down")
        own.check(f"while {host.name} is down")
        host.start()
        until(f"{host.name} is back", lambda: len(a.alive()) == len(b.alive()) == 3)
        lab.wait_for("is direct")
    until("the proxy uses the direct path again", lambda: lab.download(lab.virtual) == "direct")
    lab.inside("client", "touch /done")
    summary = next(line for line in pings.communicate(timeout=30)[0].splitlines() if "transmitted" in line)
    print(f"  through both restarts: {summary}")
    # The last ping may be under way.
    require(int(summary.split()[0]) - int(summary.split()[3]) <= 1, "packets were lost")

    def is_connected() -> bool:
        rows = lab.inside("client", "netstat -tn").splitlines()
        return any(f"{lab.virtual}:7 " in row and "ESTABLISHED" in row for row in rows)

    _proxied = Echo(lab, lab.virtual)
    require(is_connected(), "the client does not list its connection")
    a.ask("private-network", "rm", SUBNET)
    until("devices and rules are gone", lambda: is_clean(a) and is_clean(b))
    lab.require_path("quic")
    own.check("after the end of the declaration")
    until("the proxy resets its direct connection", lambda: not is_connected(), 10)
    a.refuses("not a private network", "private-network", "rm", SUBNET)


@pytest.mark.long
@engines.each("docker", *engines.NEWEST)
def test_direct_faults(engine: str) -> None:
    """a direct path falls back to QUIC while its port is blocked or its MTU too small, and returns"""
    lab = Lab()
    a, b = lab.a, lab.b
    lab.declare()
    own = Echo(lab, lab.server)
    block = f"table ip wall {{ chain c {{ type filter hook input priority -20; udp dport {PORT} drop; }}; }}"
    for place, fault, mend, words in [
        (b, f"nft '{block}'", "nft delete table ip wall", f"port {PORT}"),
        (lab.switch, "ip link set port2 mtu 1300", "ip link set port2 mtu 1500", "MTU"),
    ]:
        place.sh(fault)
        away = lab.wait_for(words)
        lab.require_path("quic")
        own.check("on QUIC")
        place.sh(mend)
        print(f"  '{words}': QUIC after {away:.1f} s, direct again after {lab.wait_for('is direct'):.1f} s")
        lab.require_path("direct")
        own.check("on the direct path again")

    # As in a WireGuard network, the hosts know that the MTU is small.
    for host in a, b:
        host.ip("link set dev vlan mtu 1420")
    lab.require_path("direct")

    b.nft(block)
    doctor = f"{b.binary} --host {b.api} doctor"
    said = b.sh(f"{doctor} --json || true")
    require(f"keeps the private network {SUBNET} from port {PORT}/udp" in said, f"doctor says {said}")
    b.sh(f"{doctor} --fix || true")
    require(f"ip saddr {SUBNET} udp dport {PORT} accept" in b.sh("nft list table ip wall"), "the port stays closed")
    b.nft("delete table ip wall")

    b.nft("delete table ip dunlin-direct")
    until("the filter is restored", lambda: b.sh("nft list table ip dunlin-direct"))
    lab.wait_for("is direct")

    proxied = Echo(lab, lab.virtual)
    require("240.7.0.1:" in lab.inside("server", "netstat -tn"), "the proxy has not connected directly")
    # The only replica of a service would not wait for its connections.
    a.ask("scale", "p/server=2")
    a.ask("restart", "--detach", "p/server")

    def is_draining() -> bool:
        first = lab.known["server"]["workload"]
        return not any(each["ready"] and each.get("workload") == first for each in json.loads(a.ask("ps", "--json")))

    until("the replica drains", is_draining)
    # Without the connection, the replica would have ended by now.
    time.sleep(4)
    proxied.check("while its replica drains")

    b.ask("leave", "--force")
    until("a host that has left has no device", lambda: "vx-" not in b.sh("ip link"))


@pytest.mark.long
@pytest.mark.docker
def test_direct_refused() -> None:
    """status names a node whose nft refuses the rules of the direct path, until it takes them"""
    lab = Lab()
    (programs := OPTIONS.work / "programs").mkdir()
    (nft := programs / "nft").write_text("#!/bin/sh\ncat >/dev/null; echo 'Error: syntax error' >&2; exit 1\n")
    nft.chmod(0o755)
    lab.b.environment.append(f"PATH={programs}:{os.environ['PATH']}")
    lab.b.restart()
    lab.a.ask("private-network", "add", SUBNET)
    title = f"node b cannot use the private network {SUBNET}"
    until("status names the node", lambda: title in output(lab.a, "status"))
    lab.a.refuses("`nft` refuses its rules: Error: syntax error", "status")
    nft.unlink()
    lab.wait_for("is direct")
    until("the incident has ended", lambda: title not in lab.a.ask("status"))

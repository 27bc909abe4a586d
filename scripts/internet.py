"""An internet with homes, routers and Dunlin hosts, made of network namespaces, for `scripts/sites` and `copies`."""

import argparse
import contextlib
import ctypes
import ipaddress
import itertools
import json
import os
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

CLONE_NEWNET = 0x40000000
LIBC = ctypes.CDLL(None, use_errno=True)
NUMBERS = itertools.count(1)
PORTS = itertools.count(8001)
OPTIONS = argparse.Namespace()

# Echoes bytes, or sends without end after a "B".
STREAM = """
import os, socketserver
class Handler(socketserver.BaseRequestHandler):
    def handle(self):
        while byte := self.request.recv(1):
            while byte == b"B":
                self.request.sendall(bytes(1 << 18))
            self.request.sendall(byte)
socketserver.ThreadingTCPServer.request_queue_size = 512
socketserver.ThreadingTCPServer(("", int(os.environ["PORT"])), Handler).serve_forever()
"""

INTERNET = """table inet internet {
  set cut { type ifname; }
  set local { type ipv4_addr; flags interval; elements = { 10.0.0.0/8, 100.64.0.0/10, 172.16.0.0/12, 192.168.0.0/16 }; }
  chain in { type filter hook prerouting priority 0; iifname @cut drop; ip daddr @local drop; ip saddr @local drop; }
  chain out { type filter hook postrouting priority 0; oifname @cut drop; }
}"""

# Without the input chain, an unsolicited packet would leave a conntrack entry that takes the port from the host.
ROUTER = """flush ruleset
table inet filter {
  set used { type inet_service; flags dynamic, timeout; timeout 2m; }
  chain miniupnpd {}
  chain prerouting_miniupnpd {}
  chain postrouting_miniupnpd {}
  chain input {
    type filter hook input priority 0; policy drop
    iifname != wan accept; ct state established,related accept
    icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } accept
  }
  chain forward {
    type filter hook forward priority 0; policy drop
    iifname lan %(outgoing)s accept
    ct state established,related accept; ct status dnat accept
  }
  chain prerouting { type nat hook prerouting priority -100; jump prerouting_miniupnpd; %(incoming)s }
  chain postrouting {
    type nat hook postrouting priority 100; jump postrouting_miniupnpd
    oifname wan meta nfproto ipv4 masquerade %(ports)s
  }
}"""

POWER_OFF = """table inet off {
  chain in { type filter hook input priority 0; policy drop; }
  chain out { type filter hook output priority 0; policy drop; }
}"""


class Failure(Exception):
    pass


def require(holds: object, problem: str) -> None:
    if not holds:
        raise Failure(problem)


def until(what: str, holds: Callable[[], object], seconds: float = 60) -> float:
    """Returns the seconds it waited."""
    begun, error = time.monotonic(), ""
    while time.monotonic() - begun < seconds:
        try:
            if holds():
                return time.monotonic() - begun
            error = ""
        except (Failure, OSError) as problem:
            error = f": {problem}"
        time.sleep(0.05)
    raise Failure(f"timed out after {seconds} s waiting until {what}{error}")


def run(*words: str, stdin: str = "") -> str:
    try:
        done = subprocess.run(words, input=stdin, capture_output=True, text=True, timeout=60)
    except subprocess.TimeoutExpired as error:
        raise Failure(str(error)) from None
    require(done.returncode == 0, f"`{' '.join(words)}` failed: {done.stderr.strip()}")
    return done.stdout


def enter(namespace: str) -> None:
    """Moves the calling thread to a network namespace."""
    with open(f"/run/netns/{namespace}") as file:
        require(LIBC.setns(file.fileno(), CLONE_NEWNET) == 0, f"cannot enter {namespace}")


class Namespace:
    def __init__(self, name: str, *, router: bool = False) -> None:
        self.name = name
        self.inside = ["nsenter", f"--net=/run/netns/{name}"]
        if name != "internet":
            run("ip", "netns", "add", name)
        settings = {"ipv4/ip_forward": router, "ipv6/conf/all/forwarding": router, "ipv6/conf/default/accept_dad": 0}
        self.sh("; ".join(f"echo {value:d} >/proc/sys/net/{key}" for key, value in settings.items()))
        self.ip("link set lo up")

    def sh(self, script: str) -> str:
        return run(*self.inside, "sh", "-ec", script)

    def ip(self, *commands: str) -> None:
        run(*self.inside, "ip", "-batch", "-", stdin="\n".join(commands) + "\n")

    def wait_for(self, device: str) -> None:
        """The kernel notices a carrier up to a second late, and a lost ARP request would add that to a figure."""
        until(f"{device} of {self.name} is up", lambda: "state DOWN" not in self.sh(f"ip link show {device}"))

    def nft(self, rules: str) -> None:
        run(*self.inside, "nft", "-f", "-", stdin=rules + "\n")

    def spawn(self, log: str, *words: str) -> subprocess.Popen[bytes]:
        with (OPTIONS.work / f"{log}.log").open("a") as file:
            return subprocess.Popen([*self.inside, *words], stdin=subprocess.PIPE, stdout=file, stderr=file)

    def connect(self, port: int, address: str = "127.0.0.1", timeout: float = 2) -> socket.socket:
        enter(self.name)
        try:
            return socket.create_connection((address, port), timeout)
        finally:
            enter("internet")

    def count(self, device: str) -> Callable[[], tuple[int, int]]:
        """Returns a function that reads the packets and IP bytes that have arrived on the device since now."""
        table = f"inet count_{device}"
        self.nft(f"table {table} {{ chain c {{ type filter hook prerouting priority -500; iif {device} counter; }}; }}")

        def read() -> tuple[int, int]:
            words = self.sh(f"nft list table {table}").split()
            return int(words[words.index("packets") + 1]), int(words[words.index("bytes") + 1])

        return read


class Uplink:
    """A wire from the internet to the device `wan` of a namespace. `loss` is a percentage of each direction."""

    def __init__(self, end: Namespace, network: str, *, ipv6: bool = False, rtt: float = 0, loss: float = 0) -> None:
        self.number = number = next(NUMBERS)
        self.internet: Namespace = OPTIONS.internet
        self.end, self.device = end, f"up{number}"
        gateway, self.address = (str(ipaddress.ip_address(f"{network}.{last}") + 4 * number) for last in (1, 2))
        if rtt:
            self.delay(rtt, loss)
        else:
            self.internet.ip(f"link add {self.device} type veth peer name wan netns {end.name}")
        self.internet.ip(f"addr add {gateway}/30 dev {self.device}", f"link set {self.device} up")
        end.ip(f"addr add {self.address}/30 dev wan", "link set wan up", f"route add default via {gateway}")
        for namespace, device in self.ends():
            namespace.wait_for(device)
        if ipv6:
            net = f"2001:db8:{number}:"
            self.internet.ip(f"addr add {net}:1/64 dev {self.device}", f"route add {net}1::/64 via {net}:2")
            end.ip(f"addr add {net}:2/64 dev wan", f"route add ::/0 via {net}:1")

    def delay(self, rtt: float, loss: float) -> None:
        taps = [self.device, f"down{self.number}"]
        for tap in taps:
            self.internet.spawn("vde", "vde_switch", "--hub", "--sock", f"/run/{tap}", "--tap", tap)
        ready = "; ".join(f"test -S /run/{tap}/ctl; ip link show {tap}" for tap in taps)
        until("vde_switch runs", lambda: self.internet.sh(ready))
        plugs = ":".join(f"/run/{tap}" for tap in taps)
        self.internet.spawn("vde", "wirefilter", "-v", plugs, "-d", str(rtt / 2), "-l", str(loss))
        self.internet.ip(f"link set {taps[1]} netns {self.end.name} name wan")

    def ends(self) -> list[tuple[Namespace, str]]:
        return [(self.internet, self.device), (self.end, "wan")]

    def cut(self, cut: bool = True) -> None:
        self.internet.nft(f"{'add' if cut else 'delete'} element inet internet cut {{ {self.device} }}")

    def limit(self, rate: str | None) -> None:
        for end, device in self.ends():
            bucket = f"tc qdisc replace dev {device} root tbf rate {rate} burst 256kb latency 20ms"
            end.sh(bucket if rate else f"tc qdisc del dev {device} root")

    def count(self) -> Callable[[], int]:
        """Returns a function that reads the IP bytes of both directions since now."""
        for end, device in self.ends():
            # A batch of segments would count as one packet with one header.
            end.ip(f"link set {device} gso_max_segs 1")
        counters = [end.count(device) for end, device in self.ends()]
        return lambda: sum(read()[1] for read in counters)


class Router(Namespace):
    def __init__(self, name: str, kind: str, network: str = "192.168.1") -> None:
        super().__init__(name, router=True)
        self.network, self.numbers = network, itertools.count(10)
        self.ip("link add lan type bridge mcast_snooping 0", f"addr add {network}.1/24 dev lan", "link set lan up")
        # With br_netfilter loaded, packets within the LAN would pass the router's rules and counters.
        self.sh("for file in /proc/sys/net/bridge/bridge-nf-call-*; do [ ! -e $file ] || echo 0 >$file; done")
        self.become(kind)

    def become(self, kind: str) -> None:
        rules = {"outgoing": "", "incoming": "", "ports": "fully-random" if kind == "symmetric" else ""}
        if kind == "closed":
            rules["outgoing"] = "tcp dport 443"
        if kind == "full-cone":
            rules["outgoing"] = "update @used { th sport }"
            rules["incoming"] = f"iifname wan udp dport @used dnat ip to {self.network}.10;"
        self.nft(ROUTER % rules)

    def attach(self, end: Namespace) -> None:
        number = next(self.numbers)
        port = f"port{number}"
        self.ip(f"link add {port} type veth peer name wan netns {end.name}", f"link set {port} master lan up")
        address = f"addr add {self.network}.{number}/24 dev wan"
        end.ip(address, "link set wan up", f"route add default via {self.network}.1")
        for namespace, device in (end, "wan"), (self, port), (self, "lan"):
            namespace.wait_for(device)


class Host(Namespace):
    uplink: Uplink
    router: Router
    daemon: subprocess.Popen[bytes]

    def __init__(self, name: str) -> None:
        super().__init__(name)
        self.api = f"unix://{OPTIONS.work}/{name}/api.sock"
        self.binary = OPTIONS.binary
        self.engine = ""

    def start_engine(self) -> None:
        """Gives the host a dockerd of its own."""
        folder = OPTIONS.work / f"{self.name}-engine"
        self.engine = f"unix://{folder}.sock"
        places = ["--data-root", f"{folder}/data", "--exec-root", f"{folder}/exec", "--pidfile", f"{folder}.pid"]
        self.spawn(folder.name, "dockerd", *places, "--host", self.engine)
        until(f"the engine of {self.name} answers", lambda: self.docker("info"))

    def docker(self, *words: str) -> str:
        return run("docker", "--host", self.engine, *words)

    def start(self, *flags: str) -> None:
        self.nft("add table inet off; delete table inet off")
        own = ["--name", self.name, "--data-dir", str(OPTIONS.work / self.name), "--api", self.api]
        own += ["--runtime", "docker" if self.engine else "process", "--no-mdns"]
        self.daemon = self.spawn(self.name, "env", f"DOCKER_HOST={self.engine}", self.binary, "up", *own, *flags)

    def stop(self) -> None:
        self.daemon.terminate()
        until(f"{self.name} stops", lambda: self.daemon.poll() is not None)

    def restart(self, *flags: str) -> None:
        self.stop()
        self.start(*flags)

    def power_off(self) -> None:
        self.nft(POWER_OFF)
        # The lab's process namespace holds only what this script started.
        while pids := {int(pid) for pid in run("ip", "netns", "pids", self.name).split()} - {os.getpid()}:
            for pid in pids:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)

    def ask(self, *words: str) -> str:
        return run(OPTIONS.binary, "--host", self.api, *words)

    def refuses(self, expected: str, *words: str) -> None:
        done = subprocess.run([OPTIONS.binary, "--host", self.api, *words], capture_output=True, text=True)
        said = done.stdout + done.stderr
        require(done.returncode != 0 and expected in said, f"`{' '.join(words)}` ended with {done.returncode}: {said}")

    def log(self) -> str:
        return str((OPTIONS.work / f"{self.name}.log").read_text())

    def nodes(self) -> dict[str, Any]:
        return {node["name"]: node for node in json.loads(self.ask("nodes", "--json"))}

    def alive(self) -> set[str]:
        return {name for name, node in self.nodes().items() if node["state"] == "alive"}

    def path(self, other: "Host") -> dict[str, Any]:
        return self.nodes().get(other.name, {}).get("path") or {}

    def zone(self, other: "Host") -> str | None:
        labels: dict[str, str] = self.nodes()[other.name]["labels"]
        return labels.get("zone")

    def replicas(self) -> set[tuple[str, str, int]]:
        """The service, node and epoch of each ready replica. A move raises the epoch."""
        ready = [each for each in json.loads(self.ask("ps", "--json")) if each["ready"]]
        return {(each["service"].split("/")[-1], each["node_name"], each["epoch"]) for each in ready}

    def deploy(self, name: str, *flags: str, on: "Host | None" = None, stream: bool = False) -> int:
        """Creates a service, pinned if `on` is given, and returns its published port."""
        port = next(PORTS)
        pin = ["--constraint", f"node.hostname=={on.name}"] if on else []
        command = [sys.executable, "-c", STREAM] if stream else [OPTIONS.binary, "whoami"]
        self.ask("run", "--detach", "--name", name, "--publish", f"{port}:80", *pin, *flags, "--", *command)
        return port

    def compose(self, text: str, *flags: str) -> None:
        """Deploys a Compose file as the project `p`."""
        (file := OPTIONS.work / "compose.yaml").write_text(text)
        self.ask("deploy", "--project-name", "p", "--file", str(file), *flags)

    def whoami(self, port: int) -> str:
        with self.connect(port) as connection:
            return answering_node(connection, "localhost")

    def echo(self, port: int) -> bool:
        with self.connect(port) as connection:
            connection.sendall(b".")
            return connection.recv(1) == b"."


def answering_node(connection: socket.socket, name: str) -> str:
    connection.sendall(f"GET / HTTP/1.0\r\nHost: {name}\r\n\r\n".encode())
    head, _, body = connection.makefile("rb").read().partition(b"\r\n\r\n")
    require(b" 200 " in head[:16] and body.rstrip().endswith(b"}"), f"the answer is {head[:40]!r}")
    return str(json.loads(body)["node"])


def create_internet() -> None:
    """Makes the caller's new network namespace the internet. The caller needs a mount namespace of its own."""
    run("mount", "-t", "tmpfs", "run", "/run")
    run("ip", "netns", "attach", "internet", str(os.getpid()))
    OPTIONS.internet = Namespace("internet", router=True)
    OPTIONS.internet.nft(INTERNET)
    OPTIONS.internet.ip("route add blackhole 0.0.0.0/0", "route add blackhole ::/0")


def public(name: str, *, ipv6: bool = False, rtt: float = 0) -> Host:
    host = Host(name)
    host.uplink = Uplink(host, "198.51.100", ipv6=ipv6, rtt=rtt)
    return host


def home(name: str, kind: str, *, ipv6: bool = False, mapping: str = "", rtt: float = 0, loss: float = 0) -> Host:
    """`kind` is full-cone, port-restricted, symmetric, carrier or closed; `mapping` is upnp or natpmp (with PCP)."""
    host = Host(name)
    host.router = outer = Router(f"{name}-router", kind)
    host.router.attach(host)
    if kind == "carrier":
        outer = Router(f"{name}-carrier", "port-restricted", "100.64.0")
        outer.attach(host.router)
    # miniupnpd maps no ports on a documentation address, so its routers use the next network.
    host.uplink = Uplink(outer, "203.0.114" if mapping else "203.0.113", ipv6=ipv6, rtt=rtt, loss=loss)
    if ipv6:
        net = f"2001:db8:{host.uplink.number}:1:"
        host.router.ip(f"addr add {net}:1/64 dev lan")
        host.ip(f"addr add {net}:10/64 dev wan", f"route add ::/0 via {net}:1")
    if mapping:
        lines = [f"enable_{each}={'yes' if each == mapping else 'no'}" for each in ("upnp", "natpmp")]
        lines += ["ext_ifname=wan", "listening_ip=lan", "secure_mode=yes", "ipv6_disable=yes"]
        lines += ["upnp_table_name=filter", "upnp_nat_table_name=filter", "uuid=00000000-0000-4000-8000-000000000001"]
        Path(f"/run/{name}.conf").write_text("\n".join(lines) + "\n")
        host.router.spawn(f"{name}-router", "miniupnpd", "-d", "-f", f"/run/{name}.conf", "-P", f"/run/{name}.pid")
        until("miniupnpd listens", lambda: host.router.sh("ss -Hlun"))
    return host


def beside(first: Host, name: str) -> Host:
    host = Host(name)
    host.router, host.uplink = first.router, first.uplink
    host.router.attach(host)
    return host


def report(what: str, figure: str) -> None:
    print(f"  {what:<66} {figure}", flush=True)


def found(first: Host) -> str:
    """Starts a cluster and returns its ticket."""
    first.start()
    until(f"{first.name} answers", first.nodes)
    return first.ask("ticket", "--role", "admin", "--uses", "99").split()[-1]


def all_alive(*hosts: Host) -> float:
    names = {host.name for host in hosts}

    def wait(host: Host) -> float:
        return until(f"{host.name} sees all nodes alive", lambda: host.alive() >= names)

    return sum(map(wait, hosts))


def cluster(first: Host, *others: Host) -> str:
    ticket = found(first)
    for host in others:
        host.start("--join", ticket)
    all_alive(first, *others)
    return ticket

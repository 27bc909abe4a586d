"""An internet with routers and links, made of network namespaces."""

import ctypes
import functools
import ipaddress
import itertools
import socket
import subprocess
from collections.abc import Callable
from pathlib import Path

from harness.checks import require, run, until
from harness.options import OPTIONS

CLONE_NEWNET = 0x40000000
LIBC = ctypes.CDLL(None, use_errno=True)
NUMBERS = itertools.count(1)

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


@functools.cache
def internet() -> Namespace:
    """The lab's own network namespace, which becomes a router when the first host or server needs it."""
    namespace = Namespace("internet", router=True)
    namespace.nft(INTERNET)
    namespace.ip("route add blackhole 0.0.0.0/0", "route add blackhole ::/0")
    return namespace


class Uplink:
    """A wire from the internet to the device `wan` of a namespace. `loss` is a percentage of each direction."""

    def __init__(self, end: Namespace, network: str, *, ipv6: bool = False, rtt: float = 0, loss: float = 0) -> None:
        self.number = number = next(NUMBERS)
        self.internet = internet()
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


def resolve(name: str, address: str) -> None:
    """Adds a name to the /etc/hosts of the lab's own mount namespace."""
    (file := OPTIONS.work / f"hosts-{name}").write_text(f"{Path('/etc/hosts').read_text()}\n{address} {name}\n")
    run("mount", "--bind", str(file), "/etc/hosts")

"""Rules must hold where a packet filter is absent or behind."""

import contextlib
import json
import socket
import subprocess
import threading
from collections.abc import Iterator

import pytest

from harness.checks import report, require, run, until
from harness.forge import ADDRESS, Forge
from harness.hosts import Host, output
from harness.network import Namespace, enter
from harness.options import OPTIONS
from harness.paths import PORT, tunnelled
from harness.registry import Registry
from harness.rules import LISTED, NAMED, UNLISTED, Lab, deploy, service
from harness.services import address
from harness.tokens import Token, expect, repository


def reload_firewall(host: Host) -> None:
    """Does what nftables.service does, and gives the engine its rules back, so that NAT works."""
    host.sh('saved=$(iptables-save); nft flush ruleset; echo "$saved" | iptables-restore')


def at_closed_ports(snmp: str) -> int:
    rows = [line.split() for line in snmp.splitlines() if line.startswith("Udp:")]
    return int(dict(zip(*rows, strict=True))["NoPorts"])


@contextlib.contextmanager
def flood(streams: list[tuple[str, tuple[str, int], bytes]]) -> Iterator[None]:
    """Sends each datagram from its namespace to its target, every millisecond."""
    sockets, done = [], threading.Event()
    for number, (sender, _, _) in enumerate(streams):
        enter(sender)
        sockets.append(udp := socket.socket(type=socket.SOCK_DGRAM))
        enter("internet")
        udp.bind(("", 600 + number))
        udp.setblocking(False)

    def send() -> None:
        while not done.wait(0.001):
            for udp, (_, target, data) in zip(sockets, streams, strict=True):
                with contextlib.suppress(OSError):
                    udp.sendto(data, target)

    (thread := threading.Thread(target=send)).start()
    try:
        yield
    finally:
        done.set()
        thread.join()
        for udp in sockets:
            udp.close()


@pytest.mark.long
@pytest.mark.docker
@pytest.mark.also("security")
@pytest.mark.packages("socat:socat", "iperf3:iperf3")
def test_flush() -> None:
    """no forbidden packet passes after `nft flush ruleset`, with or without the daemon, and allowed calls return"""
    lab = Lab()
    one, two = lab.one, lab.two
    services = {
        "db": service("one", callers=["web:1", "web:9"]),
        "web": service("two"),
        "other": service("one"),
        "app": service("one", egress=[f"{LISTED}:7", "api.example.com:7"], bandwidth="50mbit"),
    }
    mirror = service("one", "socat TCP-LISTEN:3,fork,reuseaddr SYSTEM:'echo $SOCAT_PEERADDR'", callers=[])
    services["mirror"] = {**mirror, "ports": ["9003:3"]}
    lab.deploy("p", services)
    lab.deploy("q", {"free": service("one")})
    lab.use_direct_path()
    db, web, other = (address(lab.known[name]) for name in ("db", "web", "other"))
    require(lab.passes("app", "api.example.com", "7"), "a listed name is closed")
    allowed = [("web", db, "1", True), ("web", "db", "1", True), ("app", LISTED, "7", True), ("app", NAMED, "7", True)]
    denied = [("other", db, "1", False), ("web", db, "2", False), ("app", UNLISTED, "7", False)]
    denied += [("app", one.uplink.address, "7", False)]

    for name in "other", "app", "free":
        pid = one.docker("inspect", "--format", "{{.State.Pid}}", lab.known[name]["workload"]).strip()
        run("ip", "netns", "attach", name, pid)
    lab.plug(Namespace("stranger"), 9)
    links = json.loads(one.sh("ip -j -d link show type vxlan"))
    vni = next(filter(None, links))["linkinfo"]["info_data"]["id"]
    streams = [
        ("other", (db, 9), b"x"),
        ("app", (UNLISTED, 9), b"x"),
        ("stranger", ("10.7.0.1", PORT), tunnelled(vni, web, db)),
        ("stranger", ("10.7.0.1", PORT), tunnelled(vni, web, other)),
        # NAT would make this one a packet of the host.
        ("free", ("10.7.0.2", PORT), tunnelled(vni, other, web)),
    ]

    def arrived() -> dict[str, int]:
        texts = {name: lab.inside(name, "cat /proc/net/snmp") for name in ("db", "other", "web")}
        texts["outside"] = lab.outside.sh("cat /proc/net/snmp")
        return {name: at_closed_ports(text) for name, text in texts.items()}

    def is_restored() -> bool:
        return one.sh("nft list tables").count(" dunlin-") == 4

    before, waits = arrived(), []
    with flood(streams):
        for _ in range(5):
            reload_firewall(one)
            waits.append(until("the tables are restored", is_restored))
    report("the tables are back after", ", ".join(f"{wait:.2f} s" for wait in waits))
    require(arrived() == before, f"forbidden packets have arrived: {before}, then {arrived()}")
    require(sorted(waits)[2] < 2, "the daemon has not noticed the flushes")
    lab.expect("after a flush", allowed + denied)

    one.daemon.kill()
    with flood(streams):
        reload_firewall(one)
        lab.expect("without daemon and tables", [*denied, ("free", UNLISTED, "7", True)])
    require(arrived() == before, f"forbidden packets have arrived without the daemon: {before}, then {arrived()}")
    one.start(*lab.flags)
    lab.expect("after the daemon's start", allowed + denied)
    call = f"socat -u TCP:{one.uplink.address}:9003 -"
    until("a replica sees its client again", lambda: lab.outside.sh(call).strip() == lab.outside.uplink.address, 20)

    for each in services.values():
        each["x-dunlin"] = {}
    deploy(one, "p", services, "--accept", "open-route")
    one.ask("private-network", "rm", "10.7.0.0/24")
    until("no table is left", lambda: all("dunlin-" not in host.sh("nft list tables") for host in (one, two)))
    until("no routing rule is left", lambda: str(PORT) not in one.sh("ip rule"))
    lab.expect("without rules", [(*call[:3], True) for call in denied])
    with flood(streams[:2]):
        until("the same packets arrive now", lambda: all(arrived()[name] > before[name] for name in ("db", "outside")))


@pytest.mark.long
@pytest.mark.docker
@pytest.mark.packages("socat:socat", "iperf3:iperf3")
def test_quiet_rules() -> None:
    """rules that work fail no check of `doctor`"""
    lab = Lab()
    services = {"db": service("one", callers=[], bandwidth="8mbit"), "web": service("two")}
    for each in services.values():
        # A container that may change its network sends no test packets.
        del each["cap_add"]
    lab.deploy("p", services)
    lab.expect("at first", [("web", address(lab.known["db"]), "1", False)])
    for host in lab.hosts.values():
        checks = {each["name"]: each for each in json.loads(output(host, "doctor", "--json"))}
        require(checks["test packets"]["status"] == "ok", str(checks["test packets"]))


@pytest.mark.long
@pytest.mark.docker
@pytest.mark.also("security")
@pytest.mark.packages("socat:socat", "iperf3:iperf3")
def test_unconfirmed() -> None:
    """a command that tightens rules succeeds only when all nodes with replicas enforce them"""
    lab = Lab()
    one, two = lab.one, lab.two
    services = {"app": service("two", egress=[LISTED, UNLISTED])}
    lab.deploy("p", services)
    lab.expect("at first", [("app", UNLISTED, "7", True)])
    services["app"]["x-dunlin"] = {"egress": [LISTED]}
    deploy(one, "p", services)
    require(UNLISTED not in two.sh("nft list ruleset"), "the deploy has ended before the node had its rules")

    two.daemon.kill()
    tighten = ["namespace", "set", "p", "--max-egress", "none"]
    for _ in "changed", "unchanged":
        done = subprocess.run([OPTIONS.binary, "--host", one.api, *tighten], capture_output=True, text=True)
        require(done.returncode == 4 and "do not hold yet on two" in done.stderr, f"it says {done}")
    two.start(*lab.flags)
    until("the node is back", lambda: len(one.alive()) == 2)
    one.ask(*tighten)
    require(not lab.passes("app", LISTED, "7"), "the command has ended before the node had its rules")


@pytest.mark.long
@pytest.mark.docker
@pytest.mark.also("security", "git")
def test_ceiling(forge: Forge, host: Host) -> None:
    """a namespace's egress ceiling binds the fetches, builds and alerts that a node performs for it"""
    host.restart("--api-listen", f"{host.uplink.address}:7443")
    until("the daemon answers", host.alive)
    enter(host.name)
    base = Registry(port=5000).push("base:1", "1")
    enter("internet")
    blog = Token(host, "blog", "operator:blog")
    forge.gate.set()

    def commit(step: str) -> None:
        web = {"build": {"dockerfile_inline": f"FROM {base}\n{step}", "network": "default"}}
        forge.push("next", compose=json.dumps({"services": {"web": web}}))

    host.ask("namespace", "set", "blog", "--max-egress", "none")
    commit("COPY www /www")
    repository(blog)
    expect(blog.tries(f"-n blog alert add ops http://{ADDRESS}/alerts"))
    sync, alert = "-n blog git sync blog", "-n blog alert test ops"
    for words in sync, alert:
        expect(blog.tries(words), "egress ceiling", words)
    require(forge.messages == 0, "an alert has passed the ceiling")

    host.ask("namespace", "set", "blog", "--max-egress", f"{ADDRESS}:443,{ADDRESS}:80")
    for words in sync, alert:
        expect(blog.tries(words), "", words)
    commit(f'RUN ["/busybox", "wget", "-O", "/got", "http://{ADDRESS}/gate"]')
    expect(blog.tries(sync), "It had no network")
    require(not forge.at_gate.is_set(), "a build has called out")
    host.ask("namespace", "set", "blog", "--max-egress", "any")
    expect(blog.tries(sync))
    require(forge.at_gate.is_set(), "the build has not run")

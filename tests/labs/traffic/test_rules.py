"""The rules of calls and the limits of bandwidth."""

import json
from typing import Any

import pytest

from harness import engines
from harness.checks import require, until
from harness.options import OPTIONS
from harness.paths import path
from harness.rules import CALLS, ECHO, LISTED, NAMED, TCP, UNLISTED, Lab, deploy, service
from harness.services import address, replicas


def shop() -> dict[str, Any]:
    return {
        "db": service("one", callers=["web:1/tcp", "web:2/udp", "near:2", "q/probe:1"], egress=[])
        | {"networks": {"default": {"aliases": ["store"]}}},
        "web": service("two"),
        "near": service("one"),
        "other": service("one"),
    }


@engines.each("docker", *engines.NEWEST)
@pytest.mark.also("security")
@pytest.mark.packages("socat:socat", "iperf3:iperf3")
def test_callers(engine: str) -> None:
    """a table of calls gives the same result by the proxy, by own addresses and on the direct path"""
    lab, services = Lab(), shop()
    lab.deploy("p", services)
    lab.deploy("q", {"probe": service("two"), "stranger": service("two")})
    lab.expect("through the proxy", CALLS)
    lab.expect("by own addresses", lab.by_own_address())
    foreign = [("probe", "db.p", "1", True), ("probe", "db.p", "2", False), ("stranger", "db.p", "1", False)]
    lab.expect("from another namespace", [*foreign, ("probe", "web.p", "1", False)])
    for caller, called, port, passes in CALLS:
        require(lab.explains(f"p/{caller}", f"{called}:{port}") == passes, f"explain differs on {caller} {port}")
    for caller, called, port, passes in lab.by_own_address()[:2] + foreign:
        name = f"{'p' if caller == 'web' else 'q'}/{caller}"
        require(lab.explains(name, f"{called}:{port}") == passes, f"explain differs on {caller} {called}:{port}")
    require(not lab.explains("q/probe", f"{address(lab.known['db'])}:1"), "an own address needs a shared network")
    require(lab.explains("p/web", "store:1") and not lab.explains("p/other", "store:1"), "explain misses an alias")
    said = lab.one.ask("explain", "p/web", "--to", "db.nowhere:1")
    require("no service" in said, said)
    large = "head -c 4000 /dev/zero | socat -t 3 - UDP:db:2,readbytes=4000 | wc -c"
    until("an answer above the MTU passes the proxy", lambda: lab.inside("web", large).strip() == "4000", 20)
    said = lab.one.ask("explain", "p/other", "--to", "db:1")
    require("is dropped: it is not among the callers of p/db: web:1/tcp" in said, said)

    lab.use_direct_path()
    count = lab.one.count("vlan")
    lab.expect("through the proxy on the direct path", CALLS + foreign)
    lab.expect("by own addresses on the direct path", lab.by_own_address())
    require(count()[0] > 20, "the calls have not used the private network")

    db, near, web = (address(lab.known[name]) for name in ("db", "near", "web"))
    gateway = lab.inside("other", "ip route show default").split()[2]
    lab.inside("other", f"ip route add {db} via {gateway}")
    lab.expect("by way of the gateway", [("other", db, "1/tcp", False), ("other", db, "2/udp", False)])
    lab.inside("other", f"ip route del {db}")
    for forged, port in (near, "2"), (web, "1"):
        lab.inside("other", f"ip addr add {forged}/32 dev eth0")
        for target in db, "db":
            require(not lab.passes("other", target, port, f",bind={forged}"), f"{forged} was forged towards {target}")
        lab.inside("other", f"ip addr del {forged}/32 dev eth0")

    calls = lab.by_own_address()
    lab.one.daemon.kill()
    lab.expect("without the daemon", calls)
    # The filter beside the database still admits the address of web, so only the calling host can stop it.
    until("the database's node is marked down", lambda: lab.two.nodes()["one"]["state"] == "down")
    lab.expect("after its node is marked down", calls)
    narrowed = {**services, "db": service("one", callers=["near:2"], egress=[])}
    deploy(lab.two, "p", narrowed, "--detach")
    until("the calling host drops a former caller", lambda: not lab.passes("web", db, "1"))
    deploy(lab.two, "p", services, "--detach")
    lab.one.start(*lab.flags)
    lab.expect("during its start", calls)
    until("the daemon is back", lambda: len(lab.one.alive()) == 2 and path(lab.two, lab.one) == "is direct")
    lab.two.daemon.kill()
    until("the caller's node is marked down", lambda: lab.one.nodes()["two"]["state"] == "down")
    lab.expect("without the caller's daemon", calls[:4])
    lab.two.start(*lab.flags)
    until("the caller's node is back", lambda: len(lab.one.alive()) == 2)
    lab.one.nft("delete table bridge dunlin-rules")
    until("the table is restored", lambda: "dunlin-rules" in lab.one.sh("nft list tables bridge"))
    lab.expect("after a flush", calls)

    before = lab.known["db"]["workload"]
    services["db"]["x-dunlin"] = {"callers": ["other"], "egress": []}
    lab.deploy("p", services)
    lab.expect("after a change", [("other", db, "1", True), ("other", "db", "1", True)])
    lab.expect("after a change", [("near", db, "2", False), ("web", db, "1", False), ("web", "db", "1", False)])
    services["db"]["x-dunlin"] = {}
    deploy(lab.one, "p", services, refusal="would lose its 'callers' and 'egress'")
    deploy(lab.one, "p", services, "--accept", "open-route")
    lab.expect("without rules", [("web", db, "2", True), ("web", "db", "2", True)])
    require(lab.known["db"]["workload"] == before, "a change of rules has replaced the replica")
    until("no table is left", lambda: all("dunlin-rules" not in h.sh("nft list tables") for h in lab.hosts.values()))


def derived_jobs(lab: Lab) -> None:
    """A step and a command reach the database as their service does, and the outside no more than it."""
    to_db, outside = (TCP.format(host=host, port=port) for host, port in (("db", 1), (UNLISTED, 7)))
    calls = ["sh", "-c", f"echo inside | {to_db} | grep inside && ! echo outside | {outside} | grep outside"]
    app = {**service("one", "sleep 999", egress=[]), "depends_on": ["db"], "pre_start": [{"command": calls}]}
    deploy(lab.one, "steps", {"db": service("one", callers=["app:1"]), "app": app})
    lab.one.ask("compose", "-p", "steps", "-f", str(OPTIONS.work / "rules.yaml"), "run", "app", *calls)
    lab.one.ask("down", "steps")


@pytest.mark.long
@engines.each("docker", *engines.NEWEST)
@pytest.mark.also("security")
@pytest.mark.packages("socat:socat", "iperf3:iperf3")
def test_egress(engine: str) -> None:
    """a container calls only listed ranges and names, from its first packet on and within its namespace's ceiling"""
    lab = Lab()
    first = " ".join(
        f"(echo {word} | {TCP.format(host=host, port=7)} >>/first; echo >/{word}) &"
        for word, host in (("unlisted", UNLISTED), ("listed", LISTED))
    )
    rules = [f"{LISTED}:7", "*.example.com:7"]
    services = {"app": service("one", f"{first} {ECHO}", egress=rules), "free": service("one")}
    lab.deploy("p", services)
    until("the first calls have ended", lambda: lab.inside("app", "cat /listed /unlisted"))
    require(lab.inside("app", "cat /first") == "listed\n", "the rules did not hold at the start")

    own, gateway = lab.one.uplink.address, lab.inside("app", "ip route show default").split()[2]
    virtual = lab.inside("app", "nslookup -type=a free.p.dunlin.internal").split()[-1]
    closed = [NAMED, UNLISTED, "api.example.org", own, gateway, virtual]
    lab.expect("without rules", [("free", host, "7", True) for host in closed[:-1]])
    lab.expect("unlisted", [("app", host, "7", False) for host in closed] + [("app", LISTED, "8", False)])
    require(lab.passes("app", "api.example.com", "7"), "the first call to a listed name is dropped")
    inner = [("app", "free", "1", True), ("app", address(lab.known["free"]), "1", True), ("free", "app", "1", True)]
    lab.expect("listed", [("app", "api.example.com", "8", False), *inner])
    require(lab.explains("p/app", f"{LISTED}:7") and not lab.explains("p/app", f"{LISTED}:8"), "explain differs")
    forged = address(lab.known["free"])
    lab.inside("app", f"ip addr add {forged}/32 dev eth0")
    require(not lab.passes("app", UNLISTED, "7", f",bind={forged}"), "a forged address leads outside")
    lab.inside("app", f"ip addr del {forged}/32 dev eth0")

    kept = [("app", NAMED, "7", True), ("app", LISTED, "7", True), ("app", UNLISTED, "7", False)]
    lab.one.daemon.kill()
    lab.expect("without the daemon", kept)
    lab.one.start(*lab.flags)
    until("the daemon answers", lab.one.nodes)
    lab.expect("after its start", kept)

    derived_jobs(lab)
    lab.one.ask("namespace", "set", "p", "--egress", "public:8")
    until("the default holds", lambda: not lab.passes("free", UNLISTED, "7"))
    lab.expect("by default", [("free", UNLISTED, "8", True), ("app", UNLISTED, "8", False), *kept])
    lab.one.ask("namespace", "set", "p", "--egress", "any", "--max-egress", f"{NAMED}:7")
    until("the ceiling holds", lambda: not lab.passes("app", LISTED, "7"))
    lab.expect("below the ceiling", [("app", "a.example.com", "7", True), ("free", UNLISTED, "8", False)])
    deploy(lab.one, "p", {**services, "new": service("one", egress=[UNLISTED])}, refusal="--max-egress")
    of_host = {**service("one"), "network_mode": "host", "expose": []}
    deploy(lab.one, "p", {**services, "new": of_host}, refusal="cannot hold in the network of the host")


@pytest.mark.long
@engines.each("docker", "podman", *engines.NEWEST)
@pytest.mark.packages("socat:socat")
def test_first_name_server(engine: str) -> None:
    """with egress, the name server that a container has at its start resolves services and opens listed names"""
    lab = Lab()
    confined = service("one", "sleep 9999", egress=["*.example.com:7"])
    services = {
        "plain": confined | {"cap_add": []},
        "own": confined | {"cap_add": [], "dns": [UNLISTED]},
        "vpn": confined,
    }
    lab.deploy("p", {**services, "web": service("one")})
    for name in services:
        gateway = lab.inside(name, "ip route show default").split()[2]
        # Docker's own server asks the gateway for a container that manages its network.
        server = gateway if "podman" in engine or name == "vpn" else "127.0.0.11"
        require("Name:" in lab.inside(name, f"nslookup -type=a web.p.dunlin.internal. {server}"), f"{name} lacks web")
        if name == "plain":
            lab.expect("before its lookup", [(name, NAMED, "7", False)])
        require(NAMED in lab.inside(name, f"nslookup -type=a api.example.com. {server}"), f"{name} lacks the name")
        resolver = lab.outside.uplink.address
        lab.expect("after its lookup", [(name, NAMED, "7", True), (name, gateway, "7", False)])
        asked = lab.inside(name, f"nslookup -timeout=1 -type=a api.example.com. {resolver} || true")
        require(NAMED not in asked, f"{name} reaches a name server outside")


@pytest.mark.long
@pytest.mark.docker
@pytest.mark.alone
@pytest.mark.packages("socat:socat", "iperf3:iperf3")
def test_bandwidth() -> None:
    """iperf3 stays within a tenth of a replica's limits on each path, and limits change in place"""
    lab = Lab("iperf3")
    server = service("one", "iperf3 -s", bandwidth={"in": "40mbit", "out": "10mbit"})
    services = {"server": {**server, "expose": ["5201"]}, "client": service("two", "sleep 9999")}
    services["joined"] = {**service("one", "sleep 9999"), "network_mode": "service:server"}
    del services["joined"]["deploy"]
    for each in services.values():
        each["tmpfs"] = ["/tmp"]
    lab.deploy("p", services)
    before = lab.known["server"]["workload"]

    def megabits(host: str, flags: str = "") -> float:
        done: list[Any] = []

        def measure() -> bool:
            done.append(json.loads(lab.inside("client", f"iperf3 --json -c {host} -t 3 -O 1 {flags}")))
            return "error" not in done[-1]

        until("iperf3 has run", measure)
        return float(done[-1]["end"]["sum_received"]["bits_per_second"] / 1e6)

    def expect(limit: float, way: str, host: str, flags: str = "") -> None:
        """A busy machine may stay below the limit, so it has three tries. None may be above it."""
        for _ in range(3):
            rate = megabits(host, flags)
            print(f"  {way}: {rate:.1f} of {limit} Mbit/s", flush=True)
            if rate >= 0.9 * limit:
                break
        require(0.9 * limit <= rate <= 1.1 * limit, f"{way}: {rate:.1f} Mbit/s with a limit of {limit}")

    own = address(lab.known["server"])
    for way, host in ("through the proxy", "server"), ("by its own address", own):
        expect(40, f"in, {way}", host)
        expect(10, f"out, {way}", host, "-R")
    lab.use_direct_path()
    expect(40, "in, on the direct path", own)
    expect(10, "out, on the direct path", own, "-R")
    require(lab.one.ask("stats", "--no-stream").count("40mbit / 10mbit") == 2, "stats lacks the limits")

    lab.one.restart(*lab.flags)
    until("the daemon answers", lambda: len(lab.one.alive()) == 2)
    services["server"]["x-dunlin"] = {"bandwidth": {"in": "20mbit"}}
    lab.deploy("p", services)
    until("one bucket is left", lambda: lab.one.sh("tc qdisc").count(" tbf ") == 1)
    expect(20, "in, after a change", own)
    require(megabits(own, "-R") > 15, "a removed limit still holds")
    lab.one.ask("namespace", "set", "p", "--max-bandwidth", "in=8mbit")
    until("the ceiling is set", lambda: "rate 8Mbit" in lab.one.sh("tc qdisc"))
    expect(8, "in, below a ceiling", own)
    require(replicas(lab.one)["server"]["workload"] == before, "a change of limits has replaced the replica")
    lab.one.ask("down", "--yes", "p")
    until("no device is left", lambda: all("dlbw" not in host.sh("ip link") for host in lab.hosts.values()))

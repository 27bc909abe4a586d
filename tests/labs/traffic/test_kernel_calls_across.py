"""Calls by name stay in the kernel between the hosts of a private network."""

import json
import signal
import subprocess
import threading
import time
from typing import Any

import pytest

from harness.checks import repeating, report, until
from harness.hosts import Host, output, public
from harness.images import IMAGE, form
from harness.network import Router
from harness.options import OPTIONS
from harness.paths import SUBNET, path, plug
from harness.rules import CALLS, Lab, service
from harness.services import address, replicas

pytestmark = [pytest.mark.docker, pytest.mark.long, pytest.mark.packages("socat:socat")]

# Names its version and its client, and then echoes.
SERVER = "exec socat TCP-LISTEN:1,fork,reuseaddr,backlog=512 SYSTEM:'echo $$VERSION $$SOCAT_PEERADDR; cat'"
CALL = "socat -t 25 - TCP:{}:1,connect-timeout=25 </dev/null"


def server(version: str, *constraints: str, **deploy: object) -> dict[str, Any]:
    settings = {"image": IMAGE, "command": ["sh", "-c", SERVER], "environment": {"VERSION": version}, "init": True}
    return settings | {"deploy": {"endpoint_mode": "vip", "placement": {"constraints": constraints}} | deploy}


class Shop:
    """The callers run on `a`: `web` is translated, and `proxied` is not, because it may change its packet filter."""

    def __init__(self, db: dict[str, Any]) -> None:
        self.a, self.b, self.c = hosts = [public(name) for name in "abc"]
        switch = Router("switch", "port-restricted", "10.7.1")
        for number, host in enumerate(hosts, 1):
            plug(switch, host, number)
        form(hosts, hosts, "socat")
        self.a.ask("private-network", "add", SUBNET)
        self.deploy(db)
        self.known = replicas(self.a)
        self.db = self.routes()["addresses"][0]
        self.own = address(self.known["web"])
        self.in_kernel()

    def deploy(self, db: dict[str, Any], **volume: object) -> None:
        on_a = {"placement": {"constraints": ["node.hostname==a"]}}
        caller = {"image": IMAGE, "command": ["sleep", "9999"], "init": True, "deploy": on_a}
        services = {"db": db, "web": caller, "proxied": caller | {"cap_add": ["NET_ADMIN"]}}
        volumes = {"data": {"x-dunlin": volume}} if "volumes" in db else {}
        self.a.compose(json.dumps({"services": services, "volumes": volumes}))

    def routes(self) -> dict[str, Any]:
        return dict(json.loads(self.a.ask("routes", "p/db", "--json"))["services"][0])

    def inside(self, caller: str, script: str) -> list[str]:
        return ["docker", "--host", self.a.engine, "exec", "-i", self.known[caller]["workload"], "sh", "-c", script]

    def call(self) -> list[str]:
        command = self.inside("web", CALL.format(self.db))
        return subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True).stdout.split()

    def in_kernel(self) -> None:
        """Through the proxy, the server would see another address."""
        until("the server sees its caller", lambda: self.call()[1:] == [self.own])

    def answers_directly(self, host: Host) -> None:
        """Each side tests the path for itself. Until then, its packets need its daemon."""
        until(f"{host.name} answers on the direct path", lambda: path(host, self.a) == "is direct")

    def has_ended(self, host: Host) -> None:
        until(f"{host.name} is marked down", lambda: self.a.nodes()[host.name]["state"] == "down")


class Kept:
    def __init__(self, shop: Shop) -> None:
        command = shop.inside("web", f"exec socat - TCP:{shop.db}:1")
        self.client = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)
        assert self.client.stdin and self.client.stdout
        self.input, self.output = self.client.stdin, self.client.stdout
        assert self.output.readline().decode().split()[1] == shop.own

    def works(self) -> bool:
        self.input.write(b"x" * 9999 + b"\n")
        return len(self.output.readline()) == 10_000

    def has_ended(self) -> bool:
        return self.client.poll() is not None


def test_kernel_across() -> None:
    """a call to another host outlasts both daemons, fails in no update, and keeps its replica from stopping"""
    shop = Shop(server("1", "node.hostname==b"))
    a, b, kept = shop.a, shop.b, Kept(shop)
    shop.answers_directly(b)
    assert "calls by name: kernel" in a.ask("routes", "p/db")
    until("the connection is counted", lambda: shop.routes()["replicas"][0]["ends"][0]["open"] == 1)
    assert "socat" not in a.ask("logs", "p/db"), "the server has noticed the test of its port"

    def stays_in_kernel() -> None:
        assert shop.call() == ["1", shop.own]

    for end in signal.SIGTERM, signal.SIGKILL:
        with repeating(stays_in_kernel, 0):
            b.daemon.send_signal(end)
            shop.has_ended(b)
            assert kept.works()
            a.daemon.send_signal(end)
            a.daemon.wait()
            assert kept.works()
            stays_in_kernel()
        for host in a, b:
            host.start()
        until("all daemons are back", lambda: len(a.alive()) == len(b.alive()) == 3)
        until("the connection is counted again", lambda: shop.routes()["replicas"][0]["ends"][0]["open"] == 1)
        shop.in_kernel()
        assert kept.works()

    # The only replica of a service would not wait for its connections.
    patient = {"x-dunlin": {"drain": "60s"}}
    shop.deploy(server("1", "node.hostname==b", replicas=2) | patient)
    shop.in_kernel()
    others = [Kept(shop) for _ in range(12)]
    assert shop.routes()["replicas"][1]["ends"][0]["open"]
    a.ask("scale", "--detach", "p/db=1")
    until("it drains", lambda: "draining" in a.ask("ps"))
    # Without its connections, the replica would have ended by now.
    time.sleep(5)
    for each in kept, *others:
        assert each.works()
        each.input.close()
    until("it stops when its connections have ended", lambda: "draining" not in a.ask("ps"), 20)

    def answered() -> None:
        assert shop.call(), "a call has failed"

    with repeating(answered, 0), repeating(answered, 0):
        for db in server("2", "node.hostname==b"), server("3", "node.hostname==c"), server("4", replicas=3):
            shop.deploy(db)
            shop.in_kernel()
        shop.deploy(server("5", "node.hostname==b"))
        shop.in_kernel()
        kept = Kept(shop)
        a.ask("private-network", "rm", SUBNET)
        until("the proxy takes the calls", lambda: shop.call()[1] != shop.own)
    assert kept.works(), "the connection has not gone on by QUIC"


def test_kernel_across_undrained() -> None:
    """a replica that stops without draining, as at a shutdown, refuses no call of another host"""
    hasty = {"x-dunlin": {"drain": "0s"}}
    shop = Shop(server("1", "node.hostname==b", replicas=2) | hasty)
    script = f"until [ -e /done ]; do echo got $({CALL.format(shop.db)} 2>&1); done"
    with subprocess.Popen(shop.inside("web", script), stdout=subprocess.PIPE, text=True) as calls:
        try:
            assert calls.stdout and calls.stdout.readline()
            asked = time.time()
            shop.a.ask("scale", "p/db=1")
            until("one has stopped", lambda: shop.b.docker("ps", "--no-trunc").count("TCP-LISTEN") == 1)
        finally:
            subprocess.run(shop.inside("web", "touch /done"), stdin=subprocess.DEVNULL, check=True)
        answers = set(calls.communicate()[0].splitlines())
    assert {each for each in answers if not each.startswith("got 1 ")} == set()
    assert f"got 1 {shop.own}" in answers
    # Here the news takes no time, so the calls alone would not show a missing wait.
    span = f"--since={asked}", f"--until={time.time()}"
    signalled = shop.b.docker("events", *span, "--filter=event=kill", "--format={{.TimeNano}}").split()[0]
    assert int(signalled) / 1e9 - asked >= 0.5


def test_kernel_across_replaced() -> None:
    """a connection ends when its replica is replaced, although the old container still runs"""
    shop = Shop(server("1", "node.hostname!=a"))
    kept, old = Kept(shop), shop.known["db"]
    (home := {"b": shop.b, "c": shop.c}[old["node_name"]]).daemon.kill()
    until("the connection ends", kept.has_ended)
    assert home.docker("ps", "--quiet", "--filter", f"id={old['workload']}")
    shop.in_kernel()


def test_kernel_across_data() -> None:
    """a database takes calls while its daemon is down only if no copy can replace it, and commands say that it may"""
    db = server("1", "node.hostname!=a") | {"volumes": ["data:/data"]}
    shop = Shop(db)
    a, home = shop.a, {"b": shop.b, "c": shop.c}[shop.known["db"]["node_name"]]
    shop.answers_directly(home)
    home.daemon.kill()
    advice = f"start the daemon on {home.name}: that host still answers"
    until("status advises against other data", lambda: advice in output(a, "status"))
    assert shop.call() == ["1", shop.own]
    a.refuses(f"{home.name} does not answer", "private-network", "rm", SUBNET)
    a.ask("private-network", "add", SUBNET)
    home.start()
    shop.in_kernel()

    shop.deploy(db, standby={"copies": 1})
    until("the proxy takes the calls", lambda: "has standby copies" in a.ask("routes", "p/db"))
    assert shop.call()[0] == "1"
    home.daemon.kill()
    shop.has_ended(home)
    assert not subprocess.run(shop.inside("web", f"timeout 3 {CALL.format(shop.db)}"), capture_output=True).stdout


def test_kernel_across_other_data() -> None:
    """no command replaces the data of a database that takes calls without its daemon, until its host is off"""
    shop = Shop(db := server("1", "node.hostname==b") | {"volumes": ["data:/data"]})
    a, b, c = shop.a, shop.b, shop.c
    shop.deploy(db | server("1", "node.hostname!=a"))
    a.ask("backup", "target", "add", "t", "node:a")
    a.ask("backup", "run", "p/p_data")
    a.ask("volume", "export", "p/p_data", "-o", archive := str(OPTIONS.work / "data.tar"))
    # This leaves a copy on b for a promotion.
    a.ask("volume", "move", "p/p_data", "--node", "c")
    shop.in_kernel()
    shop.answers_directly(c)
    c.daemon.kill()
    shop.has_ended(c)
    until("b knows it too", lambda: b.nodes()["c"]["state"] == "down")
    for words in (
        ["backup", "restore", "p/p_data"],
        ["volume", "create", "p/p_data"],
        ["volume", "create", "p/p_data", "--force"],
        ["volume", "import", "p/p_data", "-i", archive, "--force", "--node", "b"],
        ["volume", "promote", "p/p_data", "--force", "--node", "b"],
    ):
        a.refuses("the daemon on c does not answer, but its host does", *words)
    assert shop.call() == ["1", shop.own]

    # Otherwise the next wait would end before `status` has ever said it.
    until("both nodes say so", lambda: all("still answers" in output(host, "status") for host in (a, b)))
    c.power_off()
    until("no node hears the host", lambda: all("still answers" not in output(host, "status") for host in (a, b)))
    a.ask("backup", "restore", "p/p_data")
    until("the database runs on b", lambda: "socat" in b.docker("ps", "--no-trunc"))
    shop.in_kernel()


def test_kernel_across_death() -> None:
    """a host's death ends its open connections, and costs no more new calls in the kernel than through the proxy"""
    shop = Shop(server("1", "node.hostname!=a", mode="global"))
    until("both replicas take calls", lambda: len(shop.routes()["replicas"]) == 2)
    shop.in_kernel()
    kept = [Kept(shop) for _ in range(12)]
    on_b = next(each for each in shop.routes()["replicas"] if each["node_name"] == "b")["ends"][0]["open"]
    assert 0 < on_b < len(kept)

    # Each call begins on time, whatever has become of the earlier ones.
    one = f"echo begins $n; echo ends $n $({CALL.format(shop.db)} 2>/dev/null)"
    script = f"n=0; until [ -e /done ]; do n=$((n + 1)); ({one}) & sleep 0.05; done; wait"
    lines: dict[str, list[tuple[float, list[str]]]] = {"web": [], "proxied": []}

    def follow(caller: str) -> None:
        with subprocess.Popen(shop.inside(caller, script), stdout=subprocess.PIPE, text=True) as calls:
            for line in calls.stdout or []:
                lines[caller].append((time.monotonic(), line.split()))

    followers = [threading.Thread(target=follow, args=[caller]) for caller in lines]
    for each in followers:
        each.start()
    until("both callers call", lambda: all(len(each) > 40 for each in lines.values()))
    shop.b.power_off()
    died = time.monotonic()
    until("the connections to the dead host end", lambda: sum(each.has_ended() for each in kept) == on_b)
    report("its open connections end after", f"{time.monotonic() - died:.1f} s")
    assert all(each.works() for each in kept if not each.has_ended())
    for caller in lines:
        subprocess.run(shop.inside(caller, "touch /done"), stdin=subprocess.DEVNULL, check=True)
    for each in followers:
        each.join()

    for caller, seen in lines.items():
        begun = {words[1]: at for at, words in seen if words[0] == "begins"}
        calls = [(begun[words[1]], at, len(words) == 4) for at, words in seen if words[0] == "ends"]
        waits = [end - begin for begin, end, is_answered in calls if is_answered]
        failed = [begin for begin, _, is_answered in calls if not is_answered]
        delayed = sum(wait > 0.4 for wait in waits)
        report(caller, f"{len(calls)} calls, {len(failed)} failed, {delayed} delayed, by up to {max(waits):.1f} s")
        assert all(begin < died for begin in failed), f"{caller} has lost a call that began after the death"


@pytest.mark.also("security")
def test_kernel_across_rules() -> None:
    """allowed and denied calls have the same results between hosts, by the proxy, in the kernel, and without daemons"""
    lab = Lab()
    services = {"web": service("one"), "near": service("two"), "other": service("one")}
    services["db"] = service("two", callers=["web:1/tcp", "web:2/udp", "near:2"])
    for each in services.values():
        del each["cap_add"]
    lab.deploy("p", services)
    lab.expect("by the proxy", CALLS)
    lab.use_direct_path()
    pairs = [(host, name) for host in (lab.one, lab.two) for name in services]
    until("the kernel takes TCP", lambda: all(h.ask("routes", name).count("name: kernel") == 2 for h, name in pairs))
    lab.expect("in the kernel", CALLS)

    def virtual(caller: str, called: str) -> str:
        host = lab.hosts[lab.known[caller]["node_name"]]
        return str(json.loads(host.ask("routes", called, "--json"))["services"][0]["addresses"][0])

    tcp = [(caller, virtual(caller, called), port, passes) for caller, called, port, passes in CALLS if "tcp" in port]
    for host in lab.one, lab.two:
        host.daemon.kill()
    lab.expect("without the daemons", tcp)

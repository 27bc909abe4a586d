"""Nodes behind routers find paths to each other, and keep them when links and relays fail."""

import contextlib
import itertools
import json
import shutil
import ssl
import tarfile
import threading
import time
from collections.abc import Iterator

import pytest

from harness.checks import Failure, repeating, report, require, until
from harness.hosts import Host, all_alive, answering_node, beside, cluster, found, home, public
from harness.network import Router, Uplink, internet
from harness.options import OPTIONS
from harness.paths import download, path_is
from harness.services import all_answer, pinned


def movable(name: str, host: Host, hosts: list[Host]) -> tuple[str, str, int]:
    """Starts a replica on `host` that may move to any node."""
    others = [other.name for other in hosts if other is not host]
    # One node makes all edits, so that they cannot conflict.
    for other in others:
        hosts[0].ask("cordon", other)
    hosts[0].deploy(name)
    until(f"{name} is ready on {host.name}", lambda: (name, host.name) in {each[:2] for each in hosts[0].replicas()})
    for other in others:
        hosts[0].ask("uncordon", other)
    return next(each for each in hosts[0].replicas() if each[0] == name)


class Requests:
    """Steady requests to a stream service, on one kept connection and on new ones."""

    def __init__(self, caller: Host, port: int) -> None:
        until(f"the stream service answers at {caller.name}", lambda: caller.echo(port))
        self.caller, self.port = caller, port
        self.connection = caller.connect(port, timeout=60)
        self.answers: dict[str, list[float]] = {"a kept connection": [], "new connections": []}

    def kept_connection(self) -> None:
        self.connection.sendall(b".")
        require(self.connection.recv(1), "it was closed")
        self.answers["a kept connection"].append(time.monotonic())

    def new_connection(self) -> None:
        with contextlib.suppress(OSError):
            if self.caller.echo(self.port):
                self.answers["new connections"].append(time.monotonic())

    def flow(self) -> None:
        now = time.monotonic()
        for kind, times in self.answers.items():
            until(f"requests on {kind} are answered", lambda times=times: sum(at > now for at in times) >= 20)

    @contextlib.contextmanager
    def across(self, event: str) -> Iterator[None]:
        # New connections overlap, so that one that hangs does not lengthen the gap.
        new = repeating(lambda: threading.Thread(target=self.new_connection, daemon=True).start(), 0.05)
        with repeating(self.kept_connection, 0.02), new:
            self.flow()
            begun = time.monotonic()
            yield
            self.flow()
        for kind, times in self.answers.items():
            gap = max(later - earlier for earlier, later in itertools.pairwise(sorted(times)) if later > begun)
            report(f"{event}: longest gap on {kind}", f"{gap:.2f} s")


@pytest.mark.quick
def test_join() -> None:
    """two homes join through a public host; logs, exec, zones"""
    hosts = hub, one, two = public("hub"), home("one", "symmetric"), home("two", "port-restricted")
    ticket = found(hub)
    ports, everywhere = pinned(*hosts), hub.deploy("everywhere", "--global")
    one.start("--join", ticket)
    all_alive(hub, one)
    begun = time.monotonic()
    two.start("--join", ticket)
    all_alive(*hosts)
    all_answer(ports)
    report("last join until all are alive and all services answer", f"{time.monotonic() - begun:.2f} s")
    path_is("relay", one, two)
    require(one.path(two).get("relay") == "hub" and one.path(two).get("why"), f"the path is {one.path(two)}")
    for caller, other in (one, two), (two, one):
        until("logs arrive", lambda caller=caller, other=other: "listening" in caller.ask("logs", f"on-{other.name}"))
        require("hello" in caller.ask("exec", f"on-{other.name}", "echo", "hello"), "exec printed no output")
    until("each home has its own zone", lambda: len({hub.zone(one), hub.zone(two)} - {None, hub.zone(hub)}) == 2)
    report("zones", " ".join(str(hub.zone(host)) for host in hosts))
    for host in hosts:
        until("all replicas are ready", lambda host=host: len(host.replicas()) == 6)
        near = f"{host.name} is answered from its own site"
        until(near, lambda host=host: all(host.whoami(everywhere) == host.name for _ in range(20)))


@pytest.mark.long
@pytest.mark.packages("conntrack:conntrack")
def test_change() -> None:
    """a connection survives the change from a relay to a direct path and back"""
    hub, one, two = public("hub"), home("one", "symmetric"), home("two", "port-restricted")
    cluster(hub, one, two)
    path_is("relay", one, two)
    requests = Requests(one, hub.deploy("stream", on=two, stream=True))
    for router, path in ("port-restricted", "direct"), ("symmetric", "relay"):
        with requests.across(f"to {path}"):
            one.router.become(router)
            one.router.sh("conntrack -F")
            report(f"router becomes {router}: path is {path} after", f"{path_is(path, one, two, 90):.2f} s")


def race(hub: Host, pairs: list[tuple[Host, Host]], impossible: list[tuple[Host, Host]]) -> list[str]:
    """Joins all hosts at once, reports how soon each pair is direct, and returns the pairs that wrongly are not."""
    hosts = list(dict.fromkeys(itertools.chain(*pairs)))
    ticket = found(hub)
    for host in hosts:
        host.start("--join", ticket)
    joined: dict[Host, float] = {}
    direct: dict[tuple[str, str], float] = {}

    def missing() -> list[str]:
        possible = [(a.name, b.name) for a, b in pairs if (a, b) not in impossible]
        return [f"{a} and {b}" for a, b in possible if (a, b) not in direct or (b, a) not in direct]

    deadline = time.monotonic() + 40
    while missing() and time.monotonic() < deadline:
        time.sleep(0.1)
        for host in hosts:
            with contextlib.suppress(Failure):
                for name, node in host.nodes().items():
                    if name == hub.name:
                        joined.setdefault(host, time.monotonic())
                    if host in joined and (node.get("path") or {}).get("kind") == "direct":
                        direct.setdefault((host.name, name), time.monotonic())
    require(len(joined) == len(hosts), f"only {[host.name for host in joined]} joined")
    times = []
    for a, b in pairs:
        if (a.name, b.name) in direct and (b.name, a.name) in direct:
            took = max(direct[a.name, b.name], direct[b.name, a.name]) - max(joined[a], joined[b])
            times += [] if (a, b) in impossible else [took]
            report(f"{a.name} and {b.name}", f"direct after {took:.2f} s, at {a.path(b).get('address')}")
        else:
            expected = " (expected)" if (a, b) in impossible else ""
            report(f"{a.name} and {b.name}", f"{a.path(b).get('kind')}{expected}: {a.path(b).get('why')}")
    counts = f"{sum(took <= 5 for took in times)} in 5 s, {sum(took <= 10 for took in times)} in 10 s"
    report(f"direct, of {len(pairs) - len(impossible)} pairs that allow it", counts)
    return missing()


@pytest.mark.long
@pytest.mark.packages("miniupnpd:miniupnpd-nftables")
def test_punch() -> None:
    """direct paths for all pairs of NATs, behind one router, by IPv6 and by port mapping"""
    names = ["full-cone", "port-restricted", "symmetric", "carrier"]
    kinds = {home(f"{kind}-{number}", kind): kind for kind in names for number in (1, 2)}
    pairs = list(itertools.combinations(kinds, 2))
    hard = [(a, b) for a, b in pairs if "symmetric" in (both := {kinds[a], kinds[b]}) and "full-cone" not in both]
    hub = public("hub")
    missing = race(hub, pairs, hard)
    for host in hub, *kinds:
        host.power_off()

    hub, plain = public("hub6", ipv6=True), home("plain", "symmetric")
    twin = beside(plain, "twin")
    pairs = [(plain, twin), (home("ipv6-1", "symmetric", ipv6=True), home("ipv6-2", "symmetric", ipv6=True))]
    pairs += [(plain, home(protocol, "symmetric", mapping=protocol)) for protocol in ("upnp", "natpmp")]
    missing += race(hub, pairs, [])
    require(not missing, f"no direct path between {'; '.join(missing)}")
    require("192.168.1.11" in plain.path(twin)["address"], "two hosts behind one router do not use local addresses")
    until("two hosts behind one router share a zone", lambda: hub.zone(plain) and hub.zone(plain) == hub.zone(twin))


@pytest.mark.long
def test_closed() -> None:
    """a home with only TCP 443; restarts; an HTTPS name that leads to it"""
    hosts = hub, shut, other = public("hub"), home("shut", "closed"), home("other", "port-restricted")
    ticket = found(hub)
    ports = pinned(*hosts)
    other.start("--join", ticket)
    shut.start("--join", ticket)
    report("join until all services answer", f"{all_alive(*hosts) + all_answer(ports):.2f} s")
    path_is("tcp", shut, hub)
    name = "app.home.arpa"

    def https() -> bool:
        context = ssl.create_default_context(cadata=hub.ask("routes", "--authority") or "none")
        with context.wrap_socket(internet().connect(443, hub.uplink.address), server_hostname=name) as tls:
            return answering_node(tls, name) == shut.name

    # The home restarts while port 443 serves only members, the public host while it also serves HTTPS.
    for host in shut, hub:
        host.restart()
        report(f"{host.name} restarted until all services answer", f"{all_alive(*hosts) + all_answer(ports):.2f} s")
        path_is("tcp", shut, hub)
        if host is shut:
            hub.deploy("app", "--http", f"{name}:80", on=shut)
        report("HTTPS at the public host answers from the home after", f"{until('HTTPS answers', https):.2f} s")


@pytest.mark.long
def test_failover() -> None:
    """the relay in use loses power"""
    hubs, one, two = [public("hub1"), public("hub2")], home("one", "symmetric"), home("two", "symmetric")
    hosts = [one, two, *hubs]
    cluster(*hubs, one, two)
    replicas = {movable(f"from-{host.name}", host, hosts) for host in (one, two)}
    requests = Requests(one, one.deploy("stream", on=two, stream=True))
    with requests.across("relay lost"):
        path_is("relay", one, two)
        in_use = one.path(two).get("relay")
        require(in_use in ("hub1", "hub2"), f"the relay is {in_use}")
        relay, spare = hubs if in_use == "hub1" else reversed(hubs)
        relay.power_off()
        until("the other relay is in use", lambda: one.path(two).get("relay") == spare.name)
        until("the lost relay is marked down", lambda: spare.nodes()[relay.name]["state"] not in ("alive", "suspect"))
    all_alive(one, two, spare)
    for host in one, two, spare:
        until(f"{host.name} lists the same replicas as before", lambda host=host: host.replicas() >= replicas, 10)


@pytest.mark.long
@pytest.mark.packages("wirefilter:vde2")
def test_slow() -> None:
    """a home with 150 ms and 2 % loss, beside hosts at 5 and 300 ms: no false moves; replacement"""
    hub, lossy = public("hub"), home("lossy", "symmetric", rtt=150, loss=2)
    hosts = [hub, lossy, home("near", "symmetric", rtt=5), public("far", rtt=300)]
    cluster(*hosts)
    path_is("relay", lossy, hosts[2])
    replicas = {movable(f"from-{host.name}", host, hosts) for host in hosts[1:]}
    seconds = OPTIONS.seconds or 60
    time.sleep(seconds)
    require(hub.replicas() == replicas, f"replicas moved from {replicas} to {hub.replicas()}")
    report(f"replicas moved in {seconds} s", "0")
    name = "from-lossy"
    for number in range(OPTIONS.times or 1):
        if number:
            lossy.start()
            all_alive(*hosts)
            movable(name := f"again-{number}", lossy, hosts)
            time.sleep(5)
        begun = time.monotonic()
        lossy.power_off()
        until("it is replaced", lambda name=name: any(s == name and n != "lossy" for s, n, _ in hub.replicas()))
        report("power lost until the replica is ready elsewhere", f"{time.monotonic() - begun:.2f} s")


@pytest.mark.long
def test_cutoff() -> None:
    """a site is cut off, reboots without uplink, and merges later"""
    hub, one = public("hub"), home("one", "port-restricted")
    hosts = hub, one, two = hub, one, beside(one, "two")
    cluster(*hosts)
    ports = pinned(*hosts)
    all_answer(ports)
    one.uplink.cut()
    until("both sides notice the cut", lambda: hub.alive() == {"hub"} and one.alive() == {"one", "two"})
    time.sleep(OPTIONS.seconds or 10)
    for host in one, two:
        host.power_off()
    for host in one, two:
        host.start()
    report(
        "boot without uplink until the site's services answer", f"{all_answer({h: ports[h] for h in (one, two)}):.2f} s"
    )
    edits = {host: host.deploy(f"new-{host.name}", on=host) for host in hosts}
    hub.ask("scale", "--detach", "on-one=2")
    one.ask("scale", "--detach", "on-hub=2")
    all_answer({host: edits[host] for host in (one, two)})
    one.uplink.cut(False)
    took = all_alive(*hosts) + all_answer(edits) + all_answer(ports)
    took += until("both sides run the other's edits", lambda: all(ready_replicas(host) == 8 for host in hosts))
    report("uplink back until the edits of both sides run", f"{took:.2f} s")


def ready_replicas(host: Host) -> int:
    return sum(service["ready"] for service in json.loads(host.ask("ls", "--json")))


@pytest.mark.long
def test_roam() -> None:
    """a laptop leaves its home for a mobile network, and returns"""
    hub, one = public("hub"), home("one", "port-restricted")
    hosts = hub, one, laptop = hub, one, beside(one, "laptop")
    mobile = Router("mobile", "symmetric", "100.64.0")
    Uplink(mobile, "203.0.113")
    cluster(*hosts)
    all_answer(ports := pinned(*hosts))
    for router, path in (mobile, "relay"), (one.router, "direct"):
        begun = time.monotonic()
        laptop.ip("link del wan")
        router.attach(laptop)
        all_answer(ports)
        all_alive(*hosts)
        report(f"moved to {router.name} until all services answer", f"{time.monotonic() - begun:.2f} s")
        path_is(path, laptop, one)


CONTAINERS = """
services:
  files:
    image: local/tools
    command: [sh, -c, 'echo serving; hostname >>/data/hosts; trap exit TERM; httpd -f -p 80 -h /data & wait']
    volumes: ['data:/data']
    ports: ['8080:80']
  client:
    image: local/tools
    command: [sh, -c, 'trap exit TERM; sleep 1000 & wait']
    deploy: {mode: global}
volumes: {data: {}}
"""


@pytest.mark.long
@pytest.mark.docker
def test_containers(behind_routers: list[Host]) -> None:
    """an image, calls by name, logs, exec and a volume pass through a relay"""
    hosts = hub, one, two = behind_routers
    for host in one, two:
        host.start_engine()
    with tarfile.open(image := OPTIONS.work / "image.tar", "w") as archive:
        for name in "sh", "sleep", "httpd", "wget", "hostname":
            archive.add(shutil.which("busybox") or "", f"bin/{name}")
    one.docker("import", str(image), "local/tools")
    cluster(*hosts)
    path_is("relay", one, two)
    for host in hub, two:
        one.ask("cordon", host.name)
    one.compose(CONTAINERS)
    one.ask("uncordon", "two")
    report(
        "the image reaches the other home after", f"{until('it runs there', lambda: ready_replicas(two) == 3):.2f} s"
    )

    def lines(caller: Host) -> list[str]:
        container = caller.docker("ps", "--quiet", "--filter", "name=client").strip()
        return caller.docker("exec", container, "wget", "-qO-", "http://files/hosts").split()

    until("a container at the other home gets the file by name", lambda: len(lines(two)) == 1)
    require("serving" in two.ask("logs", "p/files"), "no logs arrive")
    require(two.ask("exec", "p/files", "hostname").split() == lines(two), "exec ran elsewhere")
    begun = time.monotonic()
    one.ask("volume", "move", "p_data", "--node", "two")
    until("the moved volume has the lines of both homes", lambda: len(lines(one)) == 2)
    report("the volume moves through the relay in", f"{time.monotonic() - begun:.2f} s")


@pytest.mark.long
def test_relay_limit(behind_routers: list[Host]) -> None:
    """a relay keeps to --relay-limit and counts the bytes, and the full link gets no node suspected"""
    hub, one, two = hosts = behind_routers
    cluster(*hosts)
    port = hub.deploy("stream", on=two, stream=True)

    def measure(seconds: float) -> float:
        path_is("relay", one, two)
        until("the stream service answers", lambda: one.echo(port))
        return download(one, port, seconds)

    def no_node_is_suspected() -> None:
        for host in hosts:
            require(len(alive := host.alive()) == len(hosts), f"{host.name} sees only {sorted(alive)} alive")

    hub.restart("--relay-limit", "50mbit")
    all_alive(*hosts)
    measure(1)
    all_alive(*hosts)
    with repeating(no_node_is_suspected, 0.2):
        limited = measure(15)
    lines = hub.ask("metrics", "dunlin_relayed_bytes_total").splitlines()
    counted = sum(float(line.split()[-1]) for line in lines if line.startswith("dunlin_"))
    report("with --relay-limit 50mbit", f"{limited:.1f} Mbit/s; the relay counted {counted / 1e6:.0f} MB")
    require(limited <= 52.5, "the limit does not hold")
    require(counted >= limited * 15e6 / 8, "the relay counted fewer bytes than arrived")

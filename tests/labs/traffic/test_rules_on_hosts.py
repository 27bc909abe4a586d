"""Rules meet absent nodes, and other programs and containers of a host."""

import json
import subprocess
import time
from typing import Any

import pytest

from harness.checks import require, until
from harness.docker_client import docker
from harness.forge import TOKEN, URL, Forge
from harness.hosts import Host
from harness.images import IMAGE
from harness.options import OPTIONS
from harness.rules import ECHO, LISTED, TCP, UDP, UNLISTED, Lab, service
from harness.services import address, replicas

NOT_YET = "the rules do not hold yet on two"


def ends(host: Host, code: int, names_node: bool, *words: str) -> str:
    done = subprocess.run([OPTIONS.binary, "--host", host.api, *words], capture_output=True, text=True, timeout=90)
    said = done.stdout + done.stderr
    require(done.returncode == code and (NOT_YET in said) == names_node, f"{words}: {done.returncode}: {said}")
    return done.stdout


def manifests(*allowed: str) -> str:
    """A DaemonSet, and a policy that lets it call these addresses."""
    container = {"name": "agent", "image": IMAGE, "command": ["sleep", "9999"], "imagePullPolicy": "Never"}
    labels = {"app": "agent"}
    pod = {"metadata": {"labels": labels}, "spec": {"containers": [container], "terminationGracePeriodSeconds": 0}}
    egress = [{"to": [{"ipBlock": {"cidr": f"{each}/32"}} for each in allowed]}]
    objects = [
        ("apps/v1", "DaemonSet", {"selector": {"matchLabels": labels}, "template": pod}),
        ("networking.k8s.io/v1", "NetworkPolicy", {"podSelector": {}, "policyTypes": ["Egress"], "egress": egress}),
    ]
    texts = (json.dumps({"apiVersion": v, "kind": k, "metadata": {"name": "agent"}, "spec": s}) for v, k, s in objects)
    (file := OPTIONS.work / "agent.yaml").write_text("\n---\n".join(texts))
    return str(file)


@pytest.mark.long
@pytest.mark.docker
@pytest.mark.also("security")
@pytest.mark.packages("socat:socat")
def test_absent_rules() -> None:
    """a deploy or rollback that tightens rules names the nodes that are down with replicas; other deploys succeed"""
    lab = Lab()
    one, two = lab.one, lab.two
    app = {**service("", "sleep 9999", egress=[LISTED, UNLISTED]), "deploy": {"mode": "global"}}
    near = service("one", callers=["app", "other"])
    till = {**service("", "sleep 9999"), "deploy": {}}

    def deploy(code: int, names_node: bool, *flags: str, project: str = "p") -> str:
        of_nodes = {"services": {"till": till}, "x-dunlin": {"per": "node"}}
        text = json.dumps({"services": {"app": app, "near": near}} if project == "p" else of_nodes)
        (file := OPTIONS.work / "rules.yaml").write_text(text)
        return ends(one, code, names_node, "deploy", "-p", project, "-f", str(file), *flags)

    deploy(0, False)
    deploy(0, False, project="shops")
    for allowed in [LISTED], [LISTED, UNLISTED]:
        ends(one, 0, False, "deploy", "-p", "k", "-f", manifests(*allowed))

    two.daemon.kill()
    app["x-dunlin"] = {"egress": [LISTED]}
    deploy(4, True)
    require(one.nodes()["two"]["state"] != "alive", "the node is not down")
    require(UNLISTED in two.sh("nft list ruleset"), "the node has lost its old rules")
    summary = json.loads(deploy(4, True, "--json", "--timeout=2s"))
    found = [each["unconfirmed"]["nodes"] for each in summary["services"] if not each["converged"]]
    require(found == [["two"]], f"a repeated deploy reports {summary}")

    near["environment"] = {"VERSION": "2"}
    deploy(4, True, "--timeout=15s")
    one.ask("label", "two", "roaming=true")
    deploy(0, True)
    deploy(0, True)
    one.ask("label", "two", "roaming=false")
    app["x-dunlin"] = {"egress": ["203.0.113.0/24", "example.com"]}
    deploy(0, False)
    # The node has never run this service, and its rules for the other are tighter than these.
    near["x-dunlin"], app["x-dunlin"] = {"callers": []}, {"egress": ["203.0.113.0/24"]}
    deploy(0, False)

    ends(one, 4, True, "project", "rollback", "k", "--timeout=5s")
    till["x-dunlin"]["callers"] = []
    deploy(4, True, "--timeout=5s", project="shops")

    # After a restart, only the roster knows the node.
    one.restart(*lab.flags)
    until("the daemon answers", one.nodes)
    near["x-dunlin"] = {"callers": [], "egress": []}
    deploy(0, False)
    ends(one, 4, True, "namespace", "set", "shops", "--max-egress", "none")
    app["x-dunlin"] = {"egress": []}
    deploy(4, True)

    two.start(*lab.flags)
    until("the node is back", lambda: len(one.alive()) == 2)
    deploy(0, False)
    deploy(0, False, project="shops")
    require(UNLISTED not in two.sh("nft list ruleset"), "the deploy has ended before the node had its rules")
    two.stop()
    deploy(0, False)
    app["x-dunlin"]["callers"] = []
    deploy(4, True)


@pytest.mark.long
@pytest.mark.docker
@pytest.mark.also("security", "git")
@pytest.mark.packages("socat:socat")
def test_absent_git(forge: Forge) -> None:
    """a commit that tightens rules stays deployed, and its result names the node that is down"""
    lab = Lab()
    one = lab.one

    def push(*egress: str) -> None:
        app = {**service("", "sleep 9999", egress=egress), "deploy": {"mode": "global"}}
        del app["cap_add"]
        forge.push("page", compose=json.dumps({"services": {"app": app}}))

    push(LISTED, UNLISTED)
    (token := OPTIONS.work / "token").write_text(TOKEN)
    one.ask("git", "add", "site", URL, "--token-file", str(token), "--every", "1h")
    lab.two.daemon.kill()
    until("the node is down", lambda: one.nodes()["two"]["state"] == "down")
    push(LISTED)
    ends(one, 4, True, "git", "sync", "site", "--alone")
    last = json.loads(one.ask("git", "show", "site", "--json"))["runs"][0]
    require(last["phase"] == "deployed" and NOT_YET in last["reason"], f"the run is {last}")


@pytest.mark.long
@pytest.mark.docker
@pytest.mark.also("security")
@pytest.mark.packages("socat:socat")
def test_foreign_callers() -> None:
    """containers that Dunlin has not started reach a service with callers only at its published ports"""
    lab = Lab()
    one, two = lab.one, lab.two
    shared = {"networks": ["default", "shared"]}
    services: dict[str, Any] = {
        "db": service("one", callers=["web"]) | shared | {"ports": ["9001:1"]},
        "free": service("one") | shared,
        "web": service("two"),
    }
    networks = {"shared": {"external": True}}
    docker(one, "network create -d overlay --attachable shared")
    one.compose(json.dumps({"name": "p", "services": services, "networks": networks}))
    lab.known = replicas(one)
    own = {name: lab.known[name]["addresses"]["p/default"] for name in services}
    keep = ["--detach", "--cap-add", "NET_ADMIN", "--stop-timeout", "0", IMAGE, "sleep", "9999"]

    def passes(host: Host, container: str, target: str, client: str = TCP, port: int = 1) -> bool:
        call = f"echo hi | {client.format(host=target, port=port).replace('=3', '=1', 1)} 2>/dev/null || true"
        return host.docker("exec", container, "sh", "-c", call) == "hi\n"

    def bridge(name: str) -> str:
        host = lab.hosts[lab.known[name]["node_name"]]
        ends = json.loads(host.docker("inspect", lab.known[name]["workload"]))[0]["NetworkSettings"]["Networks"]
        return str(next(network for network, end in ends.items() if end["IPAddress"] == own[name]))

    def check(host: Host, neighbour: str) -> None:
        lookup = "nslookup -type=a {}.p.dunlin.internal"
        db, free = (lab.inside(neighbour, lookup.format(name)).split()[-1] for name in ("db", "free"))
        host.docker("network", "create", "late")
        for network in "late", "bridge", bridge(neighbour):
            host.docker("run", "--name", f"on-{network}", "--network", network, *keep)
        docker(host, "run --name guest --network shared", *keep)
        for name in "on-late", "on-bridge", f"on-{bridge(neighbour)}", "guest":
            for target, client in (db, TCP), (db, UDP.replace("-t 3", "-t 1")), (own["db"], TCP):
                require(not passes(host, name, target, client), f"{name} on {host.name} has reached {target}")
            require(passes(host, name, free), f"{name} does not reach a service without rules")
            require(passes(host, name, host.uplink.address, port=9001), f"{name} does not reach a published port")
        for bound in "", f",bind={host.uplink.address}":
            require(host.sh(f"echo hi | socat -t 5 - TCP:{db}:1{bound}") == "hi\n", "the host is refused")

    check(one, "free")
    check(two, "web")
    lab.expect("beside them", [("web", "db", "1", True), ("web", own["db"], "1", True)])
    require(one.sh(f"echo hi | socat -t 5 - TCP:{own['db']}:1") == "hi\n", "the host is refused at an own address")

    # Without the engine's rules, the host routes between bridges.
    one.sh("iptables -P FORWARD ACCEPT; iptables -F; iptables -t raw -F; iptables -t nat -F POSTROUTING")
    require(passes(one, "on-bridge", own["free"]), "the host does not route between its bridges")
    require(not passes(one, "on-bridge", own["db"]), "a routed call has passed")

    def datagrams() -> int:
        rows = [line.split() for line in lab.inside("db", "cat /proc/net/snmp").splitlines() if line.startswith("Udp:")]
        return int(dict(zip(*rows, strict=True))["NoPorts"])

    before, joined = datagrams(), f"on-{bridge('free')}"
    send = f"echo hi | socat -u - UDP:{own['db']}:9,bind={own['web']}"
    one.docker("exec", joined, "sh", "-c", f"ip addr add {own['web']}/32 dev eth0; {send}; sleep 1")
    require(datagrams() == before, "a container has passed with the address of a caller on another host")
    lab.inside("web", send)
    until("the caller's own datagram arrives", lambda: datagrams() > before, 10)

    docker(one, "service rm p_db")
    docker(one, f"service create --detach --name p_db --label com.docker.stack.namespace=p {IMAGE} sleep 9999")
    require('"callers"' in one.ask("inspect", "--json", "p/db"), "a service that is created again has lost its rules")


@pytest.mark.long
@pytest.mark.docker
@pytest.mark.packages("socat:socat")
def test_tampered() -> None:
    """limits of bandwidth return after another program has removed them, and `doctor` notices `iptables -F`"""
    lab = Lab()
    one = lab.one
    lab.deploy("p", {"app": service("one", bandwidth={"in": "40mbit", "out": "1.5mbit"})})
    qdiscs = json.loads(one.sh("tc -json qdisc"))
    buckets = sorted(each["dev"] for each in qdiscs if each["kind"] == "tbf")
    port = next(each["dev"] for each in qdiscs if each["kind"] == "clsact" and each["dev"].startswith("veth"))

    def limits() -> tuple[list[int], list[bool]]:
        rates = sorted(
            each["options"]["rate"] for each in json.loads(one.sh("tc -json qdisc")) if each["kind"] == "tbf"
        )
        hooks = [one.sh(f"tc filter show dev {port} {hook}") for hook in ("egress", "ingress")]
        return rates, [f"to device {device})" in listed for device, listed in zip(buckets, hooks, strict=True)]

    whole = limits()
    require(whole == ([187_500, 5_000_000], [True, True]), f"the limits are {whole}")
    changes = [
        f"tc qdisc del dev {buckets[0]} root",
        f"tc qdisc change dev {buckets[1]} root handle 1: tbf rate 1gbit burst 1m limit 1m",
        f"tc qdisc del dev {buckets[0]} root; tc qdisc add dev {buckets[0]} root handle 1: pfifo",
        f"tc qdisc del dev {port} clsact",
        f"tc filter del dev {port} ingress",
        f"ip link del {buckets[1]}",
    ]
    for change in changes:
        one.sh(change)
        until(f"the limits are back after `{change}`", lambda: limits() == whole, 15)
    # One more review must find nothing to restore.
    time.sleep(6)
    require(one.log().count("removed a limit of bandwidth") == len(changes), "the daemon has restored whole limits")
    require(one.sh(f"echo hi | socat -t 5 - TCP:{address(lab.known['app'])}:1") == "hi\n", "no call passes")

    def firewall() -> dict[str, str]:
        checks = json.loads(one.sh(f"{OPTIONS.binary} --host {one.api} doctor --json || true"))
        return next(dict(each) for each in checks if each["name"] == "firewall")

    require(firewall()["status"] == "ok", str(firewall()))
    saved = one.sh("iptables-save")
    for flush in "iptables -F", "iptables -X":
        one.sh(flush)
        found = firewall()
        require(found["status"] == "fail" and "restart Docker" in found["fix"], f"after `{flush}`: {found}")
    subprocess.run([*one.inside, "iptables-restore"], input=saved, text=True, check=True)
    require(firewall()["status"] == "ok", str(firewall()))


@pytest.mark.long
@pytest.mark.docker
@pytest.mark.packages("socat:socat")
def test_egress_ipv6() -> None:
    """under egress, a container calls replicas at their IPv6 addresses, but not the host"""
    lab = Lab()
    one = lab.one
    # Only then does the filter for the outside see bridged packets.
    one.sh("echo 1 >/proc/sys/net/bridge/bridge-nf-call-ip6tables")
    echo = ECHO.replace("TCP-LISTEN", "TCP6-LISTEN")
    services = {"app": service("one", echo, egress=[]), "free": service("one", echo)}
    services["db"] = service("one", echo, callers=[])
    pools = [{"subnet": "10.55.0.0/24"}, {"subnet": "fd00:55::/64"}]
    networks = {"default": {"enable_ipv6": True, "ipam": {"config": pools}}}
    one.compose(json.dumps({"name": "p", "services": services, "networks": networks}))
    one.ask("-n", "p", "run", "--name", "late", "--network", "default", IMAGE, "sleep", "9999")
    lab.known = replicas(one)
    require(address(lab.known["late"]).startswith("10.55.0."), f"`run` has ignored the subnet: {lab.known['late']}")
    one.spawn("outside", "socat", "TCP6-LISTEN:6,fork,reuseaddr", "PIPE")

    def ipv6(name: str, field: str = "GlobalIPv6Address") -> str:
        ends = json.loads(one.docker("inspect", lab.known[name]["workload"]))[0]["NetworkSettings"]["Networks"]
        return f"[{next(iter(ends.values()))[field]}]"

    app, free, db, host = ipv6("app"), ipv6("free"), ipv6("db"), ipv6("app", "IPv6Gateway")
    lab.expect("over IPv6", [("app", free, "1", True), ("free", app, "1", True), ("free", host, "6", True)])
    lab.expect("over IPv6", [("app", host, "6", False), ("app", db, "1", False)])

"""Checks by gRPC, addresses of IPv6 clients, and decisions from measured use."""

import json
import signal
from typing import Any

import pytest

from harness.checks import require, run, until
from harness.hosts import output, public
from harness.images import IMAGE, form
from harness.options import OPTIONS
from harness.services import replicas


def container(script: str, node: str = "", **more: object) -> dict[str, Any]:
    place = {"constraints": [f"node.hostname=={node}"] if node else []}
    command = ["sh", "-c", script]
    return {"image": IMAGE, "command": command, "stop_grace_period": "0s", "deploy": {"placement": place}, **more}


@pytest.mark.long
@pytest.mark.docker
@pytest.mark.packages("etcd:etcd-server")
def test_grpc() -> None:
    """etcd's health service decides whether its container is ready, and a server without gRPC never is"""
    host = public("host")
    form([host], [host], "etcd")
    urls = "--listen-client-urls http://0.0.0.0:2379 --advertise-client-urls http://etcd:2379"
    check = {"x-dunlin": {"readiness": {"grpc": 2379, "interval": "1s", "timeout": "1s", "retries": 1}}}
    services = {
        "etcd": container(f"exec /usr/bin/etcd {urls}", "", **check),
        "http": container("exec httpd -f -p 2379", "", **check),
    }
    host.compose(json.dumps({"services": services}), "--detach")
    until("etcd is ready", lambda: replicas(host).get("etcd", {}).get("ready"))
    until("the other check fails", lambda: "the gRPC health check fails" in output(host, "explain", "p/http"))
    require(not replicas(host)["http"]["ready"], "a server without gRPC is ready")
    etcd = replicas(host)["etcd"]["workload"]
    host.docker("kill", "--signal", signal.SIGSTOP.name, etcd)
    until("a silent etcd is not ready", lambda: not replicas(host)["etcd"]["ready"])
    host.docker("kill", "--signal", signal.SIGCONT.name, etcd)
    until("it is ready again", lambda: replicas(host)["etcd"]["ready"])


@pytest.mark.long
@pytest.mark.docker
@pytest.mark.also("traffic")
@pytest.mark.packages("nginx:nginx-light")
def test_ipv6_clients() -> None:
    """a container with IPv6 sees its IPv6 client through either node, and one that listens on IPv4 still answers"""
    near, far, client = (public(name, ipv6=True) for name in ("near", "far", "client"))
    form([near, far], [near], "nginx")
    folders = "".join(f"{kind}_temp_path /tmp/{kind};" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    server = "server { listen 8080; listen [::]:8080; listen 8081; return 200 $$remote_addr; }"
    config = f"daemon off; pid /tmp/pid; error_log stderr; events {{}} http {{ access_log off; {folders} {server} }}"
    options = {"user": "1000", "tmpfs": ["/tmp:mode=1777"], "configs": ["nginx"], "ports": ["8080:8080", "8081:8081"]}
    web = container("exec /usr/sbin/nginx -e stderr -c /nginx", "near", **options)
    rest = {"configs": {"nginx": {"content": config}}, "networks": {"default": {"enable_ipv6": True}}}
    near.compose(json.dumps({"services": {"web": web}, **rest}))
    own, one, two = (f"2001:db8:{host.uplink.number}::2" for host in (client, near, far))

    def seen(address: str) -> str:
        return run(*client.inside, "curl", "-sSg", "--noproxy", "*", "--max-time", "5", f"http://{address}")

    until("nginx answers through both nodes", lambda: seen(f"[{one}]:8080") and seen(f"[{two}]:8080"))
    for node in one, two:
        require((address := seen(f"[{node}]:8080")) == own, f"through {node} it sees {address}")
        require("." in seen(f"[{node}]:8081"), "a port without IPv6 was reached by IPv6")
    require(seen(f"{near.uplink.address}:8080") == client.uplink.address, "it has lost its IPv4 client")
    near.restart()
    until("it sees the client after a restart of the daemon", lambda: seen(f"[{one}]:8080") == own)
    near.ask("down", "p")
    until("the rules are gone", lambda: "lookup 93" not in near.sh("ip -6 rule"), 90)


@pytest.mark.long
@pytest.mark.docker
@pytest.mark.packages("iperf3:iperf3")
def test_measured() -> None:
    """limits follow a container's use in place, and a weight for the network keeps replicas off a busy link"""
    talker, thinker = public("talker"), public("thinker")
    form([talker, thinker], [talker, thinker], "iperf3")
    talker.ask("label", "talker", "bandwidth=50")
    bounds = {"cpus": {"min": "0.1", "max": "64"}, "memory": {"min": "64m", "max": "512m"}, "down_window": "1m"}
    follows = {"x-dunlin": {"autoscale": {"limits": bounds}}, "tmpfs": ["/data"]}
    services = {
        "sink": container("exec /usr/bin/iperf3 -s", "talker", tmpfs=["/tmp"]),
        "source": container(
            "while :; do /usr/bin/iperf3 -c sink -t 999 -b 40M; sleep 1; done", "talker", tmpfs=["/tmp"]
        ),
        "worker": container("exec sleep 999", "thinker", **follows),
        "heavy": container("exec sleep 999", "thinker"),
    }
    services["heavy"]["deploy"]["resources"] = {"reservations": {"cpus": "0.5"}}
    talker.compose(json.dumps({"services": services}))
    worker = replicas(talker)["worker"]["workload"]

    def limits() -> tuple[int, int]:
        """Thousandths of a core, and MiB."""
        config = json.loads(thinker.docker("inspect", worker))[0]["HostConfig"]
        return config["NanoCpus"] // 1_000_000, config["Memory"] >> 20

    require(limits()[1] == 512, f"it starts with {limits()}")
    until("the limits fall", lambda: limits() == (100, 64), 150)
    thinker.docker("exec", "--detach", worker, "sh", "-c", "head -c 55000000 /dev/zero >/data/x; while :; do :; done")

    for weight, expected in (0, "talker"), (10, "thinker"):
        name = f"weight{weight}"
        services[name] = container("exec sleep 999")
        services[name]["x-dunlin"] = {"weights": {"cpu": 1, "memory": 0, "replicas": 0, "network": weight}}
        talker.compose(json.dumps({"services": services}))
        node = replicas(talker)[name]["node_name"]
        require(node == expected, f"{name} runs on {node}: {output(talker, 'explain', f'p/{name}')}")

    until("both limits rise", lambda: limits()[0] > 100 and limits()[1] > 64, 150)
    print(f"  the limits have fallen to (100, 64) and risen to {limits()}")
    # The shell survives its child, and so does the replica.
    thinker.docker("exec", worker, "sh", "-c", "head -c 300000000 /dev/zero | tail -c 300000000 >/dev/null; true")
    until("a killed child raises the limit", lambda: limits()[1] == 512, 20)
    require(replicas(talker)["worker"]["restarts"] == 0, "the replica has restarted")
    thinker.docker("kill", worker)
    until("it starts again at its maximum", lambda: replicas(talker)["worker"]["ready"] and limits()[1] == 512)
    require("follow its use" in (OPTIONS.work / "thinker.log").read_text(), "no event names the new limits")

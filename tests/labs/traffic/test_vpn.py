"""A project whose services share the network of a VPN container."""

import json
import time
from collections.abc import Callable
from typing import Any

import pytest

from harness.checks import run, until
from harness.hosts import Host, cluster, public
from harness.images import engines, with_libraries
from harness.losses import copied_since, cut_power
from harness.network import internet
from harness.options import OPTIONS

pytestmark = [pytest.mark.long, pytest.mark.docker, pytest.mark.packages("docker-compose:docker-compose")]

OUTSIDE = "192.0.2.80"

# What gluetun lets out while its tunnel is down: answers, and packets for its own subnet.
VPN = """subnet=$$(ip route | awk '/ scope link/ {print $$1}')
/usr/sbin/nft "table inet vpn { chain out { type filter hook output priority 0; policy drop
  oif lo accept; ct state established accept; ip daddr $$subnet accept; }; }"
touch /tmp/closed; exec sleep 9999"""

STACK = ["vpn", "client", "solver"]

# By the calling service.
CALLS = {
    "vpn": ["web:8000", OUTSIDE],
    "client": ["web:8000", "localhost:8191", OUTSIDE],
    "web": ["vpn:8080", "vpn:8191", OUTSIDE],
}


def service(script: str, **more: object) -> dict[str, Any]:
    return {"image": "busybox", "init": True, "command": ["sh", "-ec", script], "stop_grace_period": "1s"} | more


def page(text: str, port: int) -> str:
    return f"echo {text} >/tmp/index.html; exec httpd -f -p {port} -h /tmp"


def project(web_on: str) -> str:
    closed = {"test": ["CMD", "test", "-e", "/tmp/closed"], "interval": "1s"}
    guest = {"network_mode": "service:vpn"}
    services = {
        "vpn": service(VPN, cap_add=["NET_ADMIN"], ports=["8080:8080"], healthcheck=closed),
        "client": service("exec httpd -f -p 8080 -h /data", volumes=["downloads:/data"], **guest),
        "solver": service(page("solved", 8191), **guest),
        "web": service(page("web", 8000), expose=["8000"]),
    }
    standby = {"x-dunlin": {"standby": {"copies": 1, "every": "5s", "failover": "auto"}}}
    services["web"]["deploy"] = {"placement": {"constraints": [f"node.hostname=={web_on}"]}}
    return json.dumps({"services": services, "volumes": {"downloads": standby}})


def answers(execute: Callable[[str, str], str], host: Host) -> dict[str, str]:
    found = {"published": internet().sh(f"curl -s --noproxy '*' -m 3 {host.uplink.address}:8080 || echo none").strip()}
    for caller, targets in CALLS.items():
        for target in targets:
            found[f"{caller} -> {target}"] = execute(
                caller, f"timeout 2 wget -qO- http://{target} || echo none"
            ).strip()
    return found


def test_vpn_project() -> None:
    """a VPN container and its users answer as under Compose, also after a move, a drain and a power cut"""
    hosts = a, b, c = [public(name) for name in "abc"]
    internet().ip(f"addr add {OUTSIDE}/32 dev lo")
    (OPTIONS.work / "index.html").write_text("outside")
    internet().spawn("outside", "busybox", "httpd", "-f", "-p", f"{OUTSIDE}:80", "-h", str(OPTIONS.work))
    engines(*hosts, files=with_libraries("nft"))
    (file := OPTIONS.work / "compose.yaml").write_text(project(web_on="c"))
    on_a, of_project = ["env", f"DOCKER_HOST={a.engine}"], ["--project-name", "p", "--file", str(file)]
    run(*on_a, "docker-compose", *of_project, "up", "--detach")

    def under_compose(name: str, script: str) -> str:
        container = a.docker("ps", "--quiet", "--filter", f"label=com.docker.compose.service={name}").strip()
        return a.docker("exec", container, "sh", "-c", script)

    until("the VPN has closed its network", lambda: under_compose("vpn", "ls /tmp/closed"))
    under_compose("client", "echo film >/data/index.html")
    expected = answers(under_compose, a)
    assert list(expected.values()) == ["film", "web", "none", "web", "solved", "none", "film", "solved", "outside"]

    def under_dunlin(name: str, script: str) -> str:
        return c.ask("exec", f"p/{name}", "--", "sh", "-c", script)

    def runs_on(host: Host) -> None:
        def places() -> list[str]:
            return [node for name, node, _ in c.replicas() if name in STACK]

        until(f"the stack runs on {host.name}", lambda: places() == [host.name] * len(STACK), 120)
        found: dict[str, str] = {}
        try:
            until("all answers are right", lambda: found.update(answers(under_dunlin, c)) or found == expected, 30)
        finally:
            print(found)

    cluster(a, b, c)
    run(*on_a, OPTIONS.binary, "--host", a.api, "deploy", *of_project, "--take-over")
    runs_on(a)

    a.ask("cordon", "c")
    a.ask("volume", "move", "p", "--node", "b")
    runs_on(b)

    a.ask("drain", "b")
    a.ask("uncordon", "b")
    runs_on(a)

    under_dunlin("client", "echo sequel >/data/index.html")
    expected = {call: "sequel" if answer == "film" else answer for call, answer in expected.items()}
    written = time.time()
    until("a standby copy has the write", lambda: copied_since(c, written))
    cut_power(a)
    runs_on(b)

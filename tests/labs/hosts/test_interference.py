"""Other programs change a host's disks and firewall, or its engine is slow."""

import contextlib
import json
import socket
import threading
from pathlib import Path

import pytest

from harness.checks import require, run, until
from harness.hosts import Host, found, output, public
from harness.images import form
from harness.options import OPTIONS
from harness.services import replicas

WEB = """services:
  web:
    image: local/tools
    command: [httpd, -f]
    secrets: [password]
    stop_grace_period: 0s
    deploy: {mode: global}
secrets: {password: {file: password}}
"""
INNER = """services:
  inner: {image: local/tools, command: [httpd, -f], deploy: {placement: {constraints: [node.hostname==one]}}}
networks: {default: {internal: true}}
"""


def deploy_web(host: Host, *flags: str) -> None:
    (OPTIONS.work / "password").write_text("sesame")
    host.compose(WEB, *flags)


def test_late_disk() -> None:
    """the daemon does not start without its disk, and ends when another one is mounted; a lost route returns"""
    host, disk, table = public("one"), OPTIONS.work / "disk", OPTIONS.work / "fstab"
    for folder in disk, (place := OPTIONS.work / "one"):
        folder.mkdir()
    table.write_text(f"{disk} {place} none bind,nofail\n")
    run("mount", "--bind", str(table), "/etc/fstab")
    host.start()
    require(host.daemon.wait(60) and "is not mounted" in host.log(), "the daemon did not miss its disk")
    require(not any(place.iterdir()), "the daemon has written below the mount point")

    table.write_text("")
    found(host)
    host.ip("route flush table local proto 93")
    until("the route is back", lambda: "10.93.0.0/16" in host.sh("ip route show table local"))
    run("mount", "--bind", str(disk), str(place))
    require(host.daemon.wait(60) and "a disk was mounted" in host.log(), "the daemon went on without its state")
    require(not any(disk.iterdir()), f"the daemon has written to the disk: {list(disk.iterdir())}")


@pytest.mark.long
@pytest.mark.docker
@pytest.mark.also("traffic")
def test_firewalls() -> None:
    """doctor and status find firewalls by real packets; rules and devices that other programs remove return"""
    hosts = [one := public("one"), two := public("two")]
    form(hosts, hosts)
    deploy_web(one)
    (file := OPTIONS.work / "inner.yaml").write_text(INNER)
    one.ask("deploy", "--project-name", "inner", "--file", str(file))

    def is_proven() -> bool:
        checks = {each["name"]: each for each in json.loads(output(one, "doctor", "--json"))}
        require(checks.get("test packets", {}).get("status") == "ok", str(checks.get("test packets")))
        return True

    def fix() -> str:
        return one.sh(f"{OPTIONS.binary} --host {one.api} doctor --fix 2>&1 || true")

    until("packets pass", is_proven)
    one.nft('table inet own { chain in { type filter hook input priority 0; iifname "dl*" udp dport 53 drop; }; }')
    one.refuses("containers on one reach neither names", "doctor")
    inner = replicas(one)["inner"]["workload"]
    one.ip("rule del pref 94")
    one.docker("exec", inner, "sh", "-c", f"! ping -c1 -W1 {two.uplink.address}")
    until("the seal is back", lambda: "94:" in one.sh("ip rule"))
    one.nft("table inet own { chain in { type filter hook input priority 0; ip daddr 10.93.0.0/16 drop; }; }")
    one.refuses("containers on one reach neither names", "doctor")
    until("status says so", lambda: "containers on one reach neither names" in output(two, "status"), 120)
    require("inet own in" in fix() and is_proven(), "doctor does not name the chain")
    until("status is content", lambda: two.ask("status"))

    one.nft("table inet own { chain through { type filter hook forward priority 0; policy drop; }; }")
    one.nft("add rule inet own through oifname wan accept")
    require("inet own through" not in fix(), "doctor overlooks a rule for the outgoing device")
    one.nft("flush chain inet own through")
    require("inet own through" in fix() and "inet own" not in fix(), "doctor does not open the forward chain")
    one.sh("iptables -A INPUT -d 10.93.0.0/16 -j DROP")
    is_proven()

    two.nft("table inet own { chain in { type filter hook input priority 0; udp dport 7402 drop; }; }")
    one.refuses("do not reach the own addresses of those on two", "doctor")
    two.nft("delete table inet own")
    tap = one.sh("ip -brief link show type tun").split()[0]
    one.ip(f"link set {tap} nomaster down")
    until("the device is back in its bridge", is_proven)
    bridge = one.sh(f"ip link show {tap}").partition(" master ")[2].split()[0]
    for damage in f"route flush dev {bridge}", f"address flush dev {bridge}", f"link set {bridge} down":
        one.ip(damage)
        until(f"the bridge works after `ip {damage}`", is_proven)
    one.sh("iptables -t nat -F; iptables -t nat -X")
    one.refuses("removed Docker's NAT rules", "doctor")
    # The table that Docker 29 has instead, with its nftables back end.
    one.nft("add table ip docker-bridges")
    is_proven()
    one.nft("delete table ip docker-bridges")
    one.refuses("removed Docker's NAT rules", "doctor")


class SlowEngine:
    """A relay in front of an engine, which holds requests back, or loses the answers to starts."""

    def __init__(self, host: Host) -> None:
        self.behind = host.engine.removeprefix("unix://")
        self.listener = socket.create_server(f"{self.behind}.slow", family=socket.AF_UNIX)
        self.answers, self.starts = threading.Event(), 0
        self.answers.set()
        host.engine += ".slow"
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self) -> None:
        while True:
            near, far = self.listener.accept()[0], socket.socket(socket.AF_UNIX)
            far.connect(self.behind)
            is_start = threading.Event()
            for ends in (near, far), (far, near):
                threading.Thread(target=self.relay, args=(*ends, is_start), daemon=True).start()

    def relay(self, source: socket.socket, target: socket.socket, is_start: threading.Event) -> None:
        with contextlib.suppress(OSError):
            while (data := source.recv(1 << 16)) and not is_start.is_set():
                if b"/containers/" in data[:30] and b"/start" in data.partition(b"\r")[0]:
                    self.starts += 1
                    is_start.set()
                self.answers.wait()
                target.sendall(data)
            target.shutdown(socket.SHUT_RDWR)


@pytest.mark.docker
@pytest.mark.also("runtimes")
def test_slow_engine() -> None:
    """a start whose answer is lost has happened; containers keep their secrets while their engine is silent"""
    form([host := public("one")], [host])
    engine = SlowEngine(host)
    host.restart()
    until("the daemon answers", host.nodes)
    deploy_web(host)
    require(engine.starts == 1, f"the container was started {engine.starts} times")
    container = json.loads(host.docker("inspect", replicas(host)["web"]["workload"]))[0]
    secret = next(Path(mount["Source"]) for mount in container["Mounts"] if "secrets" in mount["Destination"])
    engine.answers.clear()
    host.restart()
    until("the daemon has given up waiting", lambda: "waits for the container engine" in host.ask("ps", "--json"))
    require(secret.exists(), "the secret of a running container was deleted")
    engine.answers.set()
    until("the container is adopted", host.replicas)
    require(host.ask("exec", "web", "cat", "/run/secrets/password") == "sesame", "the secret is gone")
    require(engine.starts == 1, "the container was started again")

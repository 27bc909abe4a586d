"""Hosts with a daemon and an engine of their own, on the internet or behind a router, and clusters of them."""

import contextlib
import itertools
import json
import os
import signal
import socket
import subprocess
import sys
import uuid
from pathlib import Path
from typing import Any

from harness.checks import require, run, until
from harness.network import Namespace, Router, Uplink
from harness.options import OPTIONS

PORTS = itertools.count(8001)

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

POWER_OFF = """table inet off {
  chain in { type filter hook input priority 0; policy drop; }
  chain out { type filter hook output priority 0; policy drop; }
}"""


class Host(Namespace):
    uplink: Uplink
    router: Router
    daemon: subprocess.Popen[bytes]

    def __init__(self, name: str) -> None:
        super().__init__(name)
        self.api = f"unix://{OPTIONS.work}/{name}/api.sock"
        self.binary = OPTIONS.binary
        self.engine = ""
        self.environment: list[str] = []

    def start_engine(self) -> None:
        """Gives the host a dockerd of its own, or the engine of the fixture `engine`."""
        folder = OPTIONS.work / f"{self.name}-engine"
        if other := os.environ.get("DUNLIN_LAB_ENGINE"):
            folder.mkdir(exist_ok=True)
            self.engine = f"unix://{folder}/sock"
            # The engine's own mounts stay with it, but it must see those that the host makes later.
            apart = ["unshare", "--mount", "--propagation", "slave"]
            self.spawn(folder.name, *apart, other, str(folder), "127.0.0.1")
        else:
            self.engine = f"unix://{folder}.sock"
            places = ["--data-root", f"{folder}/data", "--exec-root", f"{folder}/exec", "--pidfile", f"{folder}.pid"]
            self.spawn(folder.name, "dockerd", *places, "--host", self.engine)
        until(f"the engine of {self.name} answers", lambda: self.docker("info"))

    def docker(self, *words: str) -> str:
        return run("docker", "--host", self.engine, *words)

    def start(self, *flags: str, name: str = "") -> None:
        self.nft("add table inet off; delete table inet off")
        own = ["--name", name or self.name, "--data-dir", str(OPTIONS.work / self.name), "--api", self.api]
        own += ["--runtime", "docker" if self.engine else "process", "--no-mdns"]
        environment = [f"DOCKER_HOST={self.engine}", *self.environment]
        self.daemon = self.spawn(self.name, "env", *environment, self.binary, "up", *own, *flags)

    def stop(self) -> None:
        self.daemon.terminate()
        until(f"{self.name} stops", lambda: self.daemon.poll() is not None)

    def restart(self, *flags: str) -> None:
        self.stop()
        self.start(*flags)

    def power_off(self) -> None:
        self.nft(POWER_OFF)
        # The lab's process namespace holds only what the lab started.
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


def speed_up(factor: int) -> None:
    """Daemons that start from now on run their slow background tasks this many times as often, at most 60."""
    os.environ["DUNLIN_TEST_SPEEDUP"] = str(factor)


def cluster(first: Host, *others: Host) -> str:
    ticket = found(first)
    for host in others:
        host.start("--join", ticket)
    all_alive(first, *others)
    return ticket


def boot(host: Host, *flags: str, hostname: str = "", environment: str = "DUNLIN_TICKET=") -> None:
    """Starts a daemon with mDNS, and with a host name and a machine id of its own."""
    host.nft("add table inet off; delete table inet off")
    etc = OPTIONS.work / f"{host.name}-etc"
    etc.mkdir(exist_ok=True)
    (etc / "machine-id").write_text(uuid.uuid5(uuid.NAMESPACE_DNS, host.name).hex)
    script = f'hostname {hostname or host.name}; mount -t overlay -o lowerdir={etc}:/etc etc /etc; exec "$@"'
    daemon = [host.binary, "up", "--data-dir", str(OPTIONS.work / host.name), "--runtime", "process", *flags]
    apart = ["unshare", "--uts", "--mount", "sh", "-ec", script, "sh"]
    host.daemon = host.spawn(host.name, *apart, "env", environment, *daemon)


def output(host: Host, *words: str) -> str:
    """What a command prints, whether it reports a fault or not."""
    return subprocess.run([OPTIONS.binary, "--host", host.api, *words], capture_output=True, text=True).stdout


def all_output(host: Host, *words: str) -> str:
    """The same, with its warnings and errors."""
    done = subprocess.run([OPTIONS.binary, "--host", host.api, *words], capture_output=True, text=True)
    return done.stdout + done.stderr


def with_own_folders(name: str) -> Host:
    """A host whose rclone and Docker meet at their usual paths, without seeing those of other hosts."""
    host = public(name)
    script = f"""mount --make-rshared /
        for at in /run/docker /run/{name} /var/cache /var/lib; do mount --mkdir -t tmpfs own $at; done
        mkdir /run/{name}/upper /run/{name}/work
        mount -t overlay own -o lowerdir=/etc,upperdir=/run/{name}/upper,workdir=/run/{name}/work /etc
        exec sleep infinity"""
    holder = host.spawn(name, "unshare", "--mount", "sh", "-ec", script)
    until("the folders are mounted", lambda: Path(f"/proc/{holder.pid}/comm").read_text() == "sleep\n")
    # Without a working folder of its own, nsenter would change to the root.
    host.inside += [f"--mount=/proc/{holder.pid}/ns/mnt", f"--wdns={OPTIONS.work}/page"]
    return host


def with_empty(name: str, folder: Path) -> Host:
    """A host that has a folder of its own at this path, and sees none of the files that the lab has there."""
    host = public(name)
    (own := OPTIONS.work / f"{name}-{folder.name}").mkdir()
    script = f"mount --make-rshared /; mount --bind {own} {folder}; exec sleep infinity"
    # Outside the host's network, so that it outlasts a power cut.
    holder = subprocess.Popen(["unshare", "--mount", "sh", "-ec", script])
    until("the folder is mounted", lambda: Path(f"/proc/{holder.pid}/comm").read_text() == "sleep\n")
    host.inside.append(f"--mount=/proc/{holder.pid}/ns/mnt")
    return host

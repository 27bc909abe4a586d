"""The hosts of a sequence: their commands and faults, and what must hold between two steps."""

import json
import subprocess
import time
from collections.abc import Callable
from typing import Any

from harness.checks import Failure, require
from harness.copies.oracle import DATABASE, Oracle
from harness.hosts import Host, public
from harness.options import OPTIONS

VOLUMES = ["p/p_data", "p/p_log"]
SPARE = "spare"
# A copy's listed time may be this many seconds later than its last row.
SLACK = 1
# The seconds that a command or a condition may take.
PATIENCE = 180


def wait(what: str, holds: Callable[[], object], pause: float = 0.2) -> None:
    """Polls ever more slowly. Unlike `until`, it does not retry after a violation."""
    deadline = time.monotonic() + PATIENCE
    while not holds():
        require(time.monotonic() < deadline, f"timed out waiting until {what}")
        time.sleep(pause)
        pause = min(pause * 1.5, 3)


def note(text: str) -> None:
    print(f"{time.time():.2f} {text}", flush=True)


def listing(host: Host, command: str) -> list[dict[str, Any]]:
    """Is empty if the host does not answer."""
    try:
        return list(json.loads(host.ask(*command.split(), "--json")))
    except Failure:
        return []


def alive(host: Host) -> set[str]:
    """Is empty while the host has doubts about a node."""
    states = {node["name"]: node["state"] for node in listing(host, "nodes")}
    return set() if "suspect" in states.values() else {name for name in states if states[name] == "alive"}


def boot(name: str, *flags: str) -> Host:
    host = public(name)
    host.start("--dns", "off", "--no-port-mapping", *flags)
    wait(f"{name} answers", lambda: alive(host))
    return host


class Cluster:
    def __init__(self, failover: str) -> None:
        self.failover, self.service, self.revision = failover, "db", 0
        self.oracle = Oracle(OPTIONS.work / "journals")
        (OPTIONS.work / "database").write_text(DATABASE)
        (OPTIONS.work / "passphrase").write_text("correct horse")
        self.entry = boot("n1")
        self.hosts, self.joined = [self.entry], 1
        self.away: Host | None = None
        # Hosts whose replicas do not count: they are in another cluster, or have not yet heard of a takeover.
        self.ignored = {SPARE}
        # The moment of the newest standby copies, as listed at the end of the last step.
        self.safe = 0.0
        self.output = ""
        self.join()
        self.join()
        self.add_target(self.entry)

    def connected(self) -> list[Host]:
        return [host for host in self.hosts if host is not self.away]

    def holder(self) -> Host:
        return next(host for host in self.hosts if host.name == self.oracle.current.host)

    def others(self) -> list[Host]:
        return [host for host in self.connected() if host is not self.holder()]

    def attempt(self, command: str, arguments: str = "", on: Host | None = None) -> bool:
        """Runs a user's command, which may be refused."""
        host, words = on or self.entry, f"{command} {arguments}".split()
        if words[0] in ("deploy", "down", "drain", "rollback", "start", "stop"):
            words += ["--timeout", f"{PATIENCE}s"]
        note(f"{host.name}$ dunlin {command} {arguments}")
        line = [OPTIONS.binary, "--host", host.api, *words]
        done = subprocess.run(line, input="", capture_output=True, text=True, timeout=3 * PATIENCE)
        self.output = done.stdout + done.stderr
        print(*(f"    {each}" for each in self.output.splitlines()), f"    exit {done.returncode}: {command}", sep="\n")
        require(done.returncode in (0, 1, 3, 4, 5, 6), f"`{command}` crashed or was not understood")
        return done.returncode == 0

    def insist(self, command: str, arguments: str = "", on: Host | None = None) -> None:
        """Runs a command that must succeed, at the latest when all hosts are back."""
        if not self.attempt(command, arguments, on):
            self.heal()
            wait(f"`{command}` succeeds", lambda: self.attempt(command, arguments, on), pause=2)

    def add_target(self, host: Host) -> None:
        self.insist("backup target add", f"t {OPTIONS.work}/target --passphrase-file passphrase", host)

    def deploy(self, flags: str = "", *, schedule: bool = False, spare: Host | None = None) -> None:
        keys: dict[str, object] = {} if spare else {"standby": {"every": "5s", "failover": self.failover}}
        if schedule:
            keys["backup"] = {"schedule": "*/10 * * * * *", "keep": {"last": 1}}
        service = {
            "command": ["bash", str(OPTIONS.work / "database"), str(self.oracle.journals), str(self.revision)],
            "volumes": ["data:/data", "log:/log"],
            "x-dunlin": {"runtime": "process"},
        }
        volumes = {name: {"x-dunlin": keys} for name in ("data", "log")}
        file = {"name": "p", "services": {self.service: service}, "volumes": volumes}
        (OPTIONS.work / "compose.yaml").write_text(json.dumps(file))
        self.insist(f"deploy {flags}".strip(), on=spare)

    def agree(self) -> None:
        names = {host.name for host in self.connected()}
        wait(f"{sorted(names)} see just each other", lambda: all(alive(host) == names for host in self.connected()))

    def join(self) -> None:
        self.joined += 1
        self.hosts.append(boot(f"n{self.joined}", "--join", self.entry.ask("ticket", "--role", "admin").split()[-1]))
        self.agree()

    def cut(self, host: Host, *, power: bool) -> None:
        note(f"{host.name} {'loses power' if power else 'is cut off'}")
        self.away = host
        host.uplink.cut()
        if power:
            host.power_off()
            host.daemon.wait()
        if self.entry is host:
            self.entry = self.connected()[0]
        self.agree()

    def heal(self) -> None:
        if not (host := self.away):
            return
        note(f"{host.name} is back")
        self.away = None
        host.uplink.cut(False)
        if host.daemon.poll() is not None:
            host.start("--dns", "off", "--no-port-mapping")
        self.agree()
        if host.name in self.ignored:
            wait(
                f"{host.name} stops writing to its inactive copy",
                lambda: self.active(host) == self.active(self.entry) and host.name not in self.writers(),
            )
            for replica in self.oracle.read():
                replica.judged |= replica.host == host.name
            self.ignored.remove(host.name)

    def active(self, host: Host) -> list[str]:
        """The nodes that, according to this host, have the active copies."""
        return [copy["node_name"] for each in listing(host, "volume ls") for copy in each["copies"] if copy["counts"]]

    def writers(self) -> list[str]:
        names = {host.name for host in self.connected()}
        return [replica.host for replica in self.oracle.read() if replica.host in names and replica.runs()]

    def standby_moment(self) -> float:
        moments = [
            max((copy["at"] / 1000 for copy in each.get("standbys", []) if copy["reachable"]), default=0)
            for each in listing(self.entry, "volume ls")
        ]
        return float(min(moments, default=0)) - SLACK

    def lapses(self) -> list[str]:
        volumes = listing(self.entry, "volume ls")
        return [lapse for each in volumes for lapse in each.get("protection", {}).get("lapses", [])]

    def standby_origins(self) -> set[str]:
        """The first row of each standby copy on the connected hosts' disks."""
        folders = [OPTIONS.work / host.name / "volumes/.copies" for host in self.connected()]
        try:
            return {row for folder in folders for file in folder.rglob("rows") for row in file.read_text().split()[:1]}
        except FileNotFoundError:
            return self.standby_origins()

    def settle(self, *, may_fail_over: bool = False) -> None:
        """Waits until one replica writes, on the node with the active copies, and checks what it began with."""
        begun = time.time()

        def writes() -> bool:
            self.oracle.follow(self.ignored, self.safe if may_fail_over and self.failover == "auto" else None)
            return self.oracle.current.wrote_after(begun) and self.oracle.current.host in self.writers()

        def alone() -> bool:
            if not writes() or len(writers := self.writers()) != 1:
                return False
            return all(self.active(host) == writers * len(VOLUMES) for host in self.connected())

        wait("the service runs", writes)
        wait("nothing writes to an inactive copy", alone)
        self.safe = self.standby_moment()
        note(f"{self.oracle.current.host} writes, and has {len(self.oracle.current.rows)} rows")

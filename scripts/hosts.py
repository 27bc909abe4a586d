"""The scenarios of `scripts/sites` in which a host shuts down, is slow, or is changed by other programs."""

import contextlib
import json
import os
import signal
import socket
import subprocess
import threading
import time
from collections.abc import Iterator
from pathlib import Path

from clustered import IMAGE, form, replicas
from internet import OPTIONS, Host, all_alive, found, public, report, require, run, until
from mixed import former_program
from upgrades import install, runs

# The application says farewell to the database by its name. The database needs longer than Docker's default grace.
SHOP = """services:
  db:
    image: local/tools
    stop_signal: SIGUSR1
    stop_grace_period: 60s
    volumes: [data:/data]
    command:
      - sh
      - -c
      - trap 'echo signal >>/data/log; sleep 11; echo clean >>/data/log; exit 0' USR1; httpd -h /etc; sleep 999 & wait
  app:
    image: local/tools
    depends_on: [db]
    volumes: [data:/data]
    command:
      - sh
      - -c
      - trap 'sleep 1; wget -qO- db/hosts && echo farewell >>/data/log; exit 0' TERM; httpd; sleep 999 & wait
volumes: {data: {}}
"""
WEB = """services:
  web:
    image: local/tools
    command: [httpd, -f]
    secrets: [password]
    stop_grace_period: 0s
    deploy: {mode: global}
secrets: {password: {file: password}}
"""
READER = """services:
  reader: {command: [sleep, "9999"], secrets: [password], x-dunlin: {runtime: process}}
secrets: {password: {external: true}}
"""
INNER = """services:
  inner: {image: local/tools, command: [httpd, -f], deploy: {placement: {constraints: [node.hostname==one]}}}
networks: {default: {internal: true}}
"""


def deploy_web(host: Host, *flags: str) -> None:
    (OPTIONS.work / "password").write_text("sesame")
    host.compose(WEB, *flags)


def output(host: Host, *words: str) -> str:
    """What a command prints, whether it reports a fault or not."""
    return subprocess.run([OPTIONS.binary, "--host", host.api, *words], capture_output=True, text=True).stdout


def shut_down(former: str | None) -> None:
    one, two = public("one"), public("two")
    one.binary = former or one.binary
    form([one, two], [one])
    one.compose(SHOP)
    if former:
        one.binary = OPTIONS.binary
        one.restart()
        until("the containers are adopted", lambda: len(one.replicas()) == 2)
    else:
        grace = one.docker("inspect", "--format={{.Config.StopTimeout}}", replicas(one)["db"]["workload"])
        require(grace == "60\n", f"the engine would give the database {grace}")
    one.ask("systemd", "shutdown")
    log = (OPTIONS.work / "one/volumes/p/p_data/log").read_text().split()
    require(log == ["farewell", "signal", "clean"], f"the services have logged {log}")
    require(not one.docker("ps", "--quiet"), "a container still runs")
    one.daemon.terminate()
    one.daemon.wait()
    require(not (OPTIONS.work / "one/listeners.sock").exists(), "a holder keeps the data disk busy")
    until("the peer knows why", lambda: "since it was shut down" in output(two, "status"))
    one.restart()
    until("both services run again", lambda: len(one.replicas()) == 2)


def shutdown() -> None:
    """a shutdown stops containers in order, with their signals, grace and names; a supervisor survives SIGTERM"""
    shut_down(None)
    found(lone := public("lone"))
    notes = OPTIONS.work / "notes"
    script = f"trap 'sleep 1; echo clean >{notes}; exit 0' TERM; echo $$ $PPID >{notes}; sleep 999 & wait"
    lone.ask("run", "--name", "db", "--", "sh", "-c", script)
    until("the process runs", notes.read_text)
    process, supervisor = notes.read_text().split()
    require(int(Path(f"/proc/{process}/oom_score_adj").read_text()) >= 0, "a replica is protected like the daemon")
    lone.daemon.terminate()
    lone.daemon.wait()
    os.kill(int(supervisor), signal.SIGTERM)
    until("the process ends cleanly", lambda: notes.read_text() == "clean\n")
    lone.start()
    until("it runs again", lambda: notes.read_text() != "clean\n")


def slow_stop() -> None:
    """a shutdown brings the last writes to all standby copies, although one database outlasts the handover"""
    one, two, three = public("one"), public("two"), public("three")
    ticket, stops = found(one), {"a": 65, "b": 0}
    script = "trap 'sleep %d; touch $$DUNLIN_VOLUME_%s/last; exit' TERM; sleep 999 & wait"
    common = {"stop_grace_period": "2m", "x-dunlin": {"runtime": "process"}}
    services = {
        name: {"command": ["sh", "-c", script % (seconds, name.upper())], "volumes": [f"{name}:/data"], **common}
        for name, seconds in stops.items()
    }
    volumes = dict.fromkeys(stops, {"x-dunlin": {"standby": {"copies": 1, "every": "1h"}}})
    one.compose(json.dumps({"services": services, "volumes": volumes}))
    for host in two, three:
        host.start("--join", ticket)
    until(
        "both have copies", lambda: all(each.get("standbys") for each in json.loads(one.ask("volume", "ls", "--json")))
    )
    subprocess.run([OPTIONS.binary, "--host", one.api, "systemd", "shutdown"], check=True, timeout=300)
    one.power_off()
    until("both run elsewhere", lambda: {name for name, node, _ in two.replicas() if node != "one"} == set(stops))
    for name, node, _ in two.replicas():
        require((OPTIONS.work / node / f"volumes/p/p_{name}/last").exists(), f"{name} lacks its last write")


def former_stop() -> None:
    """a shutdown gives containers of the former release their grace too"""
    shut_down(former_program())


def late_disk() -> None:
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


def firewalls() -> None:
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


def slow_engine() -> None:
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


def frozen_exec() -> None:
    """a container is thawed after each pause, although commands keep entering it"""
    form([host := public("one")], [host])
    host.docker("run", "--detach", "--name", "busy", IMAGE, "sleep", "999")
    for _ in range(3):
        host.spawn("exec", "sh", "-c", f"while :; do docker --host {host.engine} exec busy sleep 0; done")
    target = {"container": {"engine": host.engine.removeprefix("unix://"), "name": "busy"}}
    order = json.dumps({"targets": [target], "limit_ms": 10_000, "record": str(OPTIONS.work / "frozen")})
    pauses, until_then = [], time.monotonic() + 60
    while (begun := time.monotonic()) < until_then:
        run(OPTIONS.binary, "__supervise", "--freeze", stdin=order + "\n")
        pauses.append(time.monotonic() - begun)
        host.docker("exec", "busy", "sleep", "0")
    report("pauses, the longest", f"{len(pauses)}, {max(pauses):.1f} s")


@contextlib.contextmanager
def tenth_of_a_core(host: Host) -> Iterator[None]:
    """Limits all that the host starts from now on."""
    is_unified = not Path("/sys/fs/cgroup/cpu").exists()
    group = Path("/sys/fs/cgroup", "" if is_unified else "cpu", OPTIONS.work.name)
    group.mkdir()
    (group / ("cpu.max" if is_unified else "cpu.cfs_quota_us")).write_text("10000")
    host.inside += ["sh", "-c", f'echo 0 >{group}/cgroup.procs; exec "$@"', "sh"]
    try:
        yield
    finally:
        host.power_off()
        subprocess.run(["find", group, "-type", "d", "-delete"])


def slow_host() -> None:
    """with a tenth of a core a host joins, deploys, saves and upgrades; busy replicas do not get it declared lost"""
    hosts = hub, board = public("hub"), public("board")
    new = install(*hosts)

    def slowly(what: str, *words: str) -> None:
        begun, command = time.monotonic(), [*board.inside, OPTIONS.binary, "--host", board.api, *words]
        done = subprocess.run(command, capture_output=True, text=True, timeout=1200)
        require(done.returncode == 0, f"{what}: {done.stdout}{done.stderr}")
        report(what, f"{time.monotonic() - begun:.0f} s")

    (file := OPTIONS.work / "compose.yaml").write_text("""services:
  db:
    command: [sh, -c, 'head -c 20M /dev/urandom >$$DUNLIN_VOLUME_DATA/rows; exec sleep 9999']
    volumes: [data:/data]
    deploy: {placement: {constraints: [node.hostname==board]}}
    x-dunlin: {runtime: process}
volumes: {data: {}}
""")
    with tenth_of_a_core(board):
        found(board)
        slowly("join", "join", found(hub))
        slowly("deploy", "deploy", "--project-name", "p", "--file", str(file))
        slowly("add a target", "backup", "target", "add", "store", "node:hub")
        slowly("backup", "backup", "run", "p/p_data", "--to", "store")
        slowly("upgrade", "upgrade", new)
        require(all(runs(host, new) for host in hosts), "a host runs the previous program")
        all_alive(*hosts)
        spin = "for _ in $(seq 50); do while :; do :; done & done; wait"
        slowly(
            "start 50 busy processes", "run", "--name=spin", "--constraint=node.hostname==board", "--", "sh", "-c", spin
        )
        for _ in range(60):
            require(hub.nodes()["board"]["state"] != "down", "the busy host was declared lost")
            time.sleep(0.5)


def arm() -> None:
    """a program for ARM, under qemu, opens the former release's data, joins an x86 node and runs a replica"""
    program = os.environ.get("ARM_PROGRAM", "")
    require(program, "ARM_PROGRAM must name the program for ARM")
    with open(program, "rb") as file:
        has_64_bits = file.read(5)[4] == 2
    arch, machine, abi = ("arm64", "aarch64", "gnu") if has_64_bits else ("arm", "arm", "gnueabihf")
    # The daemon starts itself as a supervisor. In a user namespace, qemu is registered for this host alone.
    formats, libraries = "/proc/sys/fs/binfmt_misc", f"QEMU_LD_PREFIX=/usr/{machine}-linux-{abi}"
    (emulated := OPTIONS.work / "emulated").write_text(f"""#!/bin/sh
export {libraries}
exec unshare --map-root-user --mount sh -ec 'mount -t binfmt_misc none {formats}
  cat /usr/lib/binfmt.d/qemu-{machine}.conf >{formats}/register; exec "$@"' sh {program} "$@"
""")
    emulated.chmod(0o755)
    hub, old, new = public("hub"), public("old"), public("new")
    old.binary = former_program()
    found(old)
    run(OPTIONS.binary, "--host", old.api, "secret", "create", "password", "-", stdin="sesame")
    old.compose(READER)
    old.ask("scale", "reader=0")
    old.binary = new.binary = str(emulated)
    old.restart()
    until("the data is open", lambda: old.nodes()["old"]["facts"]["arch"] == arch)
    old.ask("scale", "reader=1")
    require(old.ask("exec", "reader", "sh", "-c", "cat $DUNLIN_SECRETS_DIR/password") == "sesame", "the secret is lost")
    old.power_off()

    new.start("--join", found(hub))
    all_alive(hub, new)
    flags = "--publish=8000:80", f"--env={libraries}", f"--constraint=node.platform.arch=={arch}"
    hub.ask("run", "--name=web", *flags, "--", "dunlin", "whoami")
    until("the replica answers through the x86 node", lambda: hub.whoami(8000) == "new")

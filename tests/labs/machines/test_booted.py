"""The package is installed in a virtual machine with systemd."""

import json
import os
import shlex
import shutil
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from unittest.mock import patch

import pytest

from harness import machine, upgrades
from harness.checks import Failure, report, require, run, until
from harness.hosts import public
from harness.network import internet
from harness.options import CACHE, OPTIONS, TOP
from harness.services import READER

pytestmark = [
    pytest.mark.nightly,
    pytest.mark.debian,
    pytest.mark.alone,
    pytest.mark.packages(
        "qemu-system-x86_64:qemu-system-x86", "qemu-img:qemu-utils", "mmdebstrap:mmdebstrap", "busybox:busybox-static"
    ),
]

GUESTS = Path(__file__).with_name("guests")
# Raise the number when `guests make` changes.
DISKS = {"amd64": CACHE / "guest-2", "arm64": CACHE / "guest-arm64-1"}
PATIENCE = 900

# The image has only links into the host's /usr. The writer's last row needs the database's name during the shutdown,
# and its first stop outlasts the unit's timeout.
SHOP = """x-host: &host
  image: local/links
  environment: {PATH: "/usr/lib/postgresql/15/bin:/usr/bin", PGDATA: /data/pg, PGUSER: postgres, PGHOST: db}
  stop_grace_period: 3m
services:
  db:
    <<: *host
    stop_signal: SIGINT
    volumes: [/usr:/usr:ro, data:/data]
    command:
      - sh
      - -ec
      - |
        own='setpriv --reuid=postgres --regid=postgres --clear-groups'
        chown postgres /data
        [ -e $$PGDATA ] || { $$own initdb; echo 'host all all all trust' >>$$PGDATA/pg_hba.conf; }
        exec $$own postgres -h '*' -k '' 2>>/data/log
  writer:
    <<: *host
    depends_on: [db]
    volumes: [/usr:/usr:ro]
    command:
      - sh
      - -c
      - |
        trap '[ -e /stopped ] || sleep 95; touch /stopped; psql -c "insert into rows values (-1)"; exit' TERM
        until psql -c 'create table if not exists rows (n int)'; do sleep 5; done
        while :; do printf '%s\\n' 'insert into rows values (0) \\watch 0.5' | psql -q >/dev/null; sleep 3; done &
        wait
  process:
    command: [sh, -c, 'trap "sleep 3; touch /root/clean; exit" TERM; sleep 9999 & wait']
    deploy: {placement: {constraints: [node.hostname==box]}}
    x-dunlin: {runtime: process}
volumes: {data: {}}
"""
# Each row is acknowledged in a file outside of the volume.
ORDERS = {
    "services": {
        "orders": {
            "command": [
                "sh",
                "-c",
                "trap exit TERM; while sleep 1; do date +%s | tee -a $$DUNLIN_VOLUME_DATA/rows >>$$ROWS; done",
            ],
            "environment": {"ROWS": "/mnt/rows"},
            "volumes": ["data:/data"],
            "x-dunlin": {"runtime": "process"},
        }
    },
    "volumes": {"data": {"x-dunlin": {"standby": {"copies": 1, "every": "1h", "failover": "auto"}}}},
}
OUTSIDE = "nsenter", "--net=/run/netns/dunlin-guests"
TUNNEL, BOX = "203.0.113.1", "203.0.113.2"


def processor() -> str:
    return os.environ.get("PROCESSOR", "amd64")


def make_disk() -> Path:
    disk = DISKS[processor()]
    if (disk / "root").exists() or not (disk / "disk").exists():
        shutil.rmtree(disk, ignore_errors=True)
        subprocess.run(["unshare", "--mount", GUESTS, "make", disk], check=True)
    return disk


@pytest.fixture(scope="session")
def disk() -> None:
    subprocess.run(["cargo", "fetch", "--locked", "--quiet"], cwd=TOP, check=True)
    make_disk()


@pytest.fixture(scope="session")
def arm_program() -> str:
    target = "aarch64-unknown-linux-gnu"
    machine.skip_unless(f'test -d "$(rustc --print target-libdir --target {target})"', f"needs Rust's target {target}")
    subprocess.run(["cargo", "fetch", "--locked", "--quiet"], cwd=TOP, check=True)
    with patch.dict(os.environ, PROCESSOR="arm64"):
        make_disk()
    return machine.build("dist", "arm64")


def guests(order: str, *words: str, seconds: int = PATIENCE) -> str:
    command = [str(GUESTS), order, str(OPTIONS.work), "box", *words]
    try:
        done = subprocess.run(command, capture_output=True, text=True, timeout=seconds)
    except subprocess.TimeoutExpired as error:
        raise Failure(str(error)) from None
    require(done.returncode == 0, f"{order} {words}: {done.stdout}{done.stderr}")
    return done.stdout.strip()


def sh(script: str) -> str:
    return guests("run", f"set -e; export HOME=/root; cd; {script}")


def soon(condition: str) -> None:
    sh(f"for _ in $(seq 60); do if {condition}; then exit; fi; sleep 3; done >/dev/null 2>&1; dunlin ps; {condition}")


def sql(query: str) -> str:
    return f"dunlin exec writer -- psql -Atc {shlex.quote(query)}"


def wait_for_boot(earlier: str = "") -> None:
    until(
        "it has booted", lambda: guests("run", "cat /proc/sys/kernel/random/boot_id", seconds=20) != earlier, PATIENCE
    )
    sh("systemctl is-system-running --wait || true")


def boot() -> None:
    guests("start", "-m", "1536")
    wait_for_boot()


def first_boot(program: str = "") -> None:
    for name in "disk", "kernel", "initrd":
        (OPTIONS.work / name).symlink_to(DISKS[processor()] / name)
    (files := OPTIONS.work / "files").mkdir()
    (files / "compose.yaml").write_text(SHOP)
    for version in "1", "2":
        words = ["--binary", program or OPTIONS.binary, "--native", OPTIONS.binary]
        words += ["--out", str(files), "--version", version, "--fast", "deb"]
        subprocess.run([TOP / "scripts/package", *words], check=True, stdout=subprocess.DEVNULL)
    boot()
    subprocess.run([*OUTSIDE, "busybox", "httpd", "-h", files], check=True)
    names = f"compose.yaml,dunlin_1_{processor()}.deb,dunlin_2_{processor()}.deb"
    sh(f"curl -fsS --retry 9 --retry-all-errors -O 'http://10.77.0.1/{{{names}}}'")


def use_podman() -> None:
    """Leaves Podman's settings as they ship. Later steps call it by Docker's name."""
    sh("""systemctl mask --now docker.socket docker.service containerd; ip link delete docker0
        iptables -F; iptables -t nat -F; iptables -P FORWARD ACCEPT; rm /run/docker.sock
        ln -s /usr/bin/podman /usr/local/bin/docker; systemctl enable --now podman.socket firewalld""")


def connect_to_lab() -> None:
    """Routes the guest's public address from the lab's other hosts to the network of the guests."""
    internet().ip(
        "link add guests up type veth peer name lab netns dunlin-guests", "address add 192.0.2.1/30 dev guests"
    )
    script = """ip address add 192.0.2.2/30 dev lab; ip link set lab up; ip route add 198.51.100.0/24 via 192.0.2.1
        echo 1 >/proc/sys/net/ipv4/ip_forward"""
    run(*OUTSIDE, "sh", "-ec", script)
    internet().ip(f"route add {BOX} via 192.0.2.2 dev guests onlink")


def use_wireguard() -> None:
    """The guest reaches the lab's other hosts only through the tunnel."""
    near, far = (run("wg", "genkey").strip() for _ in range(2))
    os.makedirs("/run/wireguard", exist_ok=True)
    run("mount", "-t", "tmpfs", "tmpfs", "/run/wireguard")
    subprocess.run([*OUTSIDE, "wireguard-go", "wg0"], check=True, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    peer = "peer", run("wg", "pubkey", stdin=far).strip(), "allowed-ips", BOX
    run(*OUTSIDE, "wg", "set", "wg0", "listen-port", "51820", "private-key", "/dev/stdin", *peer, stdin=near)
    run(*OUTSIDE, "sh", "-ec", f"ip address add {TUNNEL}/24 dev wg0; ip link set wg0 up")
    connect_to_lab()
    settings = f"""[Interface]
        Address = {BOX}/24
        PrivateKey = {far}
        [Peer]
        PublicKey = {run("wg", "pubkey", stdin=near).strip()}
        Endpoint = 10.77.0.1:51820
        AllowedIPs = {TUNNEL}, 198.51.100.0/24
        PersistentKeepalive = 5"""
    sh(f"""echo '{settings}' >/etc/wireguard/wg0.conf; systemctl enable --now wg-quick@wg0; ping -c1 -w60 {TUNNEL}
        echo '--advertise {BOX}' >flags""")


def install() -> None:
    # The data has a disk of its own, and a drop-in names the program of an earlier `dunlin install`.
    sh("""touch flags; mkdir -p /srv/disk /var/lib/dunlin /etc/dunlin /etc/systemd/system/dunlin.service.d
        echo '/srv/disk /var/lib/dunlin none bind,nofail' >>/etc/fstab
        echo "DUNLIN_FLAGS=--label rack=7 $(cat flags)" >/etc/dunlin/environment
        printf '[Service]\\nExecStartPre=/usr/local/bin/dunlin --version' >/etc/systemd/system/dunlin.service.d/own.conf
        dpkg-deb --extract dunlin_1_amd64.deb unpacked; unpacked/usr/bin/dunlin install
        dpkg --install dunlin_1_amd64.deb
        test ! -e /etc/systemd/system/dunlin.service; test -e /srv/disk/node.key; test -s /etc/dunlin/data-disk
        dunlin node inspect box | grep rack
        grep -x -- -500 /proc/$(systemctl show --value -p MainPID dunlin)/oom_score_adj
        tar -C / -c bin lib lib64 etc/passwd etc/group | docker import - local/links
        dunlin deploy -p shop --timeout 10m""")
    soon(sql("select n from rows") + " | grep 0")


def reboot() -> None:
    wait_for_boot(sh("cat /proc/sys/kernel/random/boot_id; systemd-run --quiet --on-active=5 systemctl reboot"))
    soon(sql("select 1"))
    log = sh("cat /var/lib/dunlin/volumes/shop/shop_data/log")
    require("database system is shut down" in log and "recovery" not in log, f"PostgreSQL has logged: {log}")
    require(sh(sql("select min(n) from rows")) == "-1", "the writer lost its database, or its grace period")
    sh("rm clean")
    require("target is busy" not in sh("journalctl --boot -1 -t umount"), "the data disk could not be unmounted")


def firewalld() -> None:
    sh("dunlin doctor --fix; firewall-cmd --zone=public --query-port=7400/udp")
    require(not sh("firewall-cmd --zone=public --list-rich-rules"), "the public zone has a rule for containers")


def handover() -> None:
    """Another node has every row after a reboot, although only the last handover copies them."""
    sh(f"echo {shlex.quote(json.dumps(ORDERS))} >orders.yaml")
    run("mount", "-t", "tmpfs", "tmpfs", "/mnt")
    peers = [public(name) for name in ("two", "three")]
    for peer in peers:
        peer.start("--join", sh("dunlin ticket").split()[-1])
        soon(f"dunlin cordon {peer.name}")
    sh("dunlin deploy -p orders -f orders.yaml --detach")
    soon("test -s /mnt/rows")
    sh("dunlin uncordon two; dunlin uncordon three")

    def has_copy() -> bool:
        return any(volume.get("standbys") for volume in json.loads(peers[0].ask("volume", "ls", "--json")))

    until("there is a standby copy", has_copy, 300)
    reboot()
    (node,) = (node for name, node, _ in peers[0].replicas() if name == "orders")
    require(node != "box", "the service was not handed over")
    rows = (OPTIONS.work / node / "volumes/orders/orders_data/rows").read_text()
    lost = set(sh("cat /mnt/rows").split()) - set(rows.split())
    require(not lost, f"{len(lost)} rows are lost")


def power_cut() -> None:
    # The flusher must sleep until the cut: once awake, it writes all files of a cgroup that has written little of late.
    # An interval of 0 would wake it at once for a cgroup's first dirty file. Timers of the usual interval take 5 s.
    sh(f"""sysctl vm.dirty_writeback_centisecs=360000 vm.dirty_expire_centisecs=360000; sleep 6; sync
        {sql("insert into rows values (42)")}
        echo sesame | dunlin secret create password -
        echo '{READER}' >late.yaml; dunlin deploy --detach -p late -f late.yaml""")
    guests("cut")
    # As on a Raspberry Pi, for the next step.
    os.environ["KERNEL_FLAGS"] = "cgroup_disable=memory"
    boot()
    # The deployed file is the control: the cut has lost it, so nothing but Dunlin's own sync has saved the deploy.
    kept = sh("test ! -e late.yaml || cat late.yaml")
    require(not kept, "the control file has survived: a program synced the whole disk, as a container's end does")
    soon(sql("select max(n) from rows") + " | grep -x 42")
    soon("dunlin exec reader -- sh -c 'cat $DUNLIN_SECRETS_DIR/password' | grep sesame")


def ignored_limit() -> None:
    sh("dunlin run --detach --name small --memory 32M -v /usr:/usr:ro local/links sleep 9999")
    soon("dunlin status | grep -i 'memory limit'")
    sh("dunlin doctor | grep cgroup_enable; dunlin rm small")


def networkd() -> None:
    sh("""printf '[Match]\\nName=lo\\n[Network]\\nAddress=10.78.0.1/32\\n' >/etc/systemd/network/lo.network
        networkctl reload; systemctl restart systemd-networkd""")
    # Debian 12's networkd spares the routes of `lo`; that of Debian 13 removes them.
    sh("ip route flush table local proto 93")
    soon("journalctl -u dunlin | grep 'removed a route'")
    soon(sql("select 1"))


def nftables() -> None:
    sh("systemctl restart nftables; dunlin doctor | grep NAT; systemctl restart docker")
    soon(sql("select 1"))
    sh("dunlin doctor | grep 'test packets *ok'")


def ufw() -> None:
    sh("ufw --force enable; dunlin doctor | grep 'ufw allow'; dunlin doctor --fix")
    sh(sql("select 1"))


def out_of_memory() -> None:
    sh("dunlin run --detach --name hog --memory 32M -v /usr:/usr:ro local/links tail /dev/zero")
    soon("dunlin ps hog | grep -i 'OOM'")
    sh("dunlin rm hog")


def upgrade() -> None:
    before = sh(started := sql("select pg_postmaster_start_time()"))
    sh("dunlin upgrade ./dunlin_2_amd64.deb; dpkg-query --show dunlin | grep -w 2")
    soon(started)
    require(sh(started) == before, "the upgrade has restarted the database")


def reinstall() -> None:
    highest = sh(sql("select max(n) from rows"))
    sh("""dpkg --remove dunlin; test -z "$(docker ps --quiet)"; test -e clean
        tail -1 /var/lib/dunlin/volumes/shop/shop_data/log | grep 'is shut down'
        dpkg --install dunlin_2_amd64.deb; systemctl is-enabled dunlin""")
    soon(sql("select max(n) from rows") + f" | grep -x {highest}")


def purge() -> None:
    sh("""rm -f clean; systemctl stop dunlin; pgrep postgres; dpkg --purge dunlin; test -z "$(docker ps --quiet)"
        test -e clean; test ! -e /etc/dunlin; test ! -L /usr/local/bin/dunlin; test -d /srv/disk/volumes/shop""")


def masked_unit() -> None:
    sh("""systemctl mask dunlin; dpkg --install dunlin_2_amd64.deb
        test "$(systemctl is-enabled dunlin)" = masked; test "$(systemctl is-active dunlin)" != active""")


def demo() -> None:
    sh(f"""mkdir /etc/dunlin; echo 'DUNLIN_FLAGS=--advertise {BOX}' >/etc/dunlin/environment
        ip address add {BOX} dev lo; ip route add 198.51.100.0/24 via 10.77.0.1 src {BOX}
        dpkg --install dunlin_1_arm64.deb; dunlin demo --json""")


def both_processors() -> None:
    """An x86 node reaches a container on ARM before and after one upgrade of both."""
    connect_to_lab()
    run(*OUTSIDE, "ip", "route", "add", BOX, "dev", "bridge0")
    new = upgrades.install(peer := public("two"))
    peer.start("--join", sh("dunlin ticket --role admin").split()[-1])
    until("both are alive", lambda: peer.alive() == {"box", "two"}, 120)
    sh("""tar -C /usr/bin -c busybox | docker import - local/busybox; mkdir www; uname -m >www/index.html
        dunlin run --detach --name web --publish 8000:80 --constraint node.platform.arch==arm64 \\
            -v /root/www:/www local/busybox /busybox httpd -f -h /www""")

    def answers() -> bool:
        return peer.sh("curl -fsS -m 20 http://127.0.0.1:8000/").strip() == "aarch64"

    until("the container answers", answers, 300)
    before = sh(started := "docker inspect --format '{{.Id}} {{.State.StartedAt}}' $(docker ps --quiet)")
    peer.ask("upgrade", "--detach", new, str(OPTIONS.work / "files/dunlin_2_arm64.deb"))
    until("both are upgraded", lambda: list(upgrades.phases(peer).values()) == ["done"] * 2, PATIENCE)
    require(upgrades.runs(peer, new), "the x86 node runs the previous program")
    sh("dpkg-query --show dunlin | grep -w 2")
    until("the container answers again", answers, 120)
    require(sh(started) == before, "the upgrade has restarted the container")


def take(*steps: Callable[[], None]) -> None:
    for step in steps:
        begun = time.monotonic()
        try:
            step()
        except Failure:
            journal = "journalctl -u dunlin -u dunlin-handover -o cat"
            (OPTIONS.work / "journal.log").write_text(guests("run", journal, seconds=60))
            raise
        report(step.__name__.replace("_", " "), f"{time.monotonic() - begun:.0f} s")


def test_booted(optimized: None, disk: None) -> None:
    """a virtual machine with the package, Docker and PostgreSQL: reboot, power cut, firewalls, OOM, upgrade, removal"""
    take(first_boot, install, out_of_memory, reboot, power_cut, ignored_limit)
    take(networkd, nftables, ufw, upgrade, reinstall, purge, masked_unit)


@pytest.mark.packages("wg:wireguard-tools", "wireguard-go:wireguard-go")
def test_booted_podman(optimized: None, disk: None) -> None:
    """the same with Podman, firewalld and WireGuard: a reboot hands over every row, and stops the rest in order"""
    take(first_boot, use_podman, use_wireguard, install, firewalld)
    take(upgrade, reinstall, handover, out_of_memory, power_cut, purge)


@pytest.mark.packages("qemu-system-aarch64:qemu-system-arm", "qemu-aarch64-static:qemu-user-static")
def test_booted_arm(arm_program: str) -> None:
    """the optimized package in an arm64 Debian: the demo, a container, and an upgrade together with an x86 node"""
    os.environ["PROCESSOR"] = "arm64"
    first_boot(arm_program)
    take(demo, both_processors)

"""systemd-resolved on a host of a lab, with a VPN that has a domain of its own."""

import shutil
import subprocess
import sys
from pathlib import Path

from harness import machine
from harness.checks import run, until
from harness.hosts import Host
from harness.network import Namespace
from harness.options import CACHE, OPTIONS

VPN_SERVER = "100.100.100.100"

# Answers each name below ZONE with an address, and denies all others. Arguments: its own address, then ZONE=ADDRESS.
RESOLVER = """
import socket, sys
server = socket.socket(type=socket.SOCK_DGRAM)
server.bind((sys.argv[1], 53))
zones = dict(word.split("=") for word in sys.argv[2:])
while True:
    query, client = server.recvfrom(2000)
    labels, at = [], 12
    while query[at]:
        labels.append(query[at + 1 : at + 1 + query[at]].decode().lower())
        at += 1 + query[at]
    address = next((address for zone, address in zones.items() if ".".join(labels).endswith(zone)), None)
    is_address = address is not None and query[at + 1 : at + 3] == bytes([0, 1])
    record = bytes.fromhex("c00c00010001000000010004") + socket.inet_aton(address) if is_address else b""
    head = bytes([129, 128 if address else 131, 0, 1, 0, is_address, 0, 0, 0, 0])
    server.sendto(query[:2] + head + query[12 : at + 5] + record, client)
"""


def unpack() -> Path:
    """Returns the folder of the unpacked program. Its package would replace this machine's /etc/resolv.conf."""
    home = CACHE / "tools/systemd-resolved"
    if not home.exists():
        machine.skip_unless("grep -x ID=debian /etc/os-release", "needs Debian")
        machine.install("/usr/lib/*/systemd/libsystemd-shared-*.so:libsystemd-shared")
        new = home.with_suffix(".new")
        shutil.rmtree(new, ignore_errors=True)
        new.mkdir(parents=True)
        script = """get='apt-get download -qq systemd-resolved libsystemd-shared'
            $get || { apt-get update -qq; $get; }
            for package in *.deb; do dpkg --extract "$package" .; done"""
        subprocess.run(["sh", "-ec", script], cwd=new, check=True)
        new.rename(home)
    return home


def serve_names(on: Namespace, address: str, zones: dict[str, str]) -> None:
    on.ip(f"addr replace {address}/32 dev lo")
    on.spawn("resolver", sys.executable, "-c", RESOLVER, address, *map("=".join, zones.items()))


class Resolved:
    """Gives the host an /etc and a /run/systemd of its own, so it comes before the host's engine and daemon.

    The uplink's server is `public`. Names below `domain` go to `VPN_SERVER` instead, which has `address` for them.
    """

    def __init__(self, home: Path, host: Host, public: str, domain: str, address: str) -> None:
        self.home, self.host = home, host
        own, vpn = f"/run/{host.name}", Namespace(f"{host.name}-vpn")
        script = f"""mount --make-rshared /
            mkdir -p {own}/upper {own}/work
            mount -t overlay own -o lowerdir=/etc,upperdir={own}/upper,workdir={own}/work /etc
            mount --mkdir -t tmpfs own /run/systemd
            exec sleep infinity"""
        holder = subprocess.Popen(["unshare", "--mount", "sh", "-ec", script])
        until("the folders are mounted", lambda: Path(f"/proc/{holder.pid}/comm").read_text() == "sleep\n")
        host.inside += [f"--mount=/proc/{holder.pid}/ns/mnt", f"--wdns={OPTIONS.work}"]

        host.ip(f"link add vpn0 type veth peer name peer netns {vpn.name}", "addr add 100.100.100.1/24 dev vpn0")
        host.ip("link set vpn0 up")
        vpn.ip("addr add 100.100.100.2/24 dev peer", "link set peer up")
        serve_names(vpn, VPN_SERVER, {domain: address})
        # Network managers and VPN clients set these over D-Bus, and systemd-resolved keeps them in such files.
        host.sh(f"""grep -q ^systemd-resolve: /etc/passwd || echo systemd-resolve:x:996:996::/:/bin/false >>/etc/passwd
            mkdir -p /run/systemd/resolve/netif; cd /run/systemd/resolve/netif
            index() {{ ip -o link show "$1" | cut -d: -f1; }}
            echo SERVERS={public} >$(index wan)
            printf 'SERVERS={VPN_SERVER}\\nDOMAINS=~{domain}\\nDEFAULT_ROUTE=no\\n' >$(index vpn0)
            chown -R systemd-resolve: /run/systemd/resolve
            rm -f /etc/resolv.conf; echo nameserver 127.0.0.53 >/etc/resolv.conf""")
        self.start()

    def start(self) -> None:
        libraries = next(self.home.glob("usr/lib/*/systemd/libsystemd-shared-*.so")).parent
        program = next(self.home.glob("**/systemd/systemd-resolved"))
        self.process = self.host.spawn("resolved", "env", f"LD_LIBRARY_PATH={libraries}", str(program))
        until("systemd-resolved answers", lambda: self.host.sh("dig +short +time=1 +tries=1 localhost"))

    def install_dunlin(self) -> None:
        """Runs `dunlin dns install`, and restarts systemd-resolved in place of systemctl."""
        (tools := OPTIONS.work / "systemctl").mkdir()
        (tools / "systemctl").write_text("#!/bin/sh\necho systemd 252\n")
        (tools / "systemctl").chmod(0o755)
        run(*self.host.inside, "env", f"PATH={tools}", OPTIONS.binary, "--host", self.host.api, "dns", "install")
        self.process.terminate()
        self.process.wait()
        self.start()

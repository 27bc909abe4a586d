"""What `dunlin doctor` measures on a host, and what `--fix` opens."""

import contextlib
import os
import re
import subprocess
from pathlib import Path

import pytest

from harness.checks import require, run, until
from harness.hosts import Host, found, public
from harness.images import IMAGE, form
from harness.leaves import join
from harness.network import internet
from harness.options import OPTIONS

SERVICES, BRIDGE = "10.93.0.1", "br-0123456789ab"
OWN_PORTS = 22, 5432, 9999
WIDE = "rule family=ipv4 destination address=10.93.0.0/16 accept"


def doctor(host: Host, *flags: str) -> str:
    """Runs on the host itself, since it reads the firewall there."""
    words = [*host.inside, OPTIONS.binary, "--host", host.api, "doctor", *flags]
    return subprocess.run(words, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True).stdout


def start_firewalld(host: Host) -> None:
    os.makedirs("/run/dbus", exist_ok=True)
    for folder in "/run/dbus", "/etc/firewalld":
        run("mount", "-t", "tmpfs", "tmpfs", folder)
    host.spawn("dbus", "dbus-daemon", "--system", "--nofork", "--nopidfile")
    until("the bus is there", Path("/run/dbus/system_bus_socket").exists)
    host.spawn("firewalld", "firewalld", "--nofork", "--nopid", "--log-target", "console")
    until("firewalld runs", lambda: host.sh("firewall-cmd --state"))
    host.sh("firewall-cmd --remove-service=ssh")


def reached(host: Host, ports: set[int]) -> set[int]:
    """The ports that a neighbour reaches at any address of the host."""
    found = set()
    for address in host.uplink.address, SERVICES:
        for port in ports:
            with contextlib.suppress(OSError), internet().connect(port, address, 0.3):
                found.add(port)
    return found


@pytest.mark.long
@pytest.mark.packages("firewalld:firewalld", "dbus-daemon:dbus")
@pytest.mark.parametrize("firewall", ["firewalld", "nftables"])
def test_fix(firewall: str) -> None:
    """--fix lets containers in, and a neighbour reaches no more ports than it lists"""
    host = public("host")
    # The neighbour may send to private addresses, as on a LAN.
    internet().nft("flush set inet internet local")
    internet().ip(f"route add 10.93.0.0/16 via {host.uplink.address}")
    host.ip(f"link add {BRIDGE} up type bridge", f"address add 172.26.0.1/22 dev {BRIDGE}")
    for port in OWN_PORTS:
        host.spawn(f"own-{port}", "python3", "-m", "http.server", str(port))
    found(host)
    ports = {*OWN_PORTS, 53, 7401, host.deploy("web")}
    until("all ports are open", lambda: reached(host, ports) == ports)
    if firewall == "firewalld":
        start_firewalld(host)
        host.sh(f"firewall-cmd --add-rich-rule='{WIDE}'; firewall-cmd --permanent --add-rich-rule='{WIDE}'")
        require(9999 in reached(host, ports), "the rule of an earlier release opens nothing")
        require("lets neighbours reach" in doctor(host), "doctor overlooks that rule")
    else:
        rules = "policy drop; iif lo accept; ct state established accept"
        host.nft(f"table inet own {{ chain in {{ type filter hook input priority 0; {rules}; }}; }}")

    said = doctor(host, "--fix")
    if firewall == "firewalld":
        last = [line for line in said.splitlines() if line.startswith("done:")][-1]
        require("--permanent" not in last, f"an interrupted run would leave rules that a reload removes: {said}")
    require(f"no longer keeps containers (device {BRIDGE})" in said, said)
    listed = {int(port) for port in re.findall(r"(?:tcp dport |--add-port=(?=\d+/tcp))(\d+)", said)}
    require(reached(host, ports) == listed == ports - {*OWN_PORTS, 53}, f"{reached(host, ports)} after: {said}")
    require("done:" not in (again := doctor(host, "--fix")), again)
    require("veth" not in host.sh("ip -brief link | cut -d' ' -f1"), "a test device is left")
    if firewall == "firewalld":
        require("10.93" not in host.sh("firewall-cmd --permanent --list-rich-rules"), "the wide rule returns at a boot")


def test_unread_firewall() -> None:
    """a user other than root learns that the firewall was not checked"""
    host = public("host")
    host.start("--api-group", "nogroup")
    until("it answers", host.nodes)
    # The lab's folder and the program's are root's own.
    user = "setpriv --reuid=nobody --regid=nogroup --clear-groups --inh-caps=+dac_override --ambient-caps=+dac_override"
    require("only root can read it" in (said := host.sh(f"{user} {OPTIONS.binary} --host {host.api} doctor")), said)


@pytest.mark.also("sites")
@pytest.mark.quick
def test_lone_leaf() -> None:
    """a leaf needs no open port for members, until its site has a second one"""
    hub, first, second = public("hub"), public("first"), public("second")
    found(hub)
    join(hub, first, "a")
    rules = "policy drop; iif lo accept; ct state established accept"
    first.nft(f"table inet own {{ chain in {{ type filter hook input priority 0; {rules}; }}; }}")
    require("other members from" not in (said := doctor(first)), said)
    join(hub, second, "a")
    until("doctor asks for the ports", lambda: "other members from port 7401/tcp" in doctor(first))


@pytest.mark.docker
@pytest.mark.also("runtimes")
def test_hidden_directory(monkeypatch: pytest.MonkeyPatch) -> None:
    """doctor and the deploy name an engine that does not see the data directory, as Docker's snap"""
    host = public("host")
    (data := OPTIONS.work / "host").mkdir()
    (engine := OPTIONS.work / "snap").write_text(f"""#!/bin/sh
mount -t tmpfs tmpfs {data}
exec dockerd --data-root $1/data --exec-root $1/exec --pidfile $1/pid --host unix://$1/sock
""")
    engine.chmod(0o755)
    monkeypatch.setenv("DUNLIN_LAB_ENGINE", str(engine))
    form([host], [host])
    host.refuses(f"does not see {data}", "doctor")
    require("mount-test" not in host.docker("ps", "-a") + host.docker("images"), "the test has left something")
    host.refuses("instead of a snap", "run", "--name", "db", "-v", "data:/data", IMAGE, "sleep", "999")

"""Verifications, copies and stacks whose data is in folders. Each host has a /srv of its own."""

import json
import time
from pathlib import Path

import pytest

from harness.checks import until
from harness.docker_client import docker
from harness.hosts import Host, output, with_empty
from harness.images import IMAGE, form
from harness.losses import cut_power
from harness.options import OPTIONS

pytestmark = [pytest.mark.long, pytest.mark.docker]


def nodes(names: str) -> list[Host]:
    hosts = [with_empty(name, Path("/srv")) for name in names]
    form(hosts, hosts)
    for host in hosts:
        host.sh("mkdir -p /srv/shop/data")
    return hosts


def services(script: str, *mounts: str) -> dict[str, object]:
    app = {"image": IMAGE, "command": ["sh", "-c", script.replace("$", "$$")], "volumes": mounts}
    return {"services": {"app": app | {"stop_grace_period": "0s"}}}


def deploy(host: Host, script: str, *mounts: str) -> None:
    (OPTIONS.work / f"{host.name}-srv/shop/compose.yaml").write_text(json.dumps(services(script, *mounts)))
    host.sh(f"cd /srv/shop; {OPTIONS.binary} --host {host.api} deploy --timeout 30s")


def test_verified_folder() -> None:
    """the command of a verification sees the restored folder and file, and cannot change the live ones"""
    (host,) = nodes("a")
    host.ask("setup", "--backups", f"{OPTIONS.work}/store", "--recovery-file", f"{OPTIONS.work}/recovery.json")
    host.sh("touch /srv/shop/state")
    deploy(host, "sleep 999", "./data:/data", "./state:/state")
    host.ask("exec", "shop/app", "--", "sh", "-c", "echo -n row >/data/row; echo -n state >/state")
    host.ask("backup", "run", "shop")
    host.ask("exec", "shop/app", "--", "sh", "-c", "echo live | tee /data/row /state")

    script = 'test "$(cat /data/row /state)" = rowstate; echo trial | tee /data/row /state'
    for volume in "shop/data", "shop/state":
        host.ask("backup", "verify", volume, "--", "sh", "-ec", script)
    host.refuses("rowstate", "backup", "verify", "shop/data", "--", "sh", "-c", "cat /data/row /state; exit 1")
    assert host.sh("cat /srv/shop/data/row /srv/shop/state") == "live\nlive\n"


def test_copy_to_full_disk() -> None:
    """`cp` onto a mounted file leaves its content if the disk lacks the room"""
    (host,) = nodes("a")
    host.sh("mount -t tmpfs -o size=1m disk /srv/shop/data; echo -n old >/srv/shop/data/state")
    deploy(host, "sleep 999", "./data/state:/state")
    (new := OPTIONS.work / "new").write_bytes(b"x" * (2 << 20))
    host.refuses("No space left", "cp", str(new), "shop/app:/state")
    assert host.sh("cat /srv/shop/data/state") == "old"

    new.write_text("new")
    host.ask("cp", str(new), "shop/app:/state")
    assert host.sh("cat /srv/shop/data/state") == "new"


def test_copied_folder() -> None:
    """`cp` of a folder pauses its writer, so all files are of one moment"""
    (host,) = nodes("a")
    host.sh("head -c 8M /dev/urandom >/srv/shop/data/middle")
    deploy(host, "cd /data; while :; do echo >>first; echo >>second; sleep 0.002; done", "./data:/data")
    live, copy = OPTIONS.work / "a-srv/shop/data/second", OPTIONS.work / "copy"
    until("the service writes", live.exists)
    begun = time.time()
    host.ask("cp", "shop/app:/data", str(copy))

    events = host.docker("events", f"--since={begun}", f"--until={time.time()}", "--format={{.Action}}").split()
    assert "pause" in events
    assert (copy / "first").stat().st_size - (copy / "second").stat().st_size in (0, 1)
    assert (copy / "middle").read_bytes() == live.with_name("middle").read_bytes()
    size = live.stat().st_size
    until("the service writes again", lambda: live.stat().st_size > size)


def test_bound_volume() -> None:
    """after a power cut, a stack's volume with `o: bind` starts on another host only once that has the files"""
    hosts = nodes("ab")
    volumes = {"data": {"driver_opts": {"type": "none", "o": "bind", "device": "/srv/shop/data"}}}
    stack = services("echo start >>/data/starts; sleep 999", "data:/data") | {"version": "3.8", "volumes": volumes}
    docker(hosts[0], "stack deploy --resolve-image never -c - shop", stdin=json.dumps(stack))
    until("both nodes know the replica", lambda: all(host.replicas() for host in hosts))
    ((_, name, _),) = hosts[0].replicas()
    lost, other = sorted(hosts, key=lambda host: host.name != name)
    until("the service has written", lambda: lost.sh("cat /srv/shop/data/starts"))

    cut_power(lost)

    def is_refused() -> bool:
        assert not other.sh("ls -A /srv/shop/data"), "the service has started on the empty folder"
        return f"its data is in /srv/shop/data on {name}" in output(other, "ps")

    until("the other node says where the data is", is_refused, 90)
    other.sh(f"cp -a {OPTIONS.work}/{name}-srv/shop/data/. /srv/shop/data")
    until("the service goes on with its files", lambda: other.sh("cat /srv/shop/data/starts") == "start\n" * 2, 120)

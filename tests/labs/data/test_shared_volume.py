"""The guide to shared volumes, with the files of its example."""

import json
import os
import re
import subprocess
import time
from functools import partial

import pytest

from harness import machine
from harness.checks import report, require, run, until
from harness.forge import ADDRESS
from harness.guides import Guide, recipe
from harness.hosts import Host, cluster, with_own_folders
from harness.images import engines
from harness.network import internet
from harness.options import OPTIONS
from harness.services import nodes_of


@pytest.fixture(scope="session")
def seaweedfs() -> None:
    machine.conda("weed", "seaweedfs")


def start_bucket(guide: Guide) -> None:
    """Starts SeaweedFS with the keys of the example's settings."""
    keys = [{"accessKey": "ACCESS_KEY", "secretKey": "SECRET_KEY"}]
    identities = {"identities": [{"name": "lab", "credentials": keys, "actions": ["Admin", "Read", "Write", "List"]}]}
    (settings := OPTIONS.work / "s3.json").write_text(json.dumps(identities))
    (data := OPTIONS.work / "bucket").mkdir()
    internet().ip(f"addr add {ADDRESS}/32 dev lo")
    # Debian's rclone fails if this is set.
    os.environ.pop("AWS_CA_BUNDLE", None)
    flags = f"-ip={ADDRESS} -dir={data} -s3 -s3.config={settings} -master.volumeSizeLimitMB=16 -volume.max=20"
    internet().spawn("weed", "weed", "server", *flags.split())
    remotes = guide.folder / "rclone.conf"
    remotes.write_text(remotes.read_text().replace("https://s3.example.org", f"http://{ADDRESS}:8333"))
    until("SeaweedFS listens", lambda: internet().connect(8333, ADDRESS), 120)
    until("the bucket exists", lambda: run("rclone", "--config", str(remotes), "mkdir", "store:uploads") == "")


def start_unit(host: Host) -> subprocess.Popen[bytes]:
    unit = host.sh("cat /etc/systemd/system/rclone.service")
    *before, command = re.findall(r"^ExecStart(?:Pre)?=-?(.*)$", unit, re.MULTILINE)
    driver = host.spawn(f"{host.name}-rclone", "sh", "-c", "; ".join([*before, f"exec {command}"]))
    until("the driver listens", lambda: "rclone.sock" in host.sh("ss -Hlx"))
    return driver


@pytest.mark.long
@pytest.mark.docker
@pytest.mark.also("manual")
@pytest.mark.packages("rclone:rclone", "fusermount3:fuse3")
def test_shared_volume(seaweedfs: None) -> None:
    """replicas on two hosts share a bucket of SeaweedFS through rclone, and outlive a crash of rclone and a host"""
    hosts = {name: with_own_folders(name) for name in "abc"}
    guide = recipe("shared-volumes.md", "shared-volume", *hosts.values())
    start_bucket(guide)
    for name in "bc":
        require(guide.run(name, guide.left[0].text) == 0, guide.printed)
    guide.follow("Then start the driver")
    drivers = {name: start_unit(host) for name, host in hosts.items()}
    engines(*hosts.values(), image="busybox:1.37")
    cluster(*hosts.values())
    guide.follow()
    hosts["a"].ask("down", "gallery", "--volumes", "--yes")
    hosts["a"].ask("deploy", str(guide.folder / "compose.yaml"))
    first, second = (hosts[nodes_of(hosts["a"], "gallery/web")[slot]] for slot in (0, 1))
    require(first is not second, "both replicas are on one host")

    def is_stored(name: str) -> bool:
        return run("rclone", "--config", str(guide.folder / "rclone.conf"), "cat", f"store:uploads/{name}") == "hello\n"

    def inside(script: str) -> list[str]:
        return ["exec", "gallery/web.0", "--", "sh", "-c", script]

    def reads_and_writes(name: str) -> bool:
        second.ask(*inside(f"cp /uploads/note.txt /uploads/{name}"))
        return is_stored(name)

    require(is_stored("note.txt"), "the file is not in the bucket, or `down --volumes` has deleted it")
    second.refuses("", *inside("echo more >>/uploads/note.txt"))
    require(is_stored("note.txt"), "an append has damaged the file")

    drivers[first.name].kill()
    drivers[first.name].wait()
    start_unit(first)
    took = until("the replica has a new mount", partial(reads_and_writes, "crash"), 120)
    report("rclone crashes until its replica reads and writes", f"{took:.0f} s")
    first.power_off()
    took = until("the replica runs elsewhere", partial(reads_and_writes, "loss"), 120)
    report("a host is lost until its replica reads and writes", f"{took:.0f} s")

    internet().nft("table inet away { chain c { type filter hook input priority 0; tcp dport 8333 reject; }; }")
    writer = second.spawn("writer", OPTIONS.binary, "--host", second.api, *inside("echo hello >/uploads/late"))
    time.sleep(5)
    require(writer.poll() is None, "a write has ended while the bucket was unreachable")
    internet().nft("delete table inet away")
    until("the write arrives", lambda: writer.poll() == 0 and is_stored("late"))

"""Hosts whose data directories are disks of their own, and a project with one process and one volume on them."""

import contextlib
import json
import os
import sys
import time
from pathlib import Path
from typing import Any

from harness.checks import require, run, until
from harness.hosts import Host, cluster, output, public
from harness.options import OPTIONS

MKFS = {"ext4": ["mkfs.ext4", "-q", "-m", "0", "-E", "lazy_itable_init=0,lazy_journal_init=0"], "xfs": ["mkfs.xfs"]}
# Seconds for a few refreshes by debug builds on a busy machine.
PATIENCE = 120

# Comes before a service's own code. The freezer sends SIGCONT at each thaw, also if a cgroup has frozen the process.
PRELUDE = """
import os, pathlib, signal, sys, time
data, control = pathlib.Path(os.environ["DUNLIN_VOLUME_DATA"]), pathlib.Path(sys.argv[1])
thaws = os.open(control / "thaws", os.O_WRONLY | os.O_APPEND)
signal.signal(signal.SIGCONT, lambda *_: os.write(thaws, b"%f\\n" % time.time()))
"""


def folder_of(host: Host) -> Path:
    return OPTIONS.work / host.name


def on_disk(name: str, file_system: str = "ext4") -> Host:
    """The loop device ends with the lab's mount namespace."""
    host, image = public(name), OPTIONS.work / f"{name}.img"
    run("truncate", "--size", "2G", str(image))
    run(*MKFS[file_system], str(image))
    run("mount", "--mkdir", "-o", "loop", str(image), str(folder_of(host)))
    return host


def three_on_disks(file_system: str = "ext4") -> list[Host]:
    cluster(*(hosts := [on_disk(name, file_system) for name in "abc"]))
    return hosts


def written(host: Host) -> int:
    """The bytes that the disk of a host has got, once it has all that were written so far."""
    run("sync", "--file-system", str(folder_of(host)))
    device = folder_of(host).stat().st_dev
    return int(Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat").read_text().split()[6]) * 512


def mount_tracefs() -> None:
    """As systemd does, but only in the lab's mount namespace."""
    if not os.path.ismount("/sys/kernel/tracing"):
        run("mount", "-t", "tracefs", "tracefs", "/sys/kernel/tracing")


def has_open(host: Host, word: str) -> bool:
    """Whether a process of the host has a descriptor with this word in its path."""
    for pid in run("ip", "netns", "pids", host.name).split():
        with contextlib.suppress(OSError):
            for descriptor in Path("/proc", pid, "fd").iterdir():
                with contextlib.suppress(OSError):
                    if word in os.readlink(descriptor):
                        return True
    return False


def watches_files(host: Host) -> bool:
    return has_open(host, "[fanotify]")


def traces_blocks(host: Host) -> bool:
    return has_open(host, "/instances/")


def findings(host: Host, kind: str) -> set[str]:
    """The rules of the `incidents` or `risks` in `status`."""
    return {each["name"].split("/")[0] for each in json.loads(output(host, "status", "--json") or "{}").get(kind, [])}


class Project:
    def __init__(self, hosts: list[Host], name: str = "p") -> None:
        self.hosts, self.name, self.volume = hosts, name, f"{name}/{name}_data"
        self.holder = hosts[0]
        self.data = folder_of(self.holder) / "volumes" / self.volume
        # Through this folder the lab and the service talk, without writing to a disk.
        self.control = Path("/run", f"control-{name}")
        self.control.mkdir()
        (self.control / "thaws").touch()

    def deploy(self, command: list[str], **keys: object) -> None:
        """Starts the service on the first host. `keys` go to the volume's `x-dunlin`."""
        self.holder.ask("label", self.holder.name, f"{self.name}=yes")
        service = {
            "command": command,
            "volumes": ["data:/data"],
            "deploy": {"placement": {"constraints": [f"node.labels.{self.name}==yes"]}},
            "x-dunlin": {"runtime": "process"},
        }
        project = {"name": self.name, "services": {"db": service}, "volumes": {"data": {"x-dunlin": keys}}}
        (file := OPTIONS.work / f"{self.name}.yaml").write_text(json.dumps(project))
        self.holder.ask("deploy", "--detach", "--file", str(file))
        until(f"{self.name} runs", lambda: json.loads(self.holder.ask("ps", "--json", f"{self.name}/db"))[:1])
        until(f"{self.name} has its volume", self.data.exists)
        # Copies go only to nodes that could run the service.
        for host in self.hosts[1:]:
            self.holder.ask("label", host.name, f"{self.name}=yes")

    def run(self, code: str, **keys: object) -> None:
        self.deploy([sys.executable, "-c", PRELUDE + code, str(self.control)], **keys)

    def listed(self, host: Host | None = None) -> dict[str, Any]:
        volumes = json.loads((host or self.holder).ask("volume", "ls", "--json", "--namespace", self.name))
        require(len(volumes) == 1, f"the volumes are {volumes}")
        return dict(volumes[0])

    def times(self, host: Host | None = None) -> dict[str, float]:
        """The listed time of each standby copy, by its node."""
        return {copy["node_name"]: copy["at"] / 1000 for copy in self.listed(host).get("standbys", [])}

    def refreshed(self, copies: int, since: float | None = None) -> dict[str, float]:
        """Waits until all copies are newer than this moment, or than now. Returns their times."""
        moment, times = since or time.time(), dict[str, float]()

        def are_newer() -> bool:
            times.update(self.times())
            return sum(at > moment for at in times.values()) >= copies

        until(f"{copies} copies of {self.volume} are refreshed", are_newer, PATIENCE)
        return times

    def copy_on(self, name: str) -> Path:
        """The folder that has the copy's `data` and `state`."""
        return OPTIONS.work / name / "volumes/.copies" / self.volume

    def thaws(self, since: float = 0) -> list[float]:
        return [at for at in map(float, (self.control / "thaws").read_text().split()) if at > since]

    def add_target(self) -> None:
        (passphrase := OPTIONS.work / "passphrase").write_text("correct horse")
        self.holder.ask("backup", "target", "add", "t", f"{OPTIONS.work}/target", "--passphrase-file", str(passphrase))

"""Takes hosts away from a cluster, and asks it where its data is."""

import contextlib
import json
import os
import re
import shlex
import signal
from pathlib import Path

from harness.hosts import POWER_OFF, Host
from harness.options import OPTIONS


def risks(host: Host) -> set[str]:
    said = host.sh(f"{OPTIONS.binary} --host {host.api} status --json || true")
    return {risk["name"].split("/")[0] for risk in json.loads(said)["risks"]}


def advised(text: str) -> list[list[str]]:
    """The words of each command that a text names."""
    return [shlex.split(line) for line in re.findall("`dunlin ([^`]*)`", text)]


def homes(host: Host) -> set[str]:
    volumes = json.loads(host.ask("volume", "ls", "--json"))
    return {copy["node_name"] for volume in volumes for copy in volume["copies"] if copy["counts"]}


def copied_since(host: Host, moment: float) -> bool:
    volumes = json.loads(host.ask("volume", "ls", "--json"))
    return all(any(copy["at"] > moment * 1000 for copy in volume.get("standbys", [])) for volume in volumes)


def cut_power(host: Host) -> None:
    """Also ends the host's containers, which have networks of their own."""
    containers = host.docker("ps", "--quiet", "--no-trunc").split()
    pids = host.docker("inspect", "--format", "{{.State.Pid}}", *containers).split() if containers else []
    host.nft(POWER_OFF)
    for pid in set(pids) - {"0"}:
        with contextlib.suppress(ProcessLookupError):
            os.kill(int(pid), signal.SIGKILL)
    host.power_off()
    for container in containers:
        # With cgroups of version 1, a paused container outlives even that signal.
        with contextlib.suppress(OSError):
            Path(f"/sys/fs/cgroup/freezer/docker/{container}/freezer.state").write_text("THAWED")

"""Programs that hosts can replace, and the state of an upgrade."""

import filecmp
import json
import os
from pathlib import Path

from harness.checks import require, run
from harness.hosts import Host
from harness.options import OPTIONS


def install(*hosts: Host) -> str:
    """Gives each host a program of its own to replace. Returns a new program: the same, with other bytes at its end."""
    run("strip", "-o", old := str(OPTIONS.work / "old"), OPTIONS.binary)
    for host in hosts:
        host.binary = str(OPTIONS.work / f"dunlin-{host.name}")
        os.link(old, host.binary)
    (new := OPTIONS.work / "new").write_bytes(Path(old).read_bytes() + b"new")
    return str(new)


def runs(host: Host, program: object) -> bool:
    """Whether the program is installed, and runs in the process that was started."""
    return all(filecmp.cmp(path, str(program), False) for path in (host.binary, f"/proc/{host.daemon.pid}/exe"))


def phases(host: Host) -> dict[str, str]:
    """The command's exit code says whether a node stays behind."""
    said = run("sh", "-c", '"$@" || test $? = 1', "sh", OPTIONS.binary, "--host", host.api, "upgrade", "--json")
    require(said, "the daemon restarts")
    return {node["name"]: node["phase"] for node in json.loads(said)["nodes"]}

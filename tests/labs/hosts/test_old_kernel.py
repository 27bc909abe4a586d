"""Seccomp filters stand in for kernels that lack system calls."""

import json
import platform
import sys

import pytest

from harness.checks import require, until
from harness.hosts import Host, found, output, public
from harness.options import OPTIONS

STATX = {"x86_64": 332, "aarch64": 291}.get(platform.machine(), 397)
PIDFD_OPEN, OPENAT2 = 434, 437

# Runs the program with a filter that answers these calls with ENOSYS.
WRAPPER = """#!{python}
import ctypes, os, struct, sys
steps = [(0x20, 0, 0, 0)]
for call in {calls}:
    steps += [(0x15, 0, 1, call), (6, 0, 0, 0x50026)]
steps.append((6, 0, 0, 0x7FFF0000))
code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *step) for step in steps))
assert ctypes.CDLL(None).prctl(22, 2, struct.pack("HP", len(steps), ctypes.addressof(code)), 0, 0) == 0
os.execv("{program}", ["{program}", *sys.argv[1:]])
"""

PROJECT = """
services:
  app:
    command: [sh, -c, 'date >$$DUNLIN_VOLUME_DATA/orders; exec sleep 999']
    volumes: ["data:/data"]
    x-dunlin: {runtime: process}
volumes: {data: {}}
"""


def restart_without(host: Host, *calls: int) -> None:
    wrapper = OPTIONS.work / "old-kernel"
    wrapper.write_text(WRAPPER.format(python=sys.executable, calls=calls, program=OPTIONS.binary))
    wrapper.chmod(0o755)
    host.binary = str(wrapper)
    host.restart()
    until("the daemon answers", host.nodes)


def kernel_check(host: Host) -> dict[str, str]:
    return next(check for check in json.loads(output(host, "doctor", "--json")) if check["name"] == "kernel")


@pytest.mark.long
def test_old_kernel() -> None:
    """doctor, a backup and the start of a process name the system call that the kernel lacks"""
    found(host := public("a"))
    require(kernel_check(host)["status"] == "ok", f"doctor says {kernel_check(host)}")
    host.ask("backup", "target", "add", "store", str(OPTIONS.work / "backups"))
    host.compose(PROJECT)

    restart_without(host, STATX)
    until("the process is adopted", host.replicas)
    host.refuses("lacks the system call statx of Linux 4.11", "backup", "run", "p")
    require("openat2" not in kernel_check(host)["detail"], "doctor misses a call that the kernel has")
    host.ask("stop", "p")

    restart_without(host, STATX, PIDFD_OPEN, OPENAT2)
    check = kernel_check(host)
    for words in "statx", "backed up", "pidfd_open", "no process starts", "openat2":
        require(check["status"] == "fail" and words in check["detail"], f"doctor says {check}")
    require("Linux 5.6" in check["fix"], f"doctor says {check}")
    host.refuses("lacks the system call pidfd_open of Linux 5.3", "start", "--timeout", "10s", "p")

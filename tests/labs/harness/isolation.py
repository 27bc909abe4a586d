"""Runs each lab in its own PID, mount and network namespaces.

So no packet leaves a lab, no process or mount outlives it, and several labs can run at once. A lab with the marker
`machine_pids` stays in the machine's PID namespace, and its supervisor ends the processes that it has started.
"""

import contextlib
import ctypes
import os
import re
import signal
import subprocess
import sys
import tempfile
import traceback
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import NoReturn
from unittest import SkipTest

from harness import machine
from harness.checks import Failure, run
from harness.network import CLONE_NEWNET, LIBC
from harness.options import OPTIONS

CLONE_NEWNS, CLONE_NEWPID = 0x20000, 0x20000000
PR_SET_PDEATHSIG, PR_SET_CHILD_SUBREAPER = 1, 36
# These variables would lead a lab's programs to the user's own cluster, engine or proxy.
USER_VARIABLES = re.compile(
    r"DUNLIN_(HOST|TOKEN|TICKET|CONTEXT|NAMESPACE|DATA_DIR|NO_UPGRADES)|DOCKER_(HOST|CONTEXT)|(?i:\w+_proxy)"
)


def check(status: int) -> None:
    if status:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))


def prepare_machine() -> None:
    os.environ["PATH"] += ":/usr/sbin:/sbin"
    machine.skip_unless('test "$(id -u)" = 0', "needs root")
    machine.install(*machine.BASICS)
    machine.skip_unless("unshare --net --mount --pid --fork ip link add type veth", "needs network namespaces")


def fork(action: Callable[[], int]) -> int:
    """Runs the action in a child, which exits with its result and skips cleanup handlers. Returns its id."""
    sys.stdout.flush()
    if child := os.fork():
        return child
    status = 1
    try:
        status = action()
    except BaseException:
        traceback.print_exc()
    finally:
        sys.stdout.flush()
        os._exit(status)


def supervise(action: Callable[[], int]) -> int:
    """Runs as process 1, which reaps orphans. When it ends, the kernel ends all other processes of the lab."""
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    check(LIBC.prctl(PR_SET_PDEATHSIG, signal.SIGKILL))
    check(LIBC.unshare(CLONE_NEWNS))
    run("mount", "--make-rprivate", "/")
    run("mount", "-t", "proc", "proc", "/proc")
    lab = fork(action)
    while (ended := os.wait())[0] != lab:
        pass
    thaw_disks()
    end_paused_containers()
    return ended[1] != 0


def supervise_descendants(action: Callable[[], int]) -> int:
    """Stands in for process 1: it adopts the lab's orphans, and ends them with the lab or on SIGTERM."""
    # A SIGKILL for the process group of pytest must leave this process to clean up.
    os.setsid()
    check(LIBC.prctl(PR_SET_CHILD_SUBREAPER, 1))
    check(LIBC.prctl(PR_SET_PDEATHSIG, signal.SIGTERM))
    check(LIBC.unshare(CLONE_NEWNS))
    run("mount", "--make-rprivate", "/")
    try:
        lab = fork(action)
        while (ended := os.wait())[0] != lab:
            pass
        return ended[1] != 0
    except KeyboardInterrupt:
        return 1
    finally:
        signal.signal(signal.SIGTERM, signal.SIG_IGN)
        thaw_disks()
        # A child's id cannot be reused before it is reaped, so no other process is hit. Its children come next.
        while pids := children():
            for pid in pids:
                os.kill(pid, signal.SIGKILL)
            os.wait()


def children() -> list[int]:
    found = []
    for pid in filter(str.isdigit, os.listdir("/proc")):
        with contextlib.suppress(OSError):
            if int(Path("/proc", pid, "stat").read_bytes().rpartition(b")")[2].split()[1]) == os.getpid():
                found.append(int(pid))
    return found


def thaw_disks() -> None:
    """A process that writes to a frozen disk outlives SIGKILL. `DiskHost.hang` leaves a link to the loop device."""
    for link in OPTIONS.work.glob("*.frozen"):
        script = 'mount "$0" /mnt && fsfreeze --unfreeze /mnt'
        subprocess.run(["unshare", "--mount", "sh", "-c", script, link.readlink()])


def end_paused_containers() -> None:
    """With cgroups of version 1, a paused container outlives SIGKILL, and process 1 would wait for it without end."""
    assert os.getpid() == 1
    with contextlib.suppress(ProcessLookupError):
        os.kill(-1, signal.SIGKILL)
    for group in Path("/sys/fs/cgroup/freezer/docker").glob("*/"):
        with contextlib.suppress(OSError):
            # The list has only the processes of this lab.
            if set((group / "cgroup.procs").read_text().split()) - {"0"}:
                (group / "freezer.state").write_text("THAWED")


def isolated(action: Callable[[], int], *, machine_pids: bool = False) -> bool:
    """Runs the action in new process and mount namespaces, with a new `OPTIONS.work`. Returns whether it gave 0."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    # /tmp may be in memory, and engines need a disk.
    with tempfile.TemporaryDirectory(prefix="dunlin-", dir="/var/tmp", ignore_cleanup_errors=True) as work:
        OPTIONS.work = Path(work)
        if machine_pids:
            first = fork(lambda: supervise_descendants(action))
        else:
            with open("/proc/self/ns/pid") as own:
                check(LIBC.unshare(CLONE_NEWPID))
                first = fork(lambda: supervise(action))
                check(LIBC.setns(own.fileno(), CLONE_NEWPID))
        try:
            return os.waitpid(first, 0)[1] == 0
        except KeyboardInterrupt:
            thaw_disks()
            os.kill(first, signal.SIGTERM if machine_pids else signal.SIGKILL)
            os.waitpid(first, 0)
            raise


def enter_own_network() -> None:
    """Moves an isolated process to a new network namespace, which is named `internet`."""
    for name in list(filter(USER_VARIABLES.fullmatch, os.environ)):
        del os.environ[name]
    check(LIBC.unshare(CLONE_NEWNET))
    run("mount", "-t", "tmpfs", "run", "/run")
    run("ip", "netns", "attach", "internet", str(os.getpid()))
    run("ip", "link", "set", "lo", "up")


def ends_of_logs() -> dict[str, str]:
    logs = sorted(OPTIONS.work.glob("*.log"))
    return {log.name: "\n".join(log.read_text(errors="replace").splitlines()[-25:]) for log in logs}


def benchmark(*measurements: Callable[[], object], prepare: Callable[[], object] = tuple) -> NoReturn:
    """The main function of a benchmark. `prepare` has the machine's network, and each measurement is isolated."""

    def measure(measurement: Callable[[], object]) -> int:
        enter_own_network()
        os.chdir(OPTIONS.work)
        try:
            measurement()
        except Failure as failure:
            for name, end in ends_of_logs().items():
                print(f"--- {name}\n{end}", file=sys.stderr)
            print(f"error: {failure}", file=sys.stderr)
            return 1
        return 0

    try:
        prepare_machine()
        prepare()
    except SkipTest as lack:
        sys.exit(f"error: this benchmark {lack}")
    sys.exit(not all(isolated(partial(measure, each)) for each in measurements))

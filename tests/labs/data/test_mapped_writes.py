"""A write through a mapping changes no timestamp while its page is dirty. Release 0.4.0 can miss such a write."""

import contextlib
import ctypes
import os
import select
import struct
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from harness.checks import repeating, until
from harness.hosts import all_alive, cluster
from harness.network import LIBC
from harness.options import OPTIONS
from harness.refreshes.project import PATIENCE, Project, on_disk

pytestmark = [pytest.mark.long, pytest.mark.packages("mkfs.ext4:e2fsprogs")]

# From linux/fanotify.h and linux/fcntl.h.
FAN_CLASS_CONTENT, FAN_MARK_ADD, FAN_OPEN_PERM, FAN_ALLOW, AT_FDCWD = 4, 1, 0x10000, 1, -100
# 0.4.0 trusts a timestamp after 2 s, which it rounds to whole seconds.
SLOW = 3.5

# Keeps one page dirty. Once asked to, it writes to it for the last time, right after the next pause.
WRITER = """
import mmap
(data / "mapped").write_bytes(bytes(4096))
with open(data / "mapped", "r+b") as file:
    page = mmap.mmap(file.fileno(), 0)
slow = os.open(data / "slow", os.O_WRONLY | os.O_CREAT)
pauses = None
while pauses in (None, os.fstat(thaws).st_size):
    page[:4] = b"busy"
    os.pwrite(slow, b"%f" % time.time(), 0)
    if pauses is None and (control / "finish").exists():
        pauses = os.fstat(thaws).st_size
    time.sleep(0.02)
page[:4] = b"last"
(control / "finished").touch()
while True:
    time.sleep(60)
"""


@contextlib.contextmanager
def slow_to_open(file: Path) -> Iterator[None]:
    """Stands in for a large file, which takes seconds to read on a machine of any speed."""
    group = LIBC.fanotify_init(FAN_CLASS_CONTENT, os.O_RDONLY)
    assert group >= 0, os.strerror(ctypes.get_errno())
    assert LIBC.fanotify_mark(group, FAN_MARK_ADD, ctypes.c_uint64(FAN_OPEN_PERM), AT_FDCWD, bytes(file)) == 0

    def allow_late() -> None:
        if select.select([group], [], [], 0.1)[0]:
            (opened,) = struct.unpack("16xi4x", os.read(group, 24))
            time.sleep(SLOW)
            os.write(group, struct.pack("iI", opened, FAN_ALLOW))
            os.close(opened)

    try:
        with repeating(allow_late, 0):
            yield
    finally:
        os.close(group)


def write_after_slow_refresh() -> Project:
    """The first write falls into a slow live round, and the last follows the pause while the page is still dirty."""
    hosts = [on_disk("a"), on_disk("b")]
    cluster(*hosts)
    (project := Project(hosts)).run(WRITER, standby={"every": "5s"})
    project.refreshed(1)
    with slow_to_open(project.data / "slow"):
        # The refresh that is under way may have been quick.
        now = time.time()
        until("a pause has ended", lambda: project.thaws(now + SLOW), PATIENCE)
        (project.control / "finish").touch()
        until("the last write is made", (project.control / "finished").exists, PATIENCE)
    assert (project.data / "mapped").read_bytes()[:4] == b"last"
    return project


def word_in_copy(project: Project) -> bytes:
    # The second refresh begins after the first is applied.
    for _ in range(2):
        project.refreshed(1)
    return (project.copy_on("b") / "data/mapped").read_bytes()[:4]


def test_write_to_dirty_page() -> None:
    """a copy gets a write to a page that has been dirty since before the last pause"""
    assert word_in_copy(write_after_slow_refresh()) == b"last"


@pytest.mark.also("upgrade")
def test_upgrade_repairs_missed_write(outdated: str) -> None:
    """a stored copy that lacks such a write of release 0.4.0 is right again after its next refresh"""
    new = OPTIONS.binary
    # The new command line sends no change to that release.
    OPTIONS.binary = outdated
    project = write_after_slow_refresh()
    assert word_in_copy(project) == b"busy", "release 0.4.0 has not missed the write"

    OPTIONS.binary = new
    for host in project.hosts:
        host.stop()
    for host in project.hosts:
        host.binary = OPTIONS.binary
        host.start()
    all_alive(*project.hosts)
    assert word_in_copy(project) == b"last"

"""Each standby copy and backup of seeded writers equals a model of their files, byte for byte.

`--times` sets the rounds, and `DUNLIN_SEEDS` the seeds. A round has one event, and then judges a refresh of both
copies. A seed repeats the writes and the events, but not their timing.
"""

import os
import random
import signal
import time
from collections import Counter
from pathlib import Path

import pytest

from harness.checks import report, until
from harness.hosts import Host, all_alive
from harness.options import OPTIONS, seeds
from harness.refreshes.judge import Judge, WrongCopy, read_tree
from harness.refreshes.project import (
    Project,
    findings,
    folder_of,
    mount_tracefs,
    three_on_disks,
    traces_blocks,
    watches_files,
)

pytestmark = [
    pytest.mark.long,
    # The daemon uses file events only where it sees all processes.
    pytest.mark.machine_pids,
    pytest.mark.packages("mkfs.ext4:e2fsprogs", "mkfs.xfs:xfsprogs", "restic:restic"),
]

# A restart makes the daemon compare everything, so most rounds have none.
EVENTS = ["kill sender", "kill receiver", "overflow", "overflow", "backup", "rest", *["writes"] * 10]


def kill_and_start(host: Host, chance: random.Random, hosts: list[Host]) -> None:
    # Any moment of a refresh, or between two.
    time.sleep(chance.uniform(0, 5))
    host.daemon.kill()
    host.daemon.wait()
    host.start()
    all_alive(*hosts)


def overflow(host: Host) -> None:
    """Changes more files beside the volume than the kernel queues events for, while the daemon reads none."""
    (folder := folder_of(host) / "elsewhere").mkdir(exist_ok=True)
    count = int(Path("/proc/sys/fs/fanotify/max_queued_events").read_text()) + 1000
    files = [f"{folder}/{number}" for number in range(count)]
    if not os.path.exists(files[0]):
        for file in files:
            os.mknod(file)
    size = os.path.getsize(files[0]) + 1
    host.daemon.send_signal(signal.SIGSTOP)
    for file in files:
        os.truncate(file, size)
    host.daemon.send_signal(signal.SIGCONT)


def plant_miss(judge: Judge, node: str) -> None:
    """Gives a copy one wrong byte, as a missed write would."""
    file = max((judge.project.copy_on(node) / "data").glob("writer0/mapped*/*"), key=os.path.getsize)
    with file.open("r+b") as opened:
        at = file.stat().st_size // 2
        os.pwrite(opened.fileno(), bytes([os.pread(opened.fileno(), 1, at)[0] ^ 1]), at)


@pytest.mark.parametrize("seed", seeds(1))
@pytest.mark.parametrize("track_blocks", [False, True], ids=["default", "track_blocks"])
@pytest.mark.parametrize("file_system", ["ext4", "xfs"])
def test_judge(file_system: str, track_blocks: bool, seed: int) -> None:
    """copies and backups are right through killed daemons, lost events and rests, and a planted miss is found"""
    mount_tracefs()
    sender, *receivers = hosts = three_on_disks(file_system)
    (project := Project(hosts)).add_target()
    judge, chance = Judge(project, seed), random.Random(seed)
    judge.start_writers(copies=2, every="5s", **({"track_blocks": True} if track_blocks else {}))
    judge.check_copies()

    rounds, events, seen = OPTIONS.times or len(EVENTS), list[str](), Counter[str]()
    for number in range(1, rounds + 1):
        events = events or chance.sample(EVENTS, len(EVENTS))
        report(f"round {number}, at {time.time():.0f}", event := events.pop())
        match event:
            case "kill sender":
                kill_and_start(sender, chance, hosts)
            case "kill receiver":
                kill_and_start(chance.choice(receivers), chance, hosts)
            case "overflow":
                overflow(sender)
            case "backup":
                judge.check_backup()
            case "rest":
                judge.rest(10)
                judge.resume()
        judge.check_copies()
        seen.update({"file events": watches_files(sender), "traced blocks": traces_blocks(sender)})
        assert "missed-write" not in findings(sender, "incidents")

    report("copies and backups that were right", str(judge.judged))
    report("operations of each writer", str(counts := judge.counts(time.time())))
    for method, count in seen.items():
        report(f"rounds after which the sender had {method}", f"{count} of {rounds}")
    until("all writers still write", lambda: all(map(int.__gt__, judge.counts(time.time()), counts)))
    judge.rest(3)
    judge.check("the volume itself", read_tree(project.data), time.time())

    plant_miss(judge, node := receivers[0].name)
    with pytest.raises(WrongCopy, match="1 wrong pages"):
        judge.check(f"the copy on {node}", *judge.read_copy(node))

    # Otherwise the judge has seen only the full comparison.
    if track_blocks:
        assert seen["file events"] > rounds / 2 and seen["traced blocks"] > rounds / 2, seen
    else:
        assert not seen["traced blocks"]

"""What refreshes cost the application, other projects and the disks, and what `volume ls` and `status` say of it."""

import re
import shutil
import time

import pytest

from harness.checks import report, run, until
from harness.hosts import Host, cluster, public, speed_up
from harness.options import OPTIONS
from harness.refreshes.project import PATIENCE, Project, findings, folder_of, on_disk, three_on_disks, written

needs_disks = pytest.mark.packages("mkfs.ext4:e2fsprogs")
MIB = 1 << 20

ORDERS = """
with open(data / "orders", "a", buffering=1) as orders:
    while True:
        print(time.time(), file=orders)
        time.sleep(0.1)
"""
# Rewrites as many bytes as the lab asks for.
ARCHIVE = """
pages = os.open(data / "pages", os.O_WRONLY | os.O_CREAT)
while True:
    os.pwrite(pages, os.urandom((control / "size").stat().st_size), 0)
    time.sleep(1)
"""
# Writes once, and tells the lab what each start has found.
RESTING = """
(control / os.environ["DUNLIN_NODE"]).write_text(" ".join(sorted(file.read_text() for file in data.iterdir())))
for word in "one", "two", "three":
    (data / word).write_text(word)
while True:
    time.sleep(60)
"""


def three_hosts() -> list[Host]:
    cluster(*(hosts := [public(name) for name in "abc"]))
    return hosts


def test_shared_pause() -> None:
    """two copies cost one pause, and `volume ls` shows how long it is"""
    (project := Project(three_hosts())).run(ORDERS, standby={"copies": 2, "every": "5s"})
    # First copies go alone.
    project.refreshed(2)
    first = max(project.refreshed(2).values())
    moments: dict[str, set[float]] = {"b": set(), "c": set()}

    def are_refreshed() -> bool:
        for node, at in project.times().items():
            if at > first:
                moments[node].add(at)
        return min(map(len, moments.values())) >= 3

    until("both copies are refreshed three times", are_refreshed, PATIENCE)
    # A pause ends after the time of its copy, so these are the pauses from the first of those copies to the last.
    both = moments["b"] | moments["c"]
    pauses = [at for at in project.thaws(min(both)) if at < max(both)]
    report("pauses between the first and the last of three refreshes", str(len(pauses)))
    assert moments["b"] & moments["c"], f"the copies have no moment in common: {moments}"
    assert 0 < len(pauses) < len(both) < len(moments["b"]) + len(moments["c"])

    protection = project.listed()["protection"]
    assert protection["every_ms"] == 5000 and protection["pause_ms"] >= 0
    head, *rows = project.holder.ask("volume", "ls").splitlines()
    assert head.split()[-1] == "PAUSE"
    assert any(re.search(r"\d ?m?s", row[head.index("PAUSE") :]) for row in rows), rows


@pytest.mark.long
def test_slow_project() -> None:
    """a project whose refreshes take longer than their interval does not starve the copies of another"""
    archive, shop = Project(hosts := three_hosts(), "archive"), Project(hosts, "shop")
    (size := archive.control / "size").touch()
    archive.run(ARCHIVE, standby={"copies": 2, "every": "5s", "limit": "64k"})
    shop.run(ORDERS, standby={"copies": 2, "every": "5s"})
    archive.refreshed(2)
    shop.refreshed(2)

    # The archive is due again whenever a refresh ends.
    size.write_bytes(bytes(500_000))
    archive.refreshed(2, time.time() + 1)
    for _ in range(3):
        shop.refreshed(2)

    # Now a single refresh of the archive takes over ten minutes.
    size.write_bytes(bytes(40 * MIB))
    until("the archive has grown", lambda: (archive.data / "pages").stat().st_size == 40 * MIB)
    grown = time.time()
    size.write_bytes(b"")
    until("a refresh of the archive has read that", lambda: archive.thaws(grown), PATIENCE)
    for _ in range(3):
        shop.refreshed(2)
    assert max(archive.times().values()) < grown, "the archive's refresh was not slow"


@pytest.mark.long
@needs_disks
def test_unchanged_volume() -> None:
    """an unchanged volume is not paused and wears no disk, yet its copy stays fresh and can be promoted"""
    sender, *others = hosts = three_on_disks()
    (project := Project(hosts)).run(RESTING, standby={"every": "5s"})
    # The files' timestamps must settle, and the cluster must have stored the deploy.
    for _ in range(4):
        ((name, _),) = project.refreshed(1).items()
    receiver, bystander = sorted(others, key=lambda host: host.name != name)

    begun, before = time.time(), {host: written(host) for host in hosts}
    for _ in range(refreshes := OPTIONS.times or 8):
        last = project.refreshed(1)[name]
    costs = {host: (written(host) - before[host]) // refreshes for host in hosts}
    for role, host in ("sender", sender), ("receiver", receiver), ("host without a copy", bystander):
        report(f"bytes for each refresh on the disk of the {role}", str(costs[host]))
    report(f"pauses in {refreshes} refreshes", str(len(pauses := project.thaws(begun))))
    assert not project.listed()["protection"].get("lapses")

    sender.power_off()
    until("the sender is missed", lambda: sender.name not in receiver.alive() | bystander.alive())
    assert project.times(receiver)[name] >= last
    receiver.ask("volume", "promote", project.volume, "--force")
    until("the service has found its files", lambda: (project.control / name).read_text() == "one three two")

    # Every ten minutes a regular refresh stores the time.
    assert len(pauses) <= (last - begun) // 600
    # 50 MB a day, with a refresh every 5 s. A daemon also writes without copies, for example to probe its disk.
    assert max(costs[sender], costs[receiver]) - costs[bystander] <= 50e6 / (86400 / 5) + 4096, costs


@pytest.mark.long
@needs_disks
def test_backup_at_risk() -> None:
    """`status` has a risk while the disk still has just enough room for a backup's snapshot, and until it has more"""
    speed_up(60)
    cluster(host := on_disk("a"))
    (project := Project([host])).add_target()
    project.run(ORDERS, backup={"schedule": "0 3 1 1 *"})
    run("fallocate", "--length", "400M", str(project.data / "pages"))
    host.ask("backup", "run", project.volume)
    assert "backup-at-risk" not in findings(host, "risks")

    def leave_free(size: int) -> None:
        filler.unlink(missing_ok=True)
        run("fallocate", "--length", str(shutil.disk_usage(filler.parent).free - size), str(filler))

    # The snapshot needs 400 MiB and a reserve of 256 MiB. A quarter more data would not fit.
    filler, scratch = folder_of(host) / "filler", folder_of(host) / "volumes/.scratch"
    until("the snapshot is deleted", lambda: not list(scratch.rglob("pages")))
    leave_free(700 * MIB)
    host.ask("backup", "run", project.volume)
    until("status has the risk", lambda: "backup-at-risk" in findings(host, "risks"), PATIENCE)
    host.ask("backup", "run", project.volume)

    until("the snapshot is deleted", lambda: not list(scratch.rglob("pages")))
    leave_free(600 * MIB)
    host.refuses("no room", "backup", "run", project.volume)

    filler.unlink()
    until("the risk has ended", lambda: "backup-at-risk" not in findings(host, "risks"), PATIENCE)

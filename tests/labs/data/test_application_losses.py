"""Real applications lose hosts. Their Compose files have one new key, and each host has folders of its own."""

import contextlib
import random
import statistics
import threading
import time
from collections.abc import Iterator

import pytest

from harness.applications.application import Application, Record
from harness.applications.gitea import Gitea
from harness.applications.shop import Shop
from harness.applications.wordpress import WordPress
from harness.checks import Failure, report, until
from harness.hosts import Host, all_alive, cluster, public, with_empty
from harness.losses import copied_since, cut_power, homes, risks
from harness.options import OPTIONS

pytestmark = [pytest.mark.docker, pytest.mark.long]

KEY = "x-dunlin: {standby: {every: 5s, failover: auto}}\n"


@contextlib.contextmanager
def writing(application: Application, host: Host) -> Iterator[dict[Record, float]]:
    """Writes without a break, and records when each write was acknowledged."""
    done, acknowledged = threading.Event(), {}

    def write() -> None:
        while not done.wait(0.2):
            with contextlib.suppress(Failure):
                record = application.write(host, 20_000)
                acknowledged[record] = time.time()

    (thread := threading.Thread(target=write)).start()
    try:
        yield acknowledged
    finally:
        done.set()
        thread.join()


def forget_unlisted(application: Application, host: Host, late: list[Record]) -> list[Record]:
    """A write after the last copy may be missing as a whole. Requires that every other one has its upload."""
    missing = [record for record in late if not application.is_listed(host, record)]
    application.acknowledged = [record for record in application.acknowledged if record not in missing]
    application.check(host)
    return missing


def fail_over(application: Application, hosts: list[Host], delay: float) -> tuple[float, float]:
    """Cuts the power of the host with the data. Returns the seconds of the outage, and of the lost writes."""
    (name,) = homes(hosts[0])
    lost, entry, _ = sorted(hosts, key=lambda host: host.name != name)
    with writing(application, entry) as acknowledged:
        until("a write is acknowledged", lambda: acknowledged, 120)
        begun = time.time()
        until("all volumes have fresh copies", lambda: copied_since(entry, begun), 240)
        time.sleep(delay)
        cut_power(lost)
        cut = time.time()
    application.wait(entry)
    outage = time.time() - cut
    missing = forget_unlisted(application, entry, [record for record, at in acknowledged.items() if at > begun])

    lost.start_engine()
    lost.start()
    all_alive(*hosts)
    until("the older copies are named", lambda: "older-copy" in risks(entry))
    until("they are removed", lambda: entry.ask("volume", "rm", application.name, "--older"))
    until("their risk has ended", lambda: "older-copy" not in risks(entry))
    return outage, cut - min([cut, *(acknowledged[record] for record in missing)])


def survive(application: Application) -> None:
    projects, chance = application.folder.parent, random.Random(1)
    hosts = [first := public("one"), with_empty("two", projects), with_empty("three", projects)]
    (file,) = application.folder.glob("*compose.y*ml")
    file.write_text(KEY + file.read_text())
    application.load(*hosts)
    cluster(*hosts)
    recovery = str(OPTIONS.work / "recovery.json")
    first.ask("setup", "--backups", str(OPTIONS.work / "store"), "--recovery-file", recovery)
    application.dunlin(first, "deploy")
    application.install(first)
    until("the data has no risk", lambda: risks(first) == {"no-receiver"}, 240)

    results = [fail_over(application, hosts, chance.uniform(1, 5)) for _ in range(OPTIONS.times or 5)]
    for what, cuts in zip(("until the site answers", "of lost writes"), zip(*results, strict=True), strict=True):
        report(f"time {what}: median, worst of {len(cuts)}", f"{statistics.median(cuts):.1f} s, {max(cuts):.1f} s")

    with writing(application, first) as acknowledged:
        until("a write is acknowledged", lambda: acknowledged, 120)
        begun = time.time()
        first.ask("backup", "run", application.name)
        for host in hosts:
            cut_power(host)
    new = [with_empty(name, projects) for name in ("four", "five", "six")]
    application.load(*new)
    cluster(*new)
    started = time.time()
    application.run(new[0], OPTIONS.binary, "--host", new[0].api, "backup", "recover", "--file", recovery)
    application.wait(new[0])
    report("from the recovery file to the site", f"{time.time() - started:.0f} s")
    forget_unlisted(application, new[0], [record for record, at in acknowledged.items() if at > begun])
    application.write(new[0])
    application.check(new[0])
    until("the recovered data has no risk", lambda: risks(new[0]) == {"no-receiver"}, 240)


def test_wordpress_losses(wordpress: WordPress) -> None:
    """WordPress, with a shared volume and mounted files, outlasts five power cuts and the loss of all hosts"""
    survive(wordpress)


def test_gitea_losses(gitea: Gitea) -> None:
    """Gitea, whose data is in folders, outlasts five power cuts and the loss of all hosts"""
    survive(gitea)


def test_shop_losses(shop: Shop) -> None:
    """the shop, whose worker shares a volume, outlasts five power cuts and the loss of all hosts"""
    survive(shop)

"""WordPress, Gitea and a shop from git go through planned work without an alert, and through a power cut with few."""

import contextlib
import json
import time
from collections.abc import Iterator
from functools import partial

import pytest

from harness.applications.application import Application
from harness.applications.gitea import Gitea
from harness.applications.shop import Shop
from harness.applications.wordpress import WordPress
from harness.checks import Failure, repeating, report, require, until
from harness.forge import ADDRESS, URL, Forge
from harness.hosts import Host, cluster, output, public, with_empty
from harness.losses import advised, copied_since, cut_power
from harness.upgrades import install, runs

KEY = "x-dunlin: {standby: {every: 10s}}\n"


def calm(host: Host) -> None:
    def is_calm() -> bool:
        status = json.loads(output(host, "status", "--json"))
        require(status["level"] == "ok", output(host, "status"))
        return True

    until("status has nothing to say", is_calm, 240)


def push(forge: Forge, shop: Shop, host: Host, edition: int) -> None:
    files = {str(file.relative_to(shop.folder)): file.read_text() for file in shop.folder.rglob("*") if file.is_file()}
    forge.commit(files | {"shop/edition.py": f"EDITION = {edition}\n"})
    host.ask("git", *(["sync", "shop"] if edition else ["add", "shop", URL]))


@contextlib.contextmanager
def visited(application: Application, host: Host, drained: Host) -> Iterator[None]:
    """Reports the longest time without an answer."""
    answers = [time.monotonic()]

    def visit() -> None:
        with contextlib.suppress(Failure):
            application.probe(host)
            answers.append(time.monotonic())

    with repeating(visit, 0.5):
        yield
    answers.append(time.monotonic())
    longest = max(after - before for before, after in zip(answers, answers[1:], strict=False))
    report(f"longest wait for {application.name} during the drain of {drained.name}", f"{longest:.1f} s")


def reboot(host: Host, hosts: list[Host]) -> None:
    host.ask("systemd", "shutdown")
    host.stop()
    cut_power(host)
    other = next(other for other in hosts if other is not host)
    until("the others have noticed", lambda: host.name not in other.alive())
    host.start_engine()
    host.start()
    until("the host is back", lambda: host.name in other.alive() and other.name in host.alive())


def home(hosts: list[Host], project: str) -> Host:
    volumes = json.loads(hosts[0].ask("--namespace", project, "volume", "ls", "--json"))
    name = next(copy["node_name"] for volume in volumes for copy in volume["copies"] if copy["counts"])
    return next(host for host in hosts if host.name == name)


def recover_by_advice(hosts: list[Host], applications: list[Application]) -> None:
    lost = home(hosts, "wordpress")
    entry = next(host for host in hosts if host is not lost)
    begun = time.time()
    until("all volumes have fresh copies", lambda: copied_since(entry, begun), 240)
    cut_power(lost)
    until("status names a promotion", lambda: "volume promote" in output(entry, "status"))
    print(shown := output(entry, "status"), flush=True)
    require(shown.startswith("1 incident") and "\n  wordpress: " in shown, shown)
    for step in (line for line in shown.split("\n\n")[1].splitlines() if line.startswith("  next")):
        entry.ask(*advised(step)[0])
    for application in applications:
        application.wait(entry)
        application.check(entry)
    print(output(entry, "status"), flush=True)


@pytest.mark.long
@pytest.mark.docker
@pytest.mark.alone
def test_planned_work(forge: Forge, wordpress: WordPress, gitea: Gitea, shop: Shop) -> None:
    """pushes, builds, backups, drains, reboots and an upgrade send no alert; after a power cut, the advice works"""
    forge.is_public = True
    applications: list[Application] = [wordpress, gitea, shop]
    projects = shop.folder.parent
    hosts = [first := public("one"), with_empty("two", projects), with_empty("three", projects)]
    new = install(*hosts, store := public("store"))
    for application in applications:
        (file,) = application.folder.glob("*compose.y*ml")
        file.write_text(KEY + file.read_text())
        application.load(*hosts)
    cluster(*hosts, store)
    first.ask("cordon", store.name)
    first.ask("backup", "target", "add", "offsite", "node:store")
    first.ask("backup", "schedule", "nightly")
    first.ask("alert", "add", "ops", f"http://{ADDRESS}/alerts")
    wordpress.dunlin(first, "deploy")
    gitea.dunlin(first, "deploy")
    push(forge, shop, first, 0)
    for application in applications:
        application.install(first)
        application.write(first, 20_000)
    push(forge, shop, first, 1)
    for application in applications:
        first.ask("backup", "run", application.name)
    for host, entry in zip(hosts, hosts[1:] + hosts[:1], strict=True):
        calm(entry)
        with visited(wordpress, entry, host), visited(gitea, entry, host):
            wordpress.dunlin(first, "drain", host.name)
        reboot(host, hosts)
        entry.ask("uncordon", host.name)
    calm(first)
    reboot(home(hosts, "wordpress"), hosts)
    calm(first)
    first.ask("upgrade", "--monitor", "2s", new)
    until("all hosts run the new program", lambda: all(map(partial(runs, program=new), hosts)))
    calm(first)
    require(not forge.alerts, f"planned work has sent alerts: {forge.alerts}")

    recover_by_advice(hosts, applications)
    # The alerts of other projects may come first.
    for name in "node-lost/", "failed-over/wordpress":
        until(f"{name} is reported", partial(is_reported, forge, name))
    rules = [alert["name"].partition("/")[0] for alert in forge.alerts]
    promoted = [alert["name"] for alert in forge.alerts if alert["name"].startswith("failed-over/")]
    assert rules.count("node-lost") == 1 and "failed-over/wordpress" in promoted, forge.alerts
    assert len(rules) == 1 + len(set(promoted)), forge.alerts


def is_reported(forge: Forge, prefix: str) -> bool:
    return any(alert["name"].startswith(prefix) for alert in forge.alerts)

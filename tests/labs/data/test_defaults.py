"""Three applications without any key of Dunlin's live through the failures of a host, by the advice of `status`."""

import json
import time
from collections.abc import Callable

import pytest

from harness.applications.application import Application
from harness.applications.gitea import NEXT_VERSION, VERSION, Gitea
from harness.applications.shop import Shop
from harness.applications.wordpress import WordPress
from harness.checks import Failure, report, until
from harness.disks.hosts import DiskHost, boot, cut_power
from harness.hosts import all_alive, all_output, cluster, output
from harness.losses import advised

pytestmark = [pytest.mark.docker, pytest.mark.long]

REMEDIES = ["volume", "promote"], ["volume", "move"], ["backup", "restore"]


class Site:
    def __init__(self, *applications: Application) -> None:
        self.applications = applications
        self.hosts = [DiskHost(name, has_engine=True, size="8G") for name in "ab"]
        for host in self.hosts:
            host.power_on()
            for application in applications:
                application.load(host)
        # As `install` and `add` leave them: both are admins' hosts.
        cluster(*self.hosts)

    def deploy(self, application: Application) -> str:
        first = self.hosts[0]
        program = f"DOCKER_HOST={first.engine} {first.binary} --host {first.api}"
        folder = first.mount / application.name
        said = first.sh(f"cp -rT {application.folder} {folder}; cd {folder}; {program} deploy 2>&1")
        print(said, flush=True)
        return said

    def data(self, host: DiskHost) -> list[dict]:
        volumes = json.loads(host.ask("volume", "ls", "--json"))
        return [one for one in volumes if "/anonymous." not in one["volume"] or one.get("is_written")]

    def write(self) -> tuple[DiskHost, DiskHost]:
        """Returns the host with most of the data and the other one, once the writes are copied."""
        first = self.hosts[0]
        for application in self.applications:
            application.write(first, 20_000)
        self.check(first)
        written = time.time() * 1000

        def is_copied(volume: dict) -> bool:
            return any(copy["at"] > written for copy in volume.get("standbys", []))

        until("all data has fresh copies", lambda: all(map(is_copied, self.data(first))), 300)
        homes = [copy["node_name"] for one in self.data(first) for copy in one["copies"] if copy["counts"]]
        other, holder = sorted(self.hosts, key=lambda host: homes.count(host.name))
        return holder, other

    def check(self, host: DiskHost) -> None:
        for application in self.applications:
            try:
                application.wait(host)
            except Failure:
                print(all_output(host, "status"), flush=True)
                raise
            application.check(host)

    def follow_advice(self, failed: DiskHost, survivor: DiskHost) -> None:
        """Runs the remedies that `status` names, until the failed host has no data in use."""

        def is_done() -> bool:
            said = output(survivor, "status")
            remedy = next((words for words in advised(said) if words[:2] in REMEDIES), None)
            if remedy:
                print(f"{said}$ dunlin {' '.join(remedy)}\n{all_output(survivor, *remedy)}", flush=True)
            copies = [copy for one in self.data(survivor) for copy in one["copies"]]
            if any(copy["counts"] and copy["node_name"] == failed.name for copy in copies):
                raise Failure(f"the status is:\n{said}")
            return True

        until(f"the data has left {failed.name}", is_done, 300)
        self.check(survivor)

    def reboot(self, host: DiskHost) -> None:
        if host.init:
            cut_power(host)
        boot(host)
        all_alive(*self.hosts)


def survive(site: Site, name: str, fail: Callable[[DiskHost], None]) -> None:
    holder, other = site.write()
    fail(holder)
    begun = time.time()
    site.follow_advice(holder, other)
    report(f"{name}: until all rows are checked", f"{time.time() - begun:.0f} s")
    site.reboot(holder)


def test_defaults(wordpress: WordPress, gitea: Gitea, shop: Shop) -> None:
    """files without keys, one without volumes, keep their rows through an update and each failure of a host"""
    file = "docker-compose.yml"
    gitea.edit(file, "    volumes:\n      - ./gitea:/data\n      - /etc/localtime:/etc/localtime:ro\n", "")
    gitea.edit(file, "    volumes:\n      - ./postgres:/var/lib/postgresql/data\n", "")
    site = Site(wordpress, gitea, shop)
    for application in site.applications:
        said = site.deploy(application)
        assert ("anonymous.var.lib.postgresql.data@db.0" in said) == (application is gitea)
        application.install(site.hosts[0])

    site.write()
    gitea.edit(file, VERSION, NEXT_VERSION)
    assert "gitea is saved to on-" in site.deploy(gitea)
    holder, other = site.write()
    assert "no second copy" not in output(other, "status")

    cut_power(holder)
    until("the host is missed", lambda: holder.name not in other.alive())
    site.reboot(holder)
    site.check(other)

    holder.uplink.cut()
    until("the host is missed", lambda: holder.name not in other.alive())
    holder.uplink.cut(False)
    all_alive(*site.hosts)
    site.check(other)

    survive(site, "a host stays off", cut_power)
    survive(site, "a disk refuses writes", DiskHost.turn_read_only)

    holder, other = site.write()
    holder.stop_engine()
    until("the advice", lambda: f"restart Docker or Podman on {holder.name}" in output(other, "status"))
    holder.start_engine()
    site.check(other)
    snapshot = holder.snapshot()

    def revert(host: DiskHost) -> None:
        cut_power(host)
        host.revert(snapshot)
        site.reboot(host)

    survive(site, "a host is reverted", revert)
    survive(site, "a disk hangs", DiskHost.hang)

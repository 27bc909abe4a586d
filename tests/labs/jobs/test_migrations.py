"""A job that services wait for: when it runs again, and with which files and image."""

import os
from pathlib import Path

import pytest

from harness.checks import require, until
from harness.hosts import Host, found, public
from harness.network import enter
from harness.options import OPTIONS
from harness.registry import Registry

# The job rewrites a file of its folder at each run, and adds a line with the files that it has seen to another.
SHOP = """
name: shop
x-app: &app
  image: local/tools
  command: sleep infinity
  stop_grace_period: 0s
  environment: {VERSION: "${VERSION}"}
  depends_on: {migrate: {condition: service_completed_successfully}}
services:
  migrate:
    image: local/tools
    command: [sh, -c, "cd /m; echo $$DUNLIN_RUN >state; echo *.sql >>runs; test ! -e bad.sql"]
    volumes: ["./migrations:/m"]
  web: *app
  worker: *app
"""

FOLLOWED = """
services:
  migrate:
    image: {image}
    command: [/busybox, sh, -c, "(/busybox cat /version; echo) >>/data/runs"]
    volumes: ["{folder}:/data"]
  web:
    image: {image}
    command: [/busybox, sh, -c, "/busybox cp /data/runs /data/seen; /busybox sleep 999"]
    volumes: ["{folder}:/data"]
    depends_on: {{migrate: {{condition: service_completed_successfully}}}}
    x-dunlin: {{follow: 30s}}
"""


def checkout(name: str) -> Path:
    (folder := OPTIONS.work / name / "migrations").mkdir(parents=True)
    (folder / "1.sql").write_text("orders")
    (folder / "state").write_text("none")
    (folder.parent / "compose.yaml").write_text(SHOP)
    return folder.parent


class Shop:
    def __init__(self, host: Host) -> None:
        self.host = host
        self.home = checkout("home")
        self.seen = 0

    def new_runs(self) -> list[str]:
        runs = (self.home / "migrations/runs").read_text().splitlines()
        new, self.seen = runs[self.seen :], len(runs)
        return new

    def expect(self, runs: list[str], *words: str) -> None:
        self.host.ask(*words)
        new = self.new_runs()
        require(new == runs, f"`{' '.join(words)}` has run the job with {new}, and not with {runs}")

    def containers(self) -> str:
        return self.host.docker("ps", "--quiet")


@pytest.mark.long
@pytest.mark.docker
def test_updates(host: Host) -> None:
    """the job runs once before each update, and for nothing else"""
    shop = Shop(host)
    os.chdir(shop.home)
    os.environ["VERSION"] = "1"
    shop.expect(["1.sql"], "deploy")
    shop.expect([], "deploy")
    os.environ["VERSION"] = "2"
    shop.expect(["1.sql"], "deploy")
    shop.expect([], "deploy")
    shop.expect([], "restart", "--no-pull", "shop/web")
    shop.expect([], "scale", "shop/worker=2")
    shop.expect([], "rollback", "shop/web")
    shop.expect([], "compose", "up", "-d", "--no-deps", "web")
    shop.expect([], "compose", "up", "-d", "--no-deps", "--force-recreate", "web")
    shop.expect(["1.sql"], "compose", "up", "-d", "--force-recreate", "web")
    shop.expect([], "deploy")
    os.environ["VERSION"] = "3"
    shop.expect(["1.sql"], "compose", "up", "-d", "--force-recreate")
    shop.expect([], "project", "rollback", "shop")

    before = shop.containers()
    (bad := shop.home / "migrations/bad.sql").touch()
    for _ in range(2):
        host.refuses("migrate", "deploy")
        require(shop.new_runs() == ["1.sql bad.sql"], "the same deploy does not repeat a failed run")
    require(shop.containers() == before, "a service has changed although its migration has failed")
    bad.unlink()
    shop.expect(["1.sql"], "deploy")
    shop.expect([], "deploy")


@pytest.mark.long
@pytest.mark.docker
@pytest.mark.parametrize("place", ["home", "laptop"])
def test_files(host: Host, place: str) -> None:
    """an edit of a writable folder runs the job with the new files, and what the job writes there does not"""
    shop = Shop(host)
    os.chdir(shop.home)
    os.environ["VERSION"] = "1"
    shop.expect(["1.sql"], "deploy")
    before = shop.containers()
    if place == "laptop":
        os.chdir(checkout(place))
        # Outside git, nothing says that this copy is older than the one which the job has written.
        Path("migrations/state").unlink()
    shop.expect([], "deploy")

    Path("migrations/2.sql").write_text("invoices")
    shop.expect(["1.sql 2.sql"], "deploy")
    shop.expect([], "deploy")
    Path("migrations/2.sql").write_text("refunds")
    shop.expect(["1.sql 2.sql"], "deploy")
    require((shop.home / "migrations/2.sql").read_text() == "refunds", "the edit has not arrived")
    Path("migrations/2.sql").unlink()
    shop.expect(["1.sql"], "deploy")
    shop.expect([], "deploy")
    require((shop.home / "migrations/state").read_text().startswith("rev-"), "what the job has written is lost")
    require(shop.containers() == before, "a service has restarted for the files of the job")


@pytest.mark.long
@pytest.mark.docker
def test_first_deploy_from_elsewhere(host: Host) -> None:
    """the first run has the files of a checkout that is neither in git nor the project's home"""
    os.chdir(checkout("laptop"))
    os.environ["VERSION"] = "1"
    home = OPTIONS.work / "srv"
    Path("compose.yaml").write_text(f"{SHOP}x-dunlin: {{home: {home}}}\n")
    for _ in range(2):
        host.ask("deploy")
        runs = (home / "migrations/runs").read_text()
        require(runs == "1.sql\n", f"the job has run with {runs!r}")


@pytest.mark.long
@pytest.mark.docker
def test_followed_tag() -> None:
    """a new image of a followed tag migrates with that image before its replica starts"""
    host = public("one")
    # The registry listens on the host's loopback address.
    enter(host.name)
    host.start_engine()
    found(host)
    until("the engine is known", lambda: '"docker"' in host.ask("nodes", "--json"))
    registry = Registry()
    registry.push("app:latest", "1")
    (folder := OPTIONS.work / "data").mkdir()
    host.compose(FOLLOWED.format(image=f"{registry.name}/app", folder=folder))
    registry.push("app:latest", "2")
    both = "app:latest 1\napp:latest 2\n"
    until("the new replica has found its migration", lambda: (folder / "seen").read_text() == both, 120)

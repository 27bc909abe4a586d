"""Follows the guides on deploys and data. They share the project in `examples/gitea`, and Gitea judges the results."""

import shutil
import time

import pytest

from harness.applications.application import Record
from harness.applications.gitea import NEXT_VERSION, PASSWORD, Gitea
from harness.checks import until
from harness.guides import Guide, recipe
from harness.hosts import Host, cluster, output, public
from harness.losses import copied_since, cut_power, homes
from harness.options import EXAMPLES

pytestmark = [pytest.mark.long, pytest.mark.docker]


def server(gitea: Gitea, name: str) -> Host:
    """A host with the images of the example."""
    gitea.load(host := public(name))
    host.docker("tag", "postgres:latest", "postgres:17")
    return host


def set_up(gitea: Gitea, host: Host) -> None:
    """Creates the user and the repository that the guide on deploys asks for."""
    gitea.install(host)
    upload = b"an attachment"
    gitea.acknowledged.append(Record(gitea.store(host, "notes", upload), "notes", upload))


def running(gitea: Gitea, page: str, host: Host) -> Guide:
    """A page that begins where the first section of the guide on deploys ends, in a cluster of this host."""
    cluster(host)
    guide = Guide(page, host)
    shutil.copy(EXAMPLES / "gitea/compose.yaml", guide.folder)
    (guide.folder / ".env").write_text("DB_PASSWORD=gitea\n")
    assert guide.run(host.name, "dunlin deploy") == 0, guide.printed
    set_up(gitea, host)
    return guide


@pytest.mark.also("deploy")
def test_guide_deploy(gitea: Gitea) -> None:
    """follows the page 'Deploy and roll back': Gitea has its new version and its data after the rollback"""
    cluster(a := server(gitea, "a"))
    guide = recipe("deploy.md", "gitea", a)
    guide.substitute("change-me", "gitea")
    guide.follow("## Change it")
    set_up(gitea, a)
    guide.follow("## Remove a project")
    gitea.wait(a)
    assert gitea.version(a) == NEXT_VERSION
    gitea.check(a)
    guide.follow()


@pytest.mark.also("data")
def test_guide_volumes(gitea: Gitea) -> None:
    """follows the page 'Volumes': Gitea has its repository after the removal is undone"""
    running(gitea, "guides/volumes.md", a := server(gitea, "a")).follow()
    gitea.wait(a)
    gitea.check(a)


@pytest.mark.also("data")
def test_guide_backups(gitea: Gitea) -> None:
    """follows the page 'Backups': the deleted repository returns"""
    guide = running(gitea, "guides/backups.md", a := server(gitea, "a"))
    guide.substitute("PASSWORD", PASSWORD)
    guide.follow("Stop the project")
    assert gitea.lost(a)
    guide.follow()
    gitea.check(a)


@pytest.mark.also("data")
def test_guide_standby(gitea: Gitea) -> None:
    """follows the page 'Standby copies and moves': writes on both hosts outlast the move and the promotion"""
    guide = running(gitea, "guides/standby.md", a := server(gitea, "a"))
    (b := server(gitea, "b")).start("--join", a.ask("ticket").split()[-1])
    guide.follow("## When the host is lost")
    assert homes(a) == {"b"}
    gitea.wait(b)
    gitea.write(b)
    written = time.time()
    until("the copies have the new repository", lambda: copied_since(a, written), 120)
    cut_power(b)
    until("the host is lost", lambda: "node b does not answer" in output(a, "status"))
    guide.follow()
    gitea.check(a)


@pytest.mark.also("data")
def test_guide_recovery(gitea: Gitea) -> None:
    """follows the page 'Disaster recovery': a new cluster has the repository"""
    guide = running(gitea, "operate/recovery.md", a := server(gitea, "a"))
    guide.follow("## All hosts are gone")
    cut_power(a)
    guide.hosts["new"] = new = server(gitea, "new")
    guide.follow()
    gitea.check(new)

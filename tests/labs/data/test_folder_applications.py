"""Gitea on SQLite, watched by Prometheus and Alertmanager, with all their data and settings in folders."""

import json
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from harness.applications import catalog
from harness.applications.fixtures import build
from harness.applications.gitea import PASSWORD, USER, VERSION, Gitea
from harness.applications.images import Image
from harness.checks import run, until
from harness.forge import TOKEN, URL, Forge
from harness.hosts import Host
from harness.judges.hosts import Hosts
from harness.losses import copied_since, cut_power, homes
from harness.options import OPTIONS

pytestmark = [pytest.mark.long, pytest.mark.docker, pytest.mark.usefixtures("monitored_images")]

PROMETHEUS = Image("prom/prometheus:latest", parent=catalog.DEBIAN, bare_packages="prometheus prometheus-alertmanager")
MANAGED = "/srv/dunlin/site/project"
TIMEOUT = "--timeout=90s"

COMPOSE = f"""x-dunlin: {{standby: {{every: 10s}}}}
x-quick: &quick
  deploy: {{update_config: {{monitor: 1s}}}}
services:
  gitea:
    <<: *quick
    image: gitea/gitea:{VERSION}
    environment:
      GITEA__database__DB_TYPE: sqlite3
      GITEA__database__PATH: /data/gitea/gitea.db
      GITEA__database__SQLITE_JOURNAL_MODE: WAL
      GITEA__security__INSTALL_LOCK: "true"
      GITEA__server__DISABLE_SSH: "true"
      GITEA__metrics__ENABLED: "true"
    volumes: ["./data:/data"]
    ports: ["3000:3000"]
  prometheus:
    <<: *quick
    image: prom/prometheus
    command: [prometheus, --config.file=/etc/prometheus/prometheus.yml, --storage.tsdb.path=/prometheus]
    volumes: ["./prometheus:/etc/prometheus:ro", "./metrics:/prometheus"]
    ports: ["9090:9090"]
  alertmanager:
    <<: *quick
    image: prom/prometheus
    command: [prometheus-alertmanager, --config.file=/etc/alertmanager/alertmanager.yml, --cluster.listen-address=]
    volumes: ["./alertmanager:/etc/alertmanager:ro"]
    ports: ["9093:9093"]
"""

SETTINGS = """global: {scrape_interval: 2s, evaluation_interval: 1s}
rule_files: [rules/*.yml]
scrape_configs: [{job_name: gitea, static_configs: [{targets: ["gitea:3000"]}]}]
alerting: {alertmanagers: [{static_configs: [{targets: ["alertmanager:9093"]}]}]}
"""


class MonitoredGitea(Gitea):
    images = [catalog.gitea(VERSION), PROMETHEUS]

    def install(self, host: Host) -> None:
        until("Gitea answers", lambda: self.version(host), 120)
        create = f"gitea admin user create --username {USER} --password {PASSWORD} --email owner@example.org"
        host.ask(*f"exec site/gitea -- setpriv --reuid git --regid git --init-groups {create}".split())
        self.wait(host)


@pytest.fixture(scope="session")
def monitored_images() -> None:
    build(MonitoredGitea.images)


def commit(checkout: Path, edition: str) -> None:
    """Each edition changes one file, adds one and deletes one."""
    for old in checkout.glob("prometheus/rules/*.yml"):
        old.unlink()
    rules = {"groups": [{"name": edition, "rules": [{"alert": edition, "expr": "gitea_users > 0"}]}]}
    files = {
        ".gitignore": "/data\n/metrics\n*.before-*\n",
        "compose.yaml": COMPOSE,
        "prometheus/prometheus.yml": SETTINGS,
        f"prometheus/rules/{edition}.yml": json.dumps(rules),
        "alertmanager/alertmanager.yml": json.dumps({"route": {"receiver": edition}, "receivers": [{"name": edition}]}),
    }
    for name, text in files.items():
        (checkout / name).parent.mkdir(parents=True, exist_ok=True)
        (checkout / name).write_text(text)
    for words in "init", "add --all", f"commit --message {edition}":
        run("git", "-C", str(checkout), *words.split())


def get(host: Host, port: int, path: str) -> dict[str, Any]:
    return dict(json.loads(run("curl", "-sSf", "-m5", f"http://{host.uplink.address}:{port}/api/{path}")))


def repositories(host: Host, moment: float) -> list[int]:
    """What Prometheus had counted at that moment."""
    found = get(host, 9090, f"v1/query?query=gitea_repositories&time={moment}")["data"]["result"]
    return [int(each["value"][1]) for each in found]


def has_edition(host: Host, edition: str) -> None:
    until("the monitoring answers", lambda: get(host, 9090, "v1/rules") and get(host, 9093, "v2/status"))
    assert [group["name"] for group in get(host, 9090, "v1/rules")["data"]["groups"]] == [edition]
    assert f"receiver: {edition}" in get(host, 9093, "v2/status")["config"]["original"]


def live_through(hosts: Hosts, checkout: Path, home: str, deploy: Callable[[], str]) -> None:
    hosts.home.ask("setup", "--backups", f"{OPTIONS.work}/store", "--recovery-file", f"{OPTIONS.work}/recovery.json")
    gitea = MonitoredGitea(OPTIONS.work / "projects")
    gitea.load(*hosts.nodes)
    counts: dict[float, list[int]] = {}

    def edit(edition: str) -> None:
        commit(checkout, edition)
        print(f"deploy of the {edition} edition:\n{deploy()}", flush=True)
        has_edition(hosts.home, edition)

    def write(host: Host) -> None:
        gitea.write(host, 20_000)
        count = [len(gitea.acknowledged)]
        until("Prometheus counts the repository", lambda: repositories(host, time.time()) == count)
        counts[time.time()] = count

    def check(host: Host, edition: str) -> None:
        gitea.wait(host)
        gitea.check(host)
        has_edition(host, edition)
        assert {moment: repositories(host, moment) for moment in counts} == counts
        assert homes(host) == {host.name}
        host.sh(f"test -e {home}/data/gitea/gitea.db-wal")

    edit("first")
    gitea.install(hosts.home)
    first, second = sorted(hosts.nodes, key=lambda host: host.name not in homes(hosts.home))
    write(first)
    container = first.docker("ps", "--quiet", "--filter", "name=gitea")
    edit("second")
    first.ask("project", "rollback", "site", TIMEOUT)
    check(first, "first")
    assert container and first.docker("ps", "--quiet", "--filter", "name=gitea") == container

    first.ask("drain", first.name, TIMEOUT)
    first.ask("uncordon", first.name)
    check(second, "first")
    edit("third")
    write(second)

    written = time.time()
    until("all volumes have fresh copies", lambda: copied_since(first, written), 90)
    cut_power(second)
    until("the host is missed", lambda: second.name not in first.alive())
    first.ask("volume", "promote", "site", TIMEOUT)
    check(first, "third")
    hosts.power_on(second)

    write(first)
    first.ask("backup", "run", "site")
    gitea.acknowledged.remove(late := gitea.write(first, 20_000))
    first.ask("stop", "site", TIMEOUT)
    first.ask("backup", "restore", "site")
    first.ask("start", "site", TIMEOUT)
    check(first, "third")
    assert not gitea.is_listed(first, late)
    edit("fourth")
    write(first)
    check(first, "fourth")


def test_folders_from_host() -> None:
    """a checkout on a node goes through edits, a rollback, a drain, a power cut and a restore"""
    hosts = Hosts()
    script = f"cd /srv/site; {OPTIONS.binary} --host {hosts.home.api} deploy {TIMEOUT}"
    live_through(hosts, OPTIONS.work / "a-srv/site", "/srv/site", lambda: hosts.home.sh(script))


def test_folders_from_laptop() -> None:
    """a laptop's project goes through edits, a rollback, a drain, a power cut and a restore, without its test data"""
    hosts = Hosts()
    hosts.laptop.sh("mkdir -p /srv/site/metrics /srv/site/data/gitea; echo test >/srv/site/data/gitea/gitea.db")
    program = f"DUNLIN_TOKEN={hosts.token.secret} {OPTIONS.binary} --host tcp://{hosts.token.address}:7443"
    script = f"cd /srv/site; {program} deploy {TIMEOUT}"
    live_through(hosts, OPTIONS.work / "laptop-srv/site", MANAGED, lambda: hosts.laptop.sh(script))


@pytest.mark.also("git")
def test_folders_from_git(forge: Forge) -> None:
    """a project from git goes through edits, a rollback, a drain, a power cut and a restore"""
    hosts = Hosts()
    (token := OPTIONS.work / "token").write_text(TOKEN)

    def deploy() -> str:
        if "site" in hosts.home.ask("git", "ls", "--json"):
            return hosts.home.ask("git", "sync", "site", TIMEOUT)
        return hosts.home.ask("git", "add", "site", URL, "--token-file", str(token), "--every", "1h", TIMEOUT)

    live_through(hosts, forge.folder, MANAGED, deploy)

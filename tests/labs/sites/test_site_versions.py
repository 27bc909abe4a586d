"""Each site keeps a version that works, and users hold, roll back and release single sites."""

import json
import os
from pathlib import Path

import pytest

from harness import database
from harness.checks import Failure, require, run, until
from harness.hosts import Host, beside, found, home, output, public
from harness.images import form, load_postgres
from harness.leaves import given, join
from harness.options import OPTIONS
from harness.upgrades import install, runs

# Each start adds a line to the file of its site. The version `picky` fails at site b.
TILL = """cd {}; echo $$VERSION $$(cat $$DUNLIN_CONFIGS_DIR/menu $$DUNLIN_SECRETS_DIR/pin) >>$$DUNLIN_NAMESPACE
case $$VERSION$$DUNLIN_NAMESPACE in picky*-b) echo no printer; exit 1; esac; exec sleep 999"""


def deploy(hub: Host, version: str, *flags: str, menu: str = "tea") -> None:
    till = {
        "command": ["sh", "-c", TILL.format(OPTIONS.work)],
        "environment": {"VERSION": version},
        "configs": ["menu"],
        "secrets": ["pin"],
        "stop_grace_period": "1s",
        "deploy": {"update_config": {"failure_action": "rollback"}},
        "x-dunlin": {"runtime": "process"},
    }
    files = {"configs": {"menu": {"content": f"{menu}\n"}}, "secrets": {"pin": {"external": True}}}
    hub.compose(json.dumps({"x-dunlin": {"per": "site"}, "services": {"till": till}, **files}), *flags)


def set_pin(hub: Host, verb: str, value: str) -> None:
    (file := OPTIONS.work / "pin").write_text(value)
    hub.ask("-n", "p", "secret", verb, "pin", str(file))


def started(site: str) -> str:
    return given(site).splitlines()[-1]


def fleet() -> tuple[Host, Host, Host]:
    hub, a, b = public("hub"), public("a1"), public("b1")
    found(hub)
    join(hub, a, "a", "--role", "operator:p--at-a")
    join(hub, b, "b")
    set_pin(hub, "create", "old")
    deploy(hub, "1")
    return hub, a, b


def test_site_goes_back() -> None:
    """an offline site that fails a bundle returns to its own version and config, but not to a replaced secret"""
    hub, _, b = fleet()
    b.uplink.cut()
    b.restart()
    # The site misses a version, so the cluster's previous one is not its own.
    deploy(hub, "2", "--detach", "--accept", "unstaged", menu="coffee")
    until("the other site is updated", lambda: started("a") == "2 coffee old")
    set_pin(hub, "update", "new")
    deploy(hub, "picky", "--detach", "--accept", "unstaged", menu="cake")
    hub.ask("bundle", "create", "b", bundle := str(OPTIONS.work / "bundle"))
    b.ask("bundle", "apply", bundle)
    until("the site has gone back", lambda: "picky cake new" in given("b") and started("b") == "1 tea new")
    until("the site says why", lambda: "went back" in output(b, "status") and "no printer" in output(b, "status"))

    starts = given("b").splitlines()
    b.power_off()
    b.start()
    until("the site boots", lambda: len(given("b").splitlines()) > len(starts) and b.replicas())
    require(given("b").splitlines()[len(starts) :] == ["1 tea new"], f"it has started {given('b')}")


def test_failure_stays_at_its_site() -> None:
    """a site that takes the fleet back shows its log to the hubs, and not to other sites"""
    hub, a, _ = fleet()
    with pytest.raises(Failure, match="dunlin logs --previous p--at-b/till"):
        deploy(hub, "picky")
    until("the other site knows why", lambda: "sites failed" in output(a, "rollout", "status", "p--at-a/till"))
    require("no printer" not in output(a, "rollout", "status", "p--at-a/till"), "a site reads another's log")
    require("no printer" in hub.ask("logs", "--previous", "p--at-b/till"), "the log is lost")


def test_site_hold() -> None:
    """one site is held, rolled back and released, but not on its own leaf"""
    hub, a, _ = fleet()
    a.refuses("on a hub", "rollout", "pause", "p--at-a/till")
    require("held" in hub.ask("rollout", "pause", "p--at-a"), "the hold is not shown")
    for version in "23":
        deploy(hub, version, "--accept", "unstaged", menu=f"cake{version}")
    require(given("a") == "1 tea old" and started("b") == "3 cake3 old", f"the held site has started {given('a')}")
    menu = hub.ask("exec", "p--at-a/till", "--", "sh", "-c", "cat $DUNLIN_CONFIGS_DIR/menu")
    require(menu == "tea\n", f"the held site has the menu {menu}")
    require("1 held at" in hub.ask("rollout", "status", "p/till"), "the rollout does not show the hold")
    hub.ask("restart", "p--at-a/till")
    require(given("a").splitlines() == ["1 tea old"] * 2, f"the restart has started {given('a')}")
    hub.ask("status")

    hub.ask("rollback", "p--at-b/till")
    require(started("b") == "2 cake2 old", f"the site has gone back to {started('b')}")
    hub.refuses("--to", "rollback", "p--at-a/till")
    oldest = json.loads(hub.ask("diff", "p/till", "--list", "--json"))[-1]["revision"]
    hub.ask("rollback", "p--at-b/till", "--to", oldest)
    require(started("b").startswith("1 "), f"the site has gone back to {started('b')}")
    for site in "ab":
        hub.ask("rollout", "resume", f"p--at-{site}")
    until("both sites follow again", lambda: started("a") == started("b") == "3 cake3 old")


SHOP = """
x-dunlin: {per: site}
services:
  db:
    image: postgres:17
    user: "999"
    environment: {PGDATA: /data/pg, POSTGRES_PASSWORD: sesame}
    healthcheck: {test: [CMD, psql, -hlocalhost, -Upostgres, "password=sesame", -cselect], interval: 1s}
    volumes: ["data:/data"]
  till:
    image: till:%(version)s
    environment: &login {PGHOST: db, PGUSER: postgres, PGPASSWORD: sesame, STORE: "{{.Node.Labels.store}}"}
    depends_on: {db: {condition: service_healthy}}
    ports: ["8080:80"]
    stop_grace_period: 1s
    deploy: {update_config: {failure_action: rollback}}
  report:
    image: postgres:17
    command: [psql, -c, "create table if not exists runs(at timestamp); insert into runs values (now())"]
    environment: *login
    x-dunlin: {schedule: "*/10 * * * * *"}
volumes:
  data: {x-dunlin: {standby: {every: 30s}}}
"""
# The image `picky` ends at once in the store B.
TILL_IMAGE = """FROM postgres:17
RUN busybox mkdir /www && echo %(version)s >/www/version
CMD ["sh", "-c", "test %(version)s$STORE != pickyB && exec httpd -f -p 80 -h /www"]
"""
DATABASE_IMAGE = "FROM postgres:17\nRUN busybox mkdir /data && busybox chown 999 /data\n"


def version(host: Host) -> str:
    return host.sh("timeout 5 busybox wget -qO- http://127.0.0.1:8080/version || true").strip()


def sql(host: Host, site: str, query: str) -> str:
    return host.ask("exec", f"p--at-{site}/till", "--", "psql", "-Atc", query).strip()


def upgrade_leaves(hub: Host, leaves: list[Host], new: str) -> None:
    hub.ask("upgrade", "--detach", "--monitor", "1s", new)
    until("all nodes run the new program", lambda: all(runs(host, new) for host in (hub, *leaves)), 600)
    until("the hub knows that", lambda: hub.ask("upgrade"), 120)


def run_jobs_offline(hub: Host, leaf: Host) -> None:
    def results(host: Host) -> list[str | None]:
        (job,) = json.loads(host.ask("job", "ls", "p--at-b/report", "--json"))
        return [one["outcome"] for one in job["runs"] if one["scheduled_at"] > since]

    since = json.loads(hub.ask("job", "ls", "p--at-b/report", "--json"))[0]["next"]
    leaf.uplink.cut()
    until("the site lists its runs", lambda: results(leaf).count("succeeded") >= 12, 200)
    leaf.uplink.cut(False)
    until("the hub has their results", lambda: results(hub).count("succeeded") >= 12, 200)
    require(set(results(hub)[:12]) == {"succeeded"}, f"the hub lists {results(hub)}")


@pytest.fixture(scope="session")
def postgres() -> None:
    database.install()


@pytest.mark.long
@pytest.mark.docker
@pytest.mark.also("upgrade")
def test_shop_tasks(former: str, postgres: None) -> None:
    """shops of the former release with PostgreSQL are upgraded, held and rolled back, and report offline jobs"""
    hub, a1, b1 = public("hub"), home("a1", "port-restricted"), home("b1", "port-restricted")
    leaves = [a1, beside(a1, "a2"), b1]
    new = install(hub, *leaves)
    for host in hub, *leaves:
        Path(host.binary).unlink()
        os.link(former, host.binary)
    form([hub], [hub, *leaves])
    load_postgres([hub])
    for name in "1", "2", "picky":
        run("docker", "-H", hub.engine, "build", "-t", f"till:{name}", "-", stdin=TILL_IMAGE % {"version": name})
    run("docker", "-H", hub.engine, "build", "-t", "postgres:17", "-", stdin=DATABASE_IMAGE)
    for leaf in leaves:
        join(hub, leaf, leaf.name[0])
    (file := OPTIONS.work / "compose.yaml").write_text(SHOP % {"version": 1})
    run(former, "--host", hub.api, "deploy", "-p", "p", "-f", str(file))
    for site in "ab":
        sql(hub, site, f"create table sales as select '{site}'")
    upgrade_leaves(hub, leaves, new)

    hub.ask("rollout", "pause", "p--at-b")
    hub.compose(SHOP % {"version": 2})
    hub.compose(SHOP % {"version": "picky"})
    require([version(leaf) for leaf in leaves] == ["picky", "picky", "1"], "the hold has not lasted")
    hub.ask("rollout", "resume", "p--at-b")
    until("the site has gone back", lambda: "1 went back" in hub.ask("rollout", "status", "p/till"), 120)
    until("it serves its own version", lambda: version(b1) == "1")
    require(version(a1) == "picky", "the other site has gone back too")
    hub.ask("rollback", "p--at-a/till")
    require(version(a1) == "2", "one site is not rolled back")
    hub.ask("rollout", "pause", "p--at-b/till")
    until("a site with one device raises no incident", lambda: hub.ask("status"), 120)

    run_jobs_offline(hub, b1)
    require([sql(hub, site, "table sales") for site in "ab"] == ["a", "b"], "a shop has lost its sales")

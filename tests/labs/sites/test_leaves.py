"""Leaves, and one instance of a project for each site."""

import json
import shutil
import ssl
import subprocess
from pathlib import Path

import pytest

from harness.browser import Browser
from harness.checks import report, require, run, until
from harness.hosts import Host, answering_node, beside, found, home, output, public
from harness.leaves import add_target, given, holders, join, ticket
from harness.options import OPTIONS

# Each replica writes what it was given to a file of its site.
TILL = "echo $$VERSION $$STORE $$(cat $$DUNLIN_SECRETS_DIR/pin) | tee {}/$$DUNLIN_NAMESPACE; exec sleep 999"

SHOP = """
x-dunlin: {per: site}
services:
  db:
    image: shop:%(version)s
    command: [sh, -c, "touch /data/rows; exec httpd -f -p 5432 -h /data"]
    expose: [5432]
    stop_grace_period: 1s
    volumes: ["data:/data"]
  web:
    image: shop:%(version)s
    command: [httpd, -f, -p, "80", -h, /www]
    stop_grace_period: 1s
    ports: ["8080:80"]
    networks: [default, central]
networks: {central: {external: true}}
volumes:
  data: {x-dunlin: {standby: {every: 10s}}}
"""
OFFICE = """
name: office
services:
  prices: {image: "shop:1", command: [httpd, -f, -p, "80", -h, /www], expose: [80], networks: [central]}
networks: {central: {external: true}}
"""


def project(version: int, script: str = TILL, **more: object) -> str:
    (OPTIONS.work / "pin").write_text("common")
    till = {
        "command": ["sh", "-c", script.format(OPTIONS.work)],
        "environment": {"VERSION": str(version), "STORE": "{{.Node.Labels.store}}"},
        "secrets": ["pin"],
        "deploy": {"update_config": {"failure_action": "rollback"}},
        "x-dunlin": {"runtime": "process"},
    }
    services = {"till": till, **more}
    return json.dumps({"x-dunlin": {"per": "site"}, "services": services, "secrets": {"pin": {"file": "pin"}}})


def secure_page(host: Host, admin: Host) -> str:
    trust = ssl.create_default_context(cadata=admin.ask("routes", "--authority"))
    with trust.wrap_socket(host.connect(443), server_hostname="w.test") as connection:
        return answering_node(connection, "w.test")


def repeat_failed_runs(hub: Host) -> None:
    command = ["sh", "-c", f"cd {OPTIONS.work}; echo run >>$$DUNLIN_NAMESPACE; test -e ok -o $$DUNLIN_NODE = a1"]
    job = {"command": command, "x-dunlin": {"runtime": "process", "job": {"retries": 0}}}
    (file := OPTIONS.work / "job.yaml").write_text(json.dumps({"x-dunlin": {"per": "site"}, "services": {"seed": job}}))
    hub.refuses("at b", "deploy", "-p", "j", "-f", str(file))
    (OPTIONS.work / "ok").touch()
    hub.ask("deploy", "-p", "j", "-f", str(file))
    runs = [(OPTIONS.work / f"j--at-{site}").read_text().count("run") for site in "ab"]
    require(runs == [1, 2], f"the job has run {runs} times")
    hooks = {"pre_deploy": {"command": command}}
    app = {"command": ["sleep", "999"], "x-dunlin": {"runtime": "process", "hooks": hooks}}
    file.write_text(json.dumps({"x-dunlin": {"per": "site"}, "services": {"app": app}}))
    (OPTIONS.work / "ok").unlink()
    hub.refuses("at b", "deploy", "-p", "h", "-f", str(file))
    (OPTIONS.work / "ok").touch()
    hub.ask("deploy", "-p", "h", "-f", str(file))
    for name in "hj":
        hub.ask("down", name)


def test_leaves() -> None:
    """each site gets its instance, variables and secrets; a bad update reaches one site; any hub will do"""
    hub, other = public("hub"), public("other")
    other.start("--join", found(hub))
    a, b = home("a1", "port-restricted"), home("b1", "symmetric")
    join(hub, a, "a")
    hub.deploy("books")
    hub.compose(project(1))
    join(hub, b, "b")
    until("a new site gets its instance", lambda: (given("a"), given("b")) == ("1 A common", "1 B common"))
    require("books" not in a.ask("ls") and "b1" not in a.nodes(), "a leaf knows more than its share")
    a.refuses("leaf", "ticket")
    for words in ["logs", "p"], ["exec", "p/till", "--", "true"]:
        hub.refuses("name one", *words)
    hub.ask("restart", "p--at-a")
    hub.ask("scale", "p/till=1")
    hub.refuses("set them there", "namespace", "set", "p--at-a", "--host-access")
    web = {"command": [OPTIONS.binary, "whoami"], "expose": [80], "x-dunlin": {"runtime": "process", "http": "w.test"}}
    (file := OPTIONS.work / "web.yaml").write_text(json.dumps({"x-dunlin": {"per": "site"}, "services": {"web": web}}))
    require("2 to start" in hub.ask("plan", "-p", "w", "-f", str(file)), "the plan lacks the sites")
    hub.ask("deploy", "-p", "w", "-f", str(file))
    until("a leaf has the certificate", lambda: secure_page(b, hub) == "b1")
    hub.ask("down", "w")
    repeat_failed_runs(hub)

    (pin := OPTIONS.work / "own").write_text("own")
    hub.ask("-n", "p--at-b", "secret", "create", "pin", str(pin))
    until("a site gets its own secret", lambda: (given("a"), given("b")) == ("1 A common", "1 B own"))
    for full in hub, other:
        require("1 A common" in full.ask("logs", "p--at-a/till"), f"{full.name} does not reach a leaf")

    (file := OPTIONS.work / "compose.yaml").write_text(project(2).replace("Labels.store", "Lables.store"))
    hub.refuses("is not a template", "deploy", "-p", "p", "-f", str(file))
    file.write_text(project(2, "touch {}/bad-$$STORE; exit 1"))
    hub.refuses("rolled back", "deploy", "-p", "p", "-f", str(file))
    require(len(list(OPTIONS.work.glob("bad-*"))) == 1, "a bad update has reached both sites")

    hub.stop()
    until("the other hub has both", lambda: all("hub" not in leaf.alive() for leaf in (a, b)), 120)
    other.compose(project(3))
    require((given("a"), given("b")) == ("3 A common", "3 B own"), "the deploy has ended before the sites followed")
    require("2 of 2 sites proven" in other.ask("rollout", "status", "p/till"), "the rollout does not count sites")
    require("Sites: 2 up" in output(other, "status"), "the status does not count sites")
    rows = json.loads(other.ask("nodes", "--by", "site", "--filter", "label=store=B", "--json"))
    require([(row["name"], row["up"]) for row in rows] == [("b", 1)], f"the sites are {rows}")
    stray = home("a2", "port-restricted")
    stray.start("--join", ticket(other, "a"), "--label", "zone=b")
    until("the ticket's zone counts", lambda: "a2" in other.alive() and "p--at-a/till" in stray.ask("ls", "--json"))
    require("p--at-b" not in stray.ask("secret", "ls", "--json"), "a leaf has chosen another site")
    other.ask("down", "p")
    until("the sites stop", lambda: not a.replicas() and not b.replicas())


def test_bundles() -> None:
    """an offline site obeys its operator, takes a bundle, and refuses an old, a foreign and a damaged one"""
    hub, a, b = public("hub"), home("a1", "port-restricted"), home("b1", "port-restricted")
    found(hub)
    join(hub, a, "a", "--role", "operator:p--at-a")
    join(hub, b, "b")
    hub.compose(project(1, sign={"command": ["sleep", "999"], "x-dunlin": {"runtime": "process"}}))
    old, new, foreign, damaged = (OPTIONS.work / f"{name}.bundle" for name in ("old", "new", "foreign", "damaged"))
    for leaf in a, b:
        leaf.uplink.cut()
    a.ask("scale", "till=2")
    a.ask("restart", "till")
    b.refuses("role", "scale", "till=2")

    hub.ask("bundle", "create", "b", str(old))
    later = json.loads(project(2, seed={"command": ["true"], "x-dunlin": {"runtime": "process", "job": {}}}))
    later["services"]["till"]["depends_on"] = {"seed": {"condition": "service_completed_successfully"}}
    (OPTIONS.work / "pin").write_text("changed")
    for leaf in a, b:
        leaf.restart()
    hub.restart()
    until("the hub is back", hub.nodes)
    hub.compose(json.dumps(later), "--detach", "--remove-orphans", "--accept", "unstaged")
    hub.ask("bundle", "create", "b", str(new))
    hub.ask("bundle", "create", "a", str(foreign))
    b.refuses("is for site a", "bundle", "apply", str(foreign))
    whole = new.read_bytes()
    for at in range(0, len(whole), len(whole) // 7):
        for content in whole[:at], whole[:at] + bytes([whole[at] ^ 1]) + whole[at + 1 :]:
            damaged.write_bytes(content)
            b.refuses("nothing was changed", "bundle", "apply", str(damaged))
    require("seed" not in b.ask("ls"), "a refused bundle has changed the site")
    for _ in range(2):
        b.ask("bundle", "apply", str(new))
    until("the site follows the bundle", lambda: given("b") == "2 B changed" and "sign" not in b.ask("ls"))
    b.refuses("newer", "bundle", "apply", str(old))

    a.uplink.cut(False)
    until("the offline change arrives", lambda: len(holders(hub, "p--at-a/till")) == 2, 120)
    until("the returning site follows", lambda: given("a") == "2 A changed")


@pytest.mark.long
@pytest.mark.also("panel")
def test_fleet_panel(browser: Browser) -> None:
    """the panel sums up and filters sites, and leads to the logs of one"""
    hub, *sites = (public(name) for name in ("hub", "berlin1", "paris1", "rome1"))
    found(hub)
    for leaf in sites:
        join(hub, leaf, leaf.name[:-1])
    hub.compose(project(1))
    sites[-1].stop()
    until("the hub misses a site", lambda: "site rome does not answer" in output(hub, "status"))
    with browser.panel(hub) as tab:
        tab.shows("rome does not answer")
        tab.look("overview")
        tab.open("/nodes")
        tab.shows("berlin")
        tab.look("sites")
        tab.open("/nodes?q=state%3Ddown")
        tables = "".join(tab.page.locator("table").all_inner_texts()[:2])
        require("rome1" in tables and "berlin" not in tables, f"the filter leaves {tables}")
        tab.open("/services/p/till")
        tab.look("service")
        tab.page.get_by_role("link", name="paris", exact=True).click()
        tab.shows("1 PARIS common")


def test_own_backups() -> None:
    """each node of a global service has its own backups, and gets its own data back"""
    hub, one, two = public("hub"), public("one"), public("two")
    one.start("--join", found(hub))
    join(hub, two, "two")
    hub.ask("tighten", "--yes")
    hub.ask("namespace", "set", "p", "--host-access")
    add_target(hub)
    script = "cd $$DUNLIN_VOLUME_DATA; test -e f || echo $$DUNLIN_NODE >f; exec sleep 999"
    db = {"command": ["sh", "-c", script], "volumes": ["data:/data"], "deploy": {"mode": "global"}}
    hub.compose(json.dumps({"services": {"db": db | {"x-dunlin": {"runtime": "process"}}}, "volumes": {"data": {}}}))
    hub.ask("backup", "run", "p")
    saved = sorted(backup["node"] for backup in json.loads(hub.ask("backup", "ls", "--json")))
    require(saved == ["hub", "one", "two"], f"the backups have the data of {saved}")

    def file(name: str) -> Path:
        return next(Path(OPTIONS.work, name, "volumes").glob("p/*/f"))

    for name in saved:
        file(name).write_text("later")
    hub.ask("backup", "verify", "p")
    hub.refuses("each node has data of its own", "backup", "restore", "p/p_data")
    for host in one, two:
        hub.ask("drain", host.name)
        hub.ask("backup", "restore", "p/p_data", "--node", host.name)
        hub.ask("rollback", "p/p_data")
        require(file(host.name).read_text() == "later", "the restore is not undone")
        hub.ask("rollback", "p/p_data")
        hub.ask("uncordon", host.name)
    until("all run again", lambda: len(holders(hub, "p/db")) == 3)
    require([file(name).read_text().strip() for name in saved] == ["later", "one", "two"], "a node has the wrong data")
    hub.ask("down", "p")
    hub.refuses("each node has data of its own", "volume", "export", "p/p_data", "-o", str(OPTIONS.work / "one.tar"))
    hub.ask("rollback", "p")
    hub.ask("down", "p", "--volumes", "--yes")
    hub.ask("rollback", "p")
    require([file(name).read_text().strip() for name in saved] == ["later", "one", "two"], "a rollback has lost data")
    two.power_off()
    hub.ask("remove", "two", "--force")
    until("a former member is not missed", lambda: hub.ask("backup", "run", "p"))


def test_own_volumes() -> None:
    """a removed project gets each site's data back, and never starts empty beside its backups"""
    hub, a, b = public("hub"), public("a1"), public("b1")
    a.start("--join", found(hub), "--label", "zone=a")
    join(hub, b, "b")
    add_target(hub)
    db = {"command": ["sleep", "999"], "volumes": ["data:/data"], "x-dunlin": {"runtime": "process"}}
    hub.compose(text := json.dumps({"x-dunlin": {"per": "site"}, "services": {"db": db}, "volumes": {"data": {}}}))
    files = {site: next(OPTIONS.work.glob(f"{site}1/volumes/p--at-{site}/*data*")) / "f" for site in "ab"}
    for site, file in files.items():
        file.write_text(site)
    hub.refuses("has the data of p--at-b/db", "label", "b1", "zone=c")
    hub.ask("label", "b1", "ring=1")
    hub.ask("backup", "run", "p")
    hub.ask("down", "p", "--volumes", "--yes")
    require(not any(file.exists() for file in files.values()), "a site has kept its volume")
    hub.ask("rollback", "p")
    require(all(file.read_text() == site for site, file in files.items()), "a rollback has lost data")
    hub.ask("down", "p", "--volumes", "--yes", "--now")
    for site in files:
        hub.refuses("backup", "deploy", "-p", "p", "-f", str(OPTIONS.work / "compose.yaml"))
        hub.ask("backup", "restore", f"p--at-{site}")
    until("the hub knows of both", lambda: all(f"p--at-{site}" in hub.ask("volume", "ls", "--json") for site in files))
    hub.compose(text)
    require(all(file.read_text() == site for site, file in files.items()), "a site has other data")
    b.stop()
    until("the hub misses the site", lambda: hub.nodes()["b1"]["state"] == "down")
    stop = subprocess.run([OPTIONS.binary, "--host", hub.api, "stop", "p/db"], capture_output=True, text=True)
    require(stop.returncode == 0 and "b1 does not answer" in stop.stdout + stop.stderr, f"it says {stop}")
    hub.refuses("its site does not answer", "backup", "run", "p")
    recover_site((hub, a, b))


def recover_site(lost: tuple[Host, ...]) -> None:
    for host in lost:
        host.power_off()
    hub, b = public("hub2"), public("b2")
    found(hub)
    add_target(hub)
    hub.ask("backup", "recover")
    join(hub, b, "b")
    until("the new leaf has the target's key", lambda: "p--at-b/p_data" in b.ask("backup", "ls"))
    hub.ask("backup", "restore", "p--at-b")
    hub.ask("start", "p--at-b")
    require(next(OPTIONS.work.glob("b2/volumes/p--at-b/*/f")).read_text() == "b", "a recovered site lacks its data")


def test_mixed_site() -> None:
    """a leaf and a full node of one site run each job once, and a site's secret overrides an external one"""
    hub, full, leaf = public("hub"), public("full"), public("leaf")
    full.start("--join", found(hub), "--label", "zone=a")
    join(hub, leaf, "a")
    for namespace in "default", "p--at-a":
        (pin := OPTIONS.work / "pin").write_text(namespace)
        hub.ask("-n", namespace, "secret", "create", "pin", str(pin))
    hub.ask("-n", "p--at-a", "secret", "create", "own", str(pin))
    script = f"echo $$DUNLIN_RUN $$(cat $$DUNLIN_SECRETS_DIR/pin) >>{OPTIONS.work}/p--at-a"
    tick = {"command": ["sh", "-c", script], "secrets": ["pin", "own"]}
    services = {"tick": tick | {"x-dunlin": {"runtime": "process", "schedule": "*/2 * * * * *"}}}
    secrets = {name: {"external": True} for name in ("pin", "own")}
    hub.compose(json.dumps({"x-dunlin": {"per": "site"}, "services": services, "secrets": secrets}))
    until("the job has run", lambda: given("a").count("p--at-a") >= 4)
    runs = given("a").splitlines()
    require(len(set(runs)) == len(runs), f"the runs are {runs}")
    hub.refuses("p--at-a/tick", "-n", "p--at-a", "secret", "rm", "own")
    hub.ask("-n", "p--at-a", "secret", "rm", "pin")
    until("the site has the common secret again", lambda: "default" in given("a"))


def make_image(host: Host, version: int) -> None:
    root = OPTIONS.work / f"image{version}"
    (root / "www/cgi-bin").mkdir(parents=True)
    (root / "bin").mkdir()
    shutil.copy("/bin/busybox", root / "bin")
    for name in "sh", "httpd", "wget", "touch":
        (root / "bin" / name).symlink_to("busybox")
    (root / "www/version").write_text(str(version))
    for name, url in ("rows", "db:5432/rows"), ("prices", "prices/version"):
        (script := root / "www/cgi-bin" / name).write_text(f"#!/bin/sh\necho\nwget -qO- http://{url}\n")
        script.chmod(0o755)
    run("tar", "-C", str(root), "-cf", f"{root}.tar", ".")
    host.docker("import", f"{root}.tar", f"shop:{version}")


def page(host: Host, path: str) -> str:
    return host.sh(f"timeout 5 busybox wget -qO- http://127.0.0.1:8080/{path} || true").strip()


@pytest.mark.long
@pytest.mark.docker
@pytest.mark.also("data")
def test_shops() -> None:
    """containers in three shops: one is offline, loses a host and takes a bundle; a replacement gets a shop's rows"""
    hub, a1, b1, c1 = public("hub"), home("a1", "port-restricted"), home("b1", "symmetric"), home("c1", "carrier")
    a2, spare = beside(a1, "a2"), beside(b1, "b2")
    for host in hub, a1, a2, b1, c1, spare:
        host.start_engine()
    found(hub)
    for leaf in a1, a2, b1, c1:
        join(hub, leaf, leaf.name[0], "--role", f"operator:p--at-{leaf.name[0]}")
    add_target(hub)
    make_image(hub, 1)
    (office := OPTIONS.work / "office.yaml").write_text(OFFICE)
    hub.ask("deploy", "-f", str(office))
    hub.compose(SHOP % {"version": 1})
    for site in "abc":
        hub.ask("exec", f"p--at-{site}/db", "--", "sh", "-c", f"echo sale at {site} >>/data/rows")
    hub.ask("backup", "run", "p")
    hub.refuses("name one", "backup", "restore", "p")
    a1.refuses("no such backup", "backup", "restore", "p--at-b/p_data", "--as", "p--at-a/stolen")
    for leaf in a1, a2, b1, c1:
        require(page(leaf, "cgi-bin/rows") == f"sale at {leaf.name[0]}", f"{leaf.name} shows other rows")
        require(page(leaf, "cgi-bin/prices") == "1", f"{leaf.name} does not reach the hub's service")
    hub.ask("stop", "p--at-c/db")
    require(page(c1, "cgi-bin/rows") == "", "a name has led to another site")
    hub.refuses("a node of its site", "backup", "restore", "p--at-c", "--node", "b1")
    hub.refuses("not at the site", "volume", "move", "p--at-c/p_data", "--node", "b1")

    a1.uplink.cut()
    lost, left = (a1, a2) if holders(a1, "db") == ["a1"] else (a2, a1)
    copies = OPTIONS.work / left.name
    until("the copy has the row", lambda: any("sale" in file.read_text() for file in copies.rglob("rows")))
    lost.power_off()
    report(
        "the offline shop serves its pages again after", f"{until('it serves', lambda: page(left, 'version')):.1f} s"
    )
    until("the copy is promoted", lambda: left.ask("volume", "promote", "p--at-a/p_data"))
    until("the shop has its rows", lambda: page(left, "cgi-bin/rows") == "sale at a")

    hub.refuses("b1 has the data of volume", "node", "rm", "b1")
    b1.power_off()
    hub.ask("remove", "b1")
    join(hub, spare, "b")
    until("the replacement serves", lambda: page(spare, "version") == "1")
    require(not holders(spare, "db"), "the replacement has started an empty database")
    hub.ask("backup", "restore", "p--at-b")
    until("it has the shop's rows", lambda: page(spare, "cgi-bin/rows") == "sale at b")

    make_image(hub, 2)
    hub.compose(SHOP % {"version": 2}, "--detach")
    hub.ask("bundle", "create", "a", bundle := str(OPTIONS.work / "a.bundle"))
    left.ask("bundle", "apply", bundle)
    until("the offline shop is updated", lambda: page(left, "version") + page(left, "cgi-bin/rows") == "2sale at a")
    a1.uplink.cut(False)
    until("it returns with the new keyring", lambda: "3 of 3 sites" in hub.ask("rollout", "status", "p/web"), 240)
    hub.refuses("p--at-b/p_data", "down", "p", "--volumes")


@pytest.mark.long
@pytest.mark.also("security")
def test_rotation() -> None:
    """a secret that the hub has replaced does not lose in silence against a device's earlier writes"""
    hub, leaf = public("hub"), public("leaf")
    found(hub)
    join(hub, leaf, "a", "--role", "operator:p--at-a")

    def write(host: Host, verb: str, value: str) -> None:
        (file := OPTIONS.work / "value").write_text(value)
        host.ask("-n", "p--at-a", "secret", verb, "pin", str(file))

    def in_force() -> str:
        return leaf.ask("exec", "p--at-a/till", "--", "sh", "-c", "cat $DUNLIN_SECRETS_DIR/pin")

    def is_disputed() -> bool:
        return "secret choose p--at-a/pin" in output(hub, "status")

    write(hub, "create", "first")
    hub.compose(project(1))
    leaf.uplink.cut()
    # The side with more writes wins.
    for number in range(20):
        write(leaf, "update", f"local{number}")
    write(hub, "update", "rotated")
    leaf.uplink.cut(False)
    until("the hub's status shows both values", is_disputed, 180)
    hub.ask("secret", "choose", "p--at-a/pin", "other")
    until("the hub's value is in force", lambda: in_force() == "rotated" and not is_disputed())

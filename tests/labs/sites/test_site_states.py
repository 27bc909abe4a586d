"""The state of one site must not upset the rest of a fleet."""

import json
import time

import pytest

from harness.checks import require, until
from harness.forge import ADDRESS, Forge
from harness.hosts import Host, found, home, output, public
from harness.leaves import add_target, given, holders, join
from harness.options import OPTIONS

# Each start adds a line to the file of its site. The version `bad` fails everywhere, and `picky` at site b.
TILL = """cd {}; echo $$VERSION >>$$DUNLIN_NAMESPACE
case $$VERSION$$DUNLIN_NAMESPACE in bad* | picky*-b) exit 1; esac; exec sleep 999"""


def fleet(sites: str) -> list[Host]:
    hub, *leaves = (public(name) for name in ["hub", *(f"{site}1" for site in sites)])
    found(hub)
    for leaf in leaves:
        join(hub, leaf, leaf.name[0])
    return [hub, *leaves]


def deploy(version: str, secrets: tuple[str, ...] = (), **more: object) -> list[str]:
    """The words of a deploy."""
    till = {
        "command": ["sh", "-c", TILL.format(OPTIONS.work)],
        "environment": {"VERSION": version},
        "secrets": secrets,
        "x-dunlin": {"runtime": "process"},
    }
    external = {name: {"external": True} for name in secrets}
    project = {"x-dunlin": {"per": "site"}, "services": {"till": till, **more}, "secrets": external}
    (file := OPTIONS.work / "compose.yaml").write_text(json.dumps(project))
    return ["deploy", "-p", "p", "-f", str(file), "--timeout", "60s"]


def versions() -> list[str]:
    return [given(site).split()[-1] for site in "abc"]


@pytest.mark.long
def test_site_config() -> None:
    """a new config that only one of its services crashes on stays at the first site"""
    hub, *_ = fleet("abc")

    def menu(name: str, action: str = "rollback", *, crashes: bool = False) -> list[str]:
        def service(script: str, monitor: str) -> dict[str, object]:
            return {
                "command": ["sh", "-c", f"{script}; exec sleep 999"],
                "configs": [{"source": name, "target": "menu"}],
                "deploy": {"update_config": {"failure_action": action, "monitor": monitor}},
                "x-dunlin": {"runtime": "process"},
            }

        services = {
            "sign": service(f"echo {name} >>{OPTIONS.work}/$$DUNLIN_NAMESPACE", "100ms"),
            "till": service("sleep 5; exit 1", "60s") if crashes else service("true", "100ms"),
        }
        project = {"x-dunlin": {"per": "site"}, "services": services, "configs": {name: {"content": name}}}
        (file := OPTIONS.work / "compose.yaml").write_text(json.dumps(project))
        return ["deploy", "-p", "p", "-f", str(file)]

    hub.ask(*menu("tea"))
    hub.refuses("rolled back", *menu("bad", crashes=True))
    until("all sites have the earlier config", lambda: versions() == ["tea"] * 3)
    require(len(reached := [site for site in "abc" if "bad" in given(site)]) == 1, f"it has reached {reached}")
    require("same new config bad" in (said := output(hub, "rollout", "status", "p/sign")), said)
    for _ in range(2):
        hub.refuses("paused", *menu("coffee", "pause", crashes=True))
        until("both halt", lambda: "same new config coffee" in output(hub, "rollout", "status", "p/sign"))
        require(versions().count("coffee") == 1, f"a paused update has led to {versions()}")
    hub.ask(*menu("coffee", "pause"))
    require(versions() == ["coffee"] * 3, f"the mended program has led to {versions()}")


def test_site_secret() -> None:
    """a site without its secret is an incident, holds no other site back, and catches up when it gets one"""
    hub, *_ = fleet("bc")
    (pin := OPTIONS.work / "pin").write_text("1")
    for site in "bc":
        hub.ask("-n", f"p--at-{site}", "secret", "create", "pin", str(pin))
    tick = {
        "command": ["sh", "-c", f"touch {OPTIONS.work}/ran-$$DUNLIN_NAMESPACE"],
        "secrets": ["pin"],
        "x-dunlin": {"runtime": "process", "schedule": "*/2 * * * * *"},
    }
    hub.ask(*deploy("1", ("pin",), tick=tick))
    join(hub, public("a1"), "a")
    fix = "dunlin -n p--at-a secret create pin FILE"
    until("the run waits", lambda: any(fix in line and "tick" in line for line in hub.ask("ps").splitlines()))
    users = json.loads(hub.ask("-n", "p--at-b", "secret", "ls", "--json"))[0]["used_by"]
    require(users == ["p--at-b/tick", "p--at-b/till"], f"the secret is used by {users}")
    incidents = {one["name"]: one["next"] for one in json.loads(output(hub, "status", "--json"))["incidents"]}
    for name in "till", "tick":
        require(fix in incidents.get(f"input-missing/p--at-a/{name}", ""), f"the incidents are {incidents}")
    hub.refuses(fix, *deploy("2", ("pin",), tick=tick))
    require([given(site) for site in "abc"] == ["", "1\n2", "1\n2"], "the other sites have waited for the first")
    require("1 blocked" in hub.ask("rollout", "status", "p/till"), "the rollout does not name the site")
    hub.ask("-n", "p--at-a", "secret", "create", "pin", str(pin))
    until("the site catches up", lambda: given("a") == "2" and (OPTIONS.work / "ran-p--at-a").exists())
    until("the incidents end", lambda: not json.loads(hub.ask("status", "--json"))["incidents"])


def test_site_stops() -> None:
    """stopped sites get an update in turn, a deploy keeps a site's own stop, and a pause bars no restart"""
    hub, *_ = fleet("abc")
    hub.ask(*deploy("1"))
    hub.ask("stop", "p/till")
    hub.refuses("1 of 3 sites failed", *deploy("bad"))
    hub.ask("rollback", "p/till")
    require(["bad" in given(site) for site in "abc"] == [True, False, False], "a bad update has reached a second site")

    hub.ask("stop", "p--at-a/till")
    hub.ask(*deploy("2"))
    require(versions() == ["1", "2", "2"] and not holders(hub, "p--at-a/till"), "a deploy has started a stopped site")
    require("1 stopped" in hub.ask("rollout", "status", "p/till"), "the rollout does not name the stopped site")
    hub.ask("start", "p/till")

    hub.refuses("at b", *deploy("picky"))
    for site, version in ("a", "picky"), ("c", "2"), ("a", "picky"):
        before = given(site)
        hub.ask("restart", f"p--at-{site}/till", "--timeout", "30s")
        require(given(site) == f"{before}\n{version}", f"site {site} has started {given(site).split()}")
    before = given("c")
    hub.ask("rollback", "p/till")
    require(versions() == ["2"] * 3 and given("c") == before, "the rollback has restarted a site that it had spared")


def test_site_offline() -> None:
    """of the commands at an offline site and at the hub, the later counts; an overruled secret is reported"""
    hub, leaf = public("hub"), home("a1", "port-restricted")
    found(hub)
    join(hub, leaf, "a", "--role", "operator:p--at-a")

    def put(host: Host, verb: str, name: str, value: str) -> None:
        (file := OPTIONS.work / "value").write_text(value)
        host.ask("-n", "p--at-a", "secret", verb, name, str(file))

    for name in "xy":
        put(hub, "create", name, "first")
    script = f"while cat $$DUNLIN_SECRETS_DIR/[xy] >{OPTIONS.work}/p--at-a; do sleep 0.2; done"
    till = {"command": ["sh", "-c", script], "secrets": ["x", "y"], "x-dunlin": {"runtime": "process"}}
    secrets = {name: {"external": True} for name in "xy"}
    hub.compose(json.dumps({"x-dunlin": {"per": "site"}, "services": {"till": till}, "secrets": secrets}))
    hub.refuses("would keep it", "label", "a1", "store-")
    leaf.refuses("do it on a hub\n", "label", "a1", "ring=1")
    leaf.uplink.cut()
    put(hub, "update", "y", "hub")
    for value in "one", "two", "site":
        put(leaf, "update", "x", value)
    leaf.ask("stop", "till")
    # Time is the subject: the counters of these commands have run ahead of the clock by a second each.
    time.sleep(6)
    put(leaf, "update", "y", "site")
    put(hub, "update", "x", "hub")
    hub.ask("start", "--detach", "p/till")
    leaf.uplink.cut(False)
    until("the later commands count", lambda: given("a") == "hubsite" and holders(hub, "p--at-a/till"), 120)
    until("the hub reports its lost value", lambda: "secret p--at-a/y was written" in output(hub, "status"))
    put(hub, "update", "y", "new")
    until("a new value settles it", lambda: given("a") == "hubnew" and "p--at-a/y" not in output(hub, "status"))


def test_site_replaced() -> None:
    """the copy on a removed device is no risk, and the removal of the project says where it has removed the data"""
    hub, old = fleet("a")
    add_target(hub)
    db = {"command": ["sleep", "999"], "volumes": ["data:/data"], "x-dunlin": {"runtime": "process"}}
    hub.compose(json.dumps({"x-dunlin": {"per": "site"}, "services": {"db": db}, "volumes": {"data": {}}}))
    (next(OPTIONS.work.glob("a1/volumes/p--at-a/*data*")) / "f").write_text("row")
    hub.ask("backup", "run", "p")
    hub.refuses("that you may see", "backup", "restore", "p--at-b")
    old.power_off()
    hub.ask("remove", "a1", "--force")
    join(hub, public("a2"), "a")
    until("the status names the remedy", lambda: "backup restore" in output(hub, "status"))
    until("the site has its data", lambda: hub.ask("backup", "restore", "p--at-a"))
    until("the replacement serves", lambda: holders(hub, "p--at-a/db") == ["a2"])
    # A daemon that starts again knows the removed device only by its volumes.
    hub.restart()
    until("the hub has the site again", lambda: holders(hub, "p--at-a/db") == ["a2"], 120)
    status = output(hub, "status")
    require("older copies" not in status, status)
    hub.refuses("was removed from a2, and is still on a1", "down", "p", "--volumes", "--yes")


@pytest.mark.long
@pytest.mark.also("monitoring")
def test_site_alerts(forge: Forge) -> None:
    """the rules of the cluster and of a project apply on leaves, and the project's receiver hears of its instances"""
    hub, _ = fleet("a")
    script = "while :; do echo jammed; sleep 1; done"
    till = {"command": ["sh", "-c", script], "x-dunlin": {"runtime": "process"}}
    hub.compose(json.dumps({"x-dunlin": {"per": "site"}, "services": {"till": till}}))
    hub.ask("-n", "p", "alert", "add", "team", f"http://{ADDRESS}/alerts")
    hub.ask("alert", "rule", "add", "paper", "--log", "jammed", "--service", "p/till")
    hub.ask("-n", "p", "alert", "rule", "add", "greedy", "memory > 1kB")
    texts = "paper: p--at-a/till.0 on node a1 writes", "greedy: memory of p--at-a/till.0"
    until("the receiver gets both alerts", lambda: all(text in str(forge.alerts) for text in texts), 120)
    hub.refuses("", "status", "--site", "a")
    require("paper" in (said := output(hub, "status", "--site", "a")), said)


@pytest.mark.long
@pytest.mark.also("data")
def test_site_lost() -> None:
    """all roles learn that a site is down, a config passes no stage, and a device keeps its data without its hub"""
    hub, leaf = fleet("a")
    add_target(hub)

    def project(menu: str, name: str = "menu") -> list[str]:
        db = {"command": ["sleep", "999"], "volumes": ["data:/data"], "configs": [{"source": name, "target": "menu"}]}
        services = {"db": {**db, "x-dunlin": {"runtime": "process"}}}
        parts = {"services": services, "volumes": {"data": {}}, "configs": {name: {"content": menu}}}
        (file := OPTIONS.work / "compose.yaml").write_text(json.dumps({"x-dunlin": {"per": "site"}, **parts}))
        return ["deploy", "-p", "p", "-f", str(file)]

    hub.ask(*project("tea"))
    hub.refuses("--accept unstaged", *project("coffee"))
    hub.ask("-n", "p--at-a", "config", "create", "menu", str(OPTIONS.work / "compose.yaml"))
    hub.refuses("p--at-a has its own config menu", *project("coffee", "menu2"))
    (rows := next(OPTIONS.work.glob("a1/volumes/p--at-a/*data*")) / "rows").write_text("saved")
    hub.ask("backup", "run", "p")
    rows.write_text("live")
    leaf.uplink.cut()
    until("the site is missed", lambda: "Sites: 0 up" in output(hub, "status"), 150)
    for scope in [], ["-n", "p"], ["-n", "p--at-a"]:
        said = output(hub, *scope, "status")
        require("1 incident" in said and "site a does not answer" in said, said)

    hub.power_off()
    leaf.uplink.cut(False)
    found(hub := public("hub2"))
    add_target(hub)
    hub.ask("backup", "recover")
    leaf.ask("leave", "--force")
    leaf.stop()
    join(hub, leaf, "a")
    until("the hub knows the device's data", lambda: "a1" in hub.ask("volume", "ls"))
    hub.refuses("probably newer than any backup", "backup", "restore", "p--at-a")
    hub.refuses("probably newer than any backup", "volume", "move", "p--at-a/p_data", "--node", "a1")
    hub.ask("volume", "promote", "p--at-a", "--node", "a1", "--force")
    until("the site runs", lambda: holders(hub, "p--at-a/db") == ["a1"])
    require(rows.read_text() == "live", "the device has lost its writes")

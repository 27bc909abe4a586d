"""Devices that come and go."""

import json
import time

import pytest

from harness.checks import report, require, until
from harness.hosts import Host, all_alive, found, home, output, public
from harness.options import OPTIONS


def fleet() -> tuple[Host, Host, Host]:
    hub, one, two = public("hub"), public("one"), public("two")
    found(hub)
    for van in one, two:
        van.start("--join", hub.ask("ticket").split()[-1], "--label", "roaming=true", "--label", f"zone={van.name}")
    all_alive(hub, one, two)
    return hub, one, two


def agent(version: int, script: str = "exec sleep 999", **update: object) -> str:
    service = {
        "command": ["sh", "-c", f"echo {version} >{OPTIONS.work}/$$DUNLIN_NODE.version; {script}"],
        "deploy": {"mode": "global", "placement": {"constraints": ["node.labels.roaming==true"]}},
        "x-dunlin": {"runtime": "process", "update": update},
    }
    return json.dumps({"services": {"agent": service}})


def versions() -> str:
    """What the two devices have started last."""
    return "".join((OPTIONS.work / f"{name}.version").read_text().strip() for name in ("one", "two"))


def test_roster() -> None:
    """updates by group and with a busy application; an absent device is listed, labelled and removed"""
    hub, one, two = fleet()
    hub.compose(agent(1))
    hub.compose(agent(2), "--canary", "node.labels.zone==two")
    require(versions() == "12", f"the canary has left {versions()}")
    hub.ask("restart", "agent")
    require(versions() == "12", "a restart has promoted the canary")
    hub.refuses("no node meets", "rollout", "promote", "agent", "--to", "node.labels.zone==three")
    hub.ask("rollout", "promote", "agent", "--to", "node.labels.zone==one")
    until("the second group follows", lambda: "2 of 2 slots proven" in hub.ask("rollout", "status", "agent"))

    (lock := OPTIONS.work / "one.lock").touch()
    hub.compose(agent(3, when=["sh", "-c", f"test ! -e {OPTIONS.work}/$$DUNLIN_NODE.lock"]), "--detach")
    until("the busy one is passed", lambda: versions() == "23" and "application agrees" in hub.ask("ps", "--json"))
    lock.unlink()
    until("it follows", lambda: "2 of 2 slots proven" in hub.ask("rollout", "status", "agent"))

    for van in one, two:
        van.power_off()
    until("the hub misses both", lambda: "0 updated, 2 away" in hub.ask("rollout", "status", "agent"))
    hub.restart()
    until("the hub still misses them", lambda: "last seen" in output(hub, "status"))
    (new := public("new")).start("--join", hub.ask("ticket").split()[-1])
    until("a newcomer lists them", lambda: new.nodes().get("one", {}).get("last_seen"))
    hub.ask("label", "one", "ring=1")
    hub.ask("remove", "two")
    until("the changes show", lambda: "two" not in (nodes := new.nodes()) and "ring" in nodes["one"]["labels"])


def test_stages() -> None:
    """nothing passes a canary: no second abort, no changed secret, no new service; an untried one is no success"""
    hub, _, two = fleet()
    file, secret = OPTIONS.work / "compose.yaml", OPTIONS.work / "word"
    canary = ["deploy", "--project-name", "p", "--file", str(file), "--canary", "node.labels.zone==two"]

    def write(version: int, word: str) -> str:
        secret.write_text(word)
        project = json.loads(agent(version)) | {"secrets": {"word": {"file": "word"}}, "volumes": {"data": {}}}
        project["services"]["agent"] |= {"secrets": ["word"], "volumes": ["data:/data"], "ports": ["8088:80/udp"]}
        file.write_text(text := json.dumps(project))
        return text

    first = write(1, "old")
    hub.refuses("it is new", *canary)
    hub.compose(first)
    hub.refuses("data of its own", "volume", "move", "p/p_data", "--node", "hub")
    require("not used" not in hub.ask("volume", "ls"), "a device's data is listed as an older copy")
    file.write_text(first.replace("8088:80", "8088:81"))
    hub.refuses("would close", "deploy", "--project-name", "p", "--file", str(file), *canary[-2:])
    stored = hub.ask("secret", "ls", "--json")
    write(2, "new")
    hub.refuses("unstaged", *canary)
    hub.refuses("unstaged", *canary[:-2])
    require(hub.ask("secret", "ls", "--json") == stored, "a refused deploy has changed a secret")
    write(2, "old")
    hub.ask(*canary)
    aborted = {json.loads(hub.ask("rollout", "abort", "agent", "--json"))["revision"] for _ in range(2)}
    require(len(aborted) == 1, "a second abort has brought the update back")
    until("the canary goes back", lambda: "2 of 2 slots proven" in hub.ask("rollout", "status", "agent"))
    two.power_off()
    until("it is away", lambda: "1 away" in hub.ask("rollout", "status", "agent"))
    hub.refuses("no live node of the canary", *canary, "--timeout", "1s")
    hub.compose(agent(3), "--detach", "--accept", "other-data,unstaged,closed-route")
    hub.refuses("p/agent", "secret", "rm", "p/word")


@pytest.mark.long
@pytest.mark.also("jobs")
def test_offline_jobs() -> None:
    """a device does the runs of its own site once, also those of an absence"""
    hub, one, _ = fleet()
    (log := OPTIONS.work / "runs").touch()
    job = {
        "command": ["sh", "-c", f"echo $$DUNLIN_RUN >>{log}"],
        "deploy": {"placement": {"constraints": ["node.labels.zone==one"]}},
        "x-dunlin": {"runtime": "process", "schedule": "*/4 * * * * *"},
    }
    hub.compose(json.dumps({"services": {"count": job}}))

    def more_runs(count: int) -> None:
        count += len(log.read_text().split())
        until("the job runs", lambda: len(log.read_text().split()) >= count)

    more_runs(1)
    one.uplink.cut()
    more_runs(3)
    one.uplink.cut(False)
    all_alive(hub, one)
    more_runs(3)
    require(len(runs := log.read_text().split()) == len(set(runs)), f"a run was repeated: {runs}")


@pytest.mark.long
def test_harmful_update() -> None:
    """an update that breaks the uplink stops at one device, which goes back by itself"""
    hub, *vans = fleet()
    hub.compose(agent(1))
    script = "trap 'ip rule del blackhole pref 9; exit' TERM; ip rule add blackhole pref 9; sleep 999 & wait"
    bad = json.loads(agent(2, script))
    # The device must go back without the cluster's help.
    bad["services"]["agent"]["deploy"]["update_config"] = {"failure_action": "pause"}
    (file := OPTIONS.work / "compose.yaml").write_text(json.dumps(bad))
    hub.refuses("stopped answering", "deploy", "--project-name", "p", "--file", str(file))
    require(versions() in ("12", "21"), f"the update has left {versions()}")
    report("until the device goes back", f"{until('it goes back', lambda: versions() == '11', 120):.0f} s")
    all_alive(hub, *vans)
    until("it says why", lambda: "went back" in hub.ask("ps", "--json"))
    hub.compose(agent(3))
    require(versions() == "33", f"the fix has left {versions()}")


@pytest.mark.long
@pytest.mark.packages("wirefilter:vde2")
def test_satellite() -> None:
    """replicas are placed on a device at 1,200 ms with 5 % loss"""
    hub, ship = public("hub"), home("ship", "port-restricted", rtt=1200, loss=5)
    ship.start("--join", found(hub), "--metered")
    until("the ship has joined", lambda: "ship" in hub.alive(), 180)
    begun = time.monotonic()
    for number in range(8):
        hub.deploy(f"web{number}", on=ship)
    until("all are ready", lambda: len(hub.replicas()) == 8, 180)
    report("eight services", f"{time.monotonic() - begun:.0f} s")

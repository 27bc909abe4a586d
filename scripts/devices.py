"""The scenarios of `scripts/sites` with devices that come and go."""

import json
import time

from hosts import output
from internet import OPTIONS, Host, all_alive, found, home, public, report, require, until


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


def roster() -> None:
    """updates by group and with a busy application; an absent device is listed, labelled and removed"""
    hub, one, two = fleet()
    hub.compose(agent(1))
    hub.compose(agent(2), "--canary", "node.labels.zone==two")
    require(versions() == "12", f"the canary has left {versions()}")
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


def harmful_update() -> None:
    """an update that breaks the uplink stops at one device, which goes back by itself"""
    hub, *vans = fleet()
    hub.compose(agent(1))
    script = "trap 'ip rule del blackhole pref 9; exit' TERM; ip rule add blackhole pref 9; sleep 999 & wait"
    (file := OPTIONS.work / "bad.yaml").write_text(agent(2, script))
    hub.refuses("stopped answering", "deploy", "--project-name", "p", "--file", str(file))
    require(versions() in ("12", "21"), f"the update has left {versions()}")
    report("until the device goes back", f"{until('it goes back', lambda: versions() == '11', 120):.0f} s")
    all_alive(hub, *vans)
    until("it says why", lambda: "went back" in hub.ask("ps", "--json"))
    hub.compose(agent(3))
    require(versions() == "33", f"the fix has left {versions()}")


def satellite() -> None:
    """replicas are placed on a device at 1,200 ms with 5 % loss"""
    hub, ship = public("hub"), home("ship", "port-restricted", rtt=1200, loss=5)
    ship.start("--join", found(hub), "--metered")
    until("the ship has joined", lambda: "ship" in hub.alive(), 180)
    begun = time.monotonic()
    for number in range(8):
        hub.deploy(f"web{number}", on=ship)
    until("all are ready", lambda: len(hub.replicas()) == 8, 180)
    report("eight services", f"{time.monotonic() - begun:.0f} s")

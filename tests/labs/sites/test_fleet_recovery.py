"""A fleet in a pool after the loss of its hub."""

import json
import re
import shlex

import pytest

from harness.checks import until
from harness.hosts import Host, all_output, found, output, public
from harness.leaves import add_target, holders, join
from harness.options import OPTIONS


def project(version: str) -> str:
    till = {"command": ["sleep", "999"], "volumes": ["data:/data"], "environment": {"VERSION": version}}
    services = {"till": till | {"x-dunlin": {"runtime": "process"}}}
    return json.dumps({"x-dunlin": {"per": "site"}, "services": services, "volumes": {"data": {}}})


def in_till(hub: Host, site: str, script: str) -> str:
    return hub.ask("exec", f"p--at-{site}/till", "--", "sh", "-c", f"cd $DUNLIN_VOLUME_DATA; {script}").strip()


def risks(hub: Host) -> dict[str, str]:
    return {one["name"]: one["next"] for one in json.loads(output(hub, "status", "--json")).get("risks", [])}


def lose_fleet() -> Host:
    """Site `held` stays at the first version, and a stolen host has left open risks. Returns the surviving device."""
    hub, held, survivor, stolen = map(public, ["hub", "held1", "survivor", "stolen"])
    found(hub)
    hub.ask("tighten", "--yes")
    hub.ask("namespace", "set", "p", "--pools", "shops")
    join(hub, held, "held", "--pool", "shops")
    join(hub, survivor, "kept", "--pool", "shops")
    hub.compose(project("1"))
    hub.ask("rollout", "pause", "p--at-held")
    hub.compose(project("2"))
    for site in "held", "kept":
        in_till(hub, site, f"echo {site} > sales")

    hub.ask("alert", "add", "desk", "http://127.0.0.1:9/hook")
    stolen.start("--join", hub.ask("ticket", "--role", "admin", "--ttl", "7d", "--uses", "5").split()[-1])
    until("it has joined", lambda: "stolen" in hub.alive())
    stolen.power_off()
    hub.ask("node", "rm", "stolen", "--force")
    assert any("ticket rm" in advice for advice in risks(hub).values())
    assert any("alert add desk" in advice for advice in risks(hub).values())

    add_target(hub)
    hub.ask("backup", "run", "p")
    in_till(hub, "kept", "echo later >> sales")
    for host in hub, held:
        host.power_off()
    return survivor


@pytest.mark.long
@pytest.mark.also("data")
def test_fleet_in_pool() -> None:
    """the printed advice recovers a fleet in a pool: no site starts empty, and a hold and an open risk return"""
    survivor = lose_fleet()
    found(hub := public("hub2"))
    add_target(hub)
    assert "the hold of p--at-held/till" in all_output(hub, "backup", "recover")
    assert any("alert add desk" in advice for advice in risks(hub).values())

    survivor.ask("leave", "--force")
    until("its daemon has ended", lambda: survivor.daemon.poll() is not None)
    join(hub, survivor, "kept", "--pool", "shops")
    until("the surviving device runs", lambda: holders(hub, "p--at-kept/till"))
    assert in_till(hub, "kept", "cat sales; echo $VERSION").split() == ["kept", "later", "2"]

    join(hub, public("held2"), "held", "--pool", "shops")
    until("the new device waits", lambda: "backup restore p--at-held" in all_output(hub, "explain", "p--at-held/till"))
    all_output(hub, "restart", "--detach", "p--at-held/till")
    assert not list(OPTIONS.work.glob("held2/volumes/p--at-held/*"))
    hub.ask(*shlex.split(re.findall(r"`dunlin ([^`]+)`", risks(hub)["recovery-unfinished/volumes"])[0]))
    until("the restored site runs", lambda: holders(hub, "p--at-held/till"))
    assert in_till(hub, "held", "cat sales; echo $VERSION").split() == ["held", "1"]
    until("the recovery is finished", lambda: not any(name.startswith("recovery") for name in risks(hub)))
    until("no record is left", lambda: "awaited" not in hub.ask("config", "ls"))


@pytest.mark.long
@pytest.mark.also("data")
def test_fleet_at_a_moment() -> None:
    """a site's restore keeps to the moment of `recover --at`, and a site without a backup waits and is named"""
    hub, saved, unsaved = map(public, ["hub", "saved1", "unsaved1"])
    found(hub)
    hub.ask("tighten", "--yes")
    hub.ask("namespace", "set", "p", "--pools", "shops")
    join(hub, saved, "saved", "--pool", "shops")
    join(hub, unsaved, "unsaved", "--pool", "shops")
    hub.compose(project("1"))
    add_target(hub)
    in_till(hub, "unsaved", "echo only > sales")
    for sales in "good", "damaged":
        in_till(hub, "saved", f"echo {sales} > sales")
        hub.ask("backup", "run", "p--at-saved")
    good = min(json.loads(hub.ask("backup", "ls", "--json")), key=lambda backup: backup["at"])
    for host in hub, saved, unsaved:
        host.power_off()

    found(hub := public("hub2"))
    add_target(hub)
    for flags in ["--dry-run"], []:
        told = all_output(hub, "backup", "recover", "--at", good["id"], *flags)
        assert "each site waits for its data" in told, told
        assert "no target has a backup of" in told and "p--at-unsaved" in told, told
    join(hub, public("unsaved2"), "unsaved", "--pool", "shops")
    until("it waits", lambda: "waits for" in all_output(hub, "explain", "p--at-unsaved/till"))
    join(hub, public("saved2"), "saved", "--pool", "shops")
    until("it waits", lambda: "backup restore" in all_output(hub, "explain", "p--at-saved/till"))
    hub.ask("backup", "restore", "p--at-saved")
    until("the restored site runs", lambda: holders(hub, "p--at-saved/till"))
    assert in_till(hub, "saved", "cat sales") == "good"
    assert not holders(hub, "p--at-unsaved/till")

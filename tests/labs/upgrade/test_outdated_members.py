"""A release before the former one does not run beside this program, and loses nothing by that."""

import json
import os
import shutil

import pytest

from harness.checks import run, until
from harness.hosts import all_alive, all_output, found, public
from harness.leaves import ticket
from harness.options import OPTIONS
from harness.upgrades import phases, runs

pytestmark = pytest.mark.long

ADVICE = "upgrade all hosts to 0.5.0 first"


def give(host, program):
    """The host gets a copy of its own, which an upgrade may replace."""
    host.binary = str(OPTIONS.work / f"dunlin-{host.name}")
    shutil.copy(program, copy := f"{host.binary}.copy")
    os.replace(copy, host.binary)


def new_program():
    run("strip", "-o", new := str(OPTIONS.work / "new"), OPTIONS.binary)
    return new


def ask(host, *words):
    """Uses the command line of the host's own release."""
    return run(host.binary, "--host", host.api, *words)


def deploy_till(hub, device):
    """A service on the device, which appends a row to its volume at each start."""
    till = {
        "command": ["sh", "-c", "echo sale >>$$DUNLIN_VOLUME_P_DATA/rows; exec sleep 9999"],
        "volumes": ["data:/data"],
        "deploy": {"placement": {"constraints": [f"node.hostname == {device.name}"]}},
        "x-dunlin": {"runtime": "process"},
    }
    file = OPTIONS.work / "compose.yaml"
    file.write_text(json.dumps({"name": "p", "services": {"till": till}, "volumes": {"data": {}}}))
    ask(hub, "deploy", "--file", str(file))


def sales(host):
    return ask(host, "exec", "p/till", "--", "sh", "-c", "cat $DUNLIN_VOLUME_P_DATA/rows").split()


def test_outdated_member(former, outdated):
    """the new program fails its probation beside an older member and on an older host, until they have 0.5.0"""
    one, two = public("one"), public("two")
    new = new_program()
    give(one, former)
    give(two, outdated)
    joining = found(one)
    two.start("--no-upgrades", "--join", joining)
    all_alive(one, two)
    deploy_till(one, two)

    one.refuses("failed", "upgrade", new)
    assert "two (0.4.0)" in one.log() and ADVICE in one.log()
    assert runs(one, former)
    all_alive(one, two)

    ask(one, "upgrade", "--cancel")
    one.restart("--no-upgrades")
    two.restart()
    all_alive(one, two)
    one.refuses("failed", "upgrade", new)
    assert f"this host runs Dunlin 0.4.0; {ADVICE}" in two.log()
    assert runs(two, outdated)

    ask(one, "upgrade", "--cancel")
    one.restart()
    all_alive(one, two)
    for program in former, new:
        ask(one, "upgrade", "--detach", "--monitor", "1s", program)
        until("both hosts run the program", lambda program=program: runs(one, program) and runs(two, program), 180)
        until("both are done", lambda: list(phases(one).values()) == ["done"] * 2)
    assert sales(one) == ["sale"]


@pytest.mark.parametrize("kind", ["roaming", "leaf"])
def test_outdated_device(former, outdated, kind):
    """an older device that was away during the upgrade is told what to do, keeps its work, and returns with 0.5.0"""
    hub, device = public("hub"), public("device")
    new = new_program()
    give(hub, former)
    give(device, outdated)
    joining = found(hub)
    if kind == "leaf":
        device.start("--join", ticket(hub, "shop"))
    else:
        device.start("--join", joining, "--label", "roaming=true")
    until("the device has joined", lambda: "device" in hub.alive())
    deploy_till(hub, device)

    device.uplink.cut()
    until("the device is away", lambda: "device" not in hub.alive(), 180)
    # A leaf has no right to change anything.
    if kind == "roaming":
        ask(device, "label", "device", "counter=2")
    ask(hub, "upgrade", "--detach", "--monitor", "1s", new)
    until("the hub is upgraded", lambda: runs(hub, new) and phases(hub)["hub"] == "done", 180)

    device.uplink.cut(False)
    until("the device hears why it stays out", lambda: ADVICE in device.log(), 180)
    until("the hub names it", lambda: "device (0.4.0)" in (said := all_output(hub, "status")) and ADVICE in said)
    assert "device" not in hub.alive()
    assert "too old to follow" in all_output(hub, "upgrade")
    assert runs(device, outdated)
    assert sales(device) == ["sale"]

    give(device, former)
    device.restart(*([] if kind == "leaf" else ["--label", "roaming=true"]))
    until("the device follows the upgrade", lambda: runs(device, new) and "device" in hub.alive(), 300)
    if kind == "roaming":
        until("its change has arrived", lambda: hub.nodes()["device"]["labels"].get("counter") == "2")
    until("its replica has run on", lambda: sales(hub) == ["sale"])
    until("the incident has ended", lambda: ADVICE not in all_output(hub, "status"))

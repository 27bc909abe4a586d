"""Devices that share one image, and come back without a visit."""

import contextlib
import json
import shutil
from pathlib import Path

import pytest

from harness.checks import require, run, until
from harness.hosts import Host, boot, found, home, output, public
from harness.leaves import given, join, ticket
from harness.options import OPTIONS

TILL = {"command": ["sh", "-c", "echo up >>%s/$$DUNLIN_NAMESPACE; exec sleep 999"], "x-dunlin": {"runtime": "process"}}


def deploy(hub: Host, **more: object) -> None:
    till = json.dumps({"x-dunlin": {"per": "site"}, "services": {"till": TILL | more}})
    hub.compose(till % OPTIONS.work)


def sites(hub: Host) -> set[str]:
    return {
        node["labels"]["zone"] for node in hub.nodes().values() if node["state"] == "alive" and "zone" in node["labels"]
    }


def test_one_image() -> None:
    """devices with one host name and one ticket become separate sites, and the ticket outlives its hub"""
    first, second = public("first"), public("second")
    second.start("--join", found(first))
    until("both hubs are up", lambda: len(second.alive()) == 2)
    image, other = (first.ask("ticket", "--leaf", "--ttl", "5y", "--label", f"kind={kind}").strip() for kind in "ab")
    deploy(first)
    one, two, three, stolen = (home(name, "port-restricted") for name in ("one", "two", "three", "stolen"))

    def start(device: Host, with_ticket: str = image) -> None:
        boot(device, "--no-mdns", hostname="pi", environment=f"DUNLIN_TICKET={with_ticket}")

    start(one)
    until("the first device keeps its name", lambda: given("pi") == "up")
    one.power_off()
    start(two)
    until("the second has a site of its own", lambda: len(list(OPTIONS.work.glob("p--at-pi-*"))) == 1)
    start(one)
    until("the first has its site again", lambda: given("pi") == "up\nup" and len(sites(second)) == 2)

    kept, ended = (
        next(
            each["id"][:10]
            for each in json.loads(second.ask("ticket", "ls", "--json"))
            if each["labels"].get("kind") == kind
        )
        for kind in "ab"
    )
    first.power_off()
    second.refuses(kept, "node", "rm", "first")
    second.refuses("exactly one", "node", "rm", "first", "--keep-ticket", "zzzzzzzz")
    said = second.ask("node", "rm", "first", "--keep-ticket", kept)
    require(f"{kept} (role" in said and "stays valid" in said and ended in said, f"the removal says {said}")
    start(three)
    start(stolen, other)
    until("the image still joins", lambda: len(list(OPTIONS.work.glob("p--at-pi-*"))) == 2, 120)
    until("the other ticket is refused", lambda: "does not let" in stolen.log())
    removal = json.loads(second.ask("node", "rm", "--force", "pi", "--json"))
    require([each["id"][:10] for each in removal["open_tickets"]] == [kept], f"the removal says {removal}")


def test_old_ticket() -> None:
    """a device that has joined again starts with its first ticket in its environment"""
    old, new, device = public("old"), public("new"), public("device")
    for hub in old, new:
        found(hub)
    first = f"DUNLIN_TICKET={ticket(old, 'a')}"

    def reboot() -> None:
        device.power_off()
        boot(device, "--no-mdns", environment=first)
        until("the daemon answers", device.nodes)

    reboot()
    until("the device has joined", lambda: "device" in old.alive())
    old.power_off()
    device.ask("leave", "--force")
    until("the daemon ends", lambda: device.daemon.poll() is not None)
    reboot()
    device.ask("join", ticket(new, "a"))
    until("the device has joined again", lambda: "device" in new.alive())
    # Earlier releases have not noted their tickets.
    for forget in lambda: None, (OPTIONS.work / "device/earlier-tickets").unlink:
        forget()
        reboot()
        until("the device is in its new cluster", lambda: "new" in device.alive())


@pytest.mark.long
def test_hub_by_name() -> None:
    """a member and a new device find a hub that has moved by its DNS name"""
    hub, elsewhere = public("hub"), public("elsewhere")
    member, new = home("member", "port-restricted"), home("new", "port-restricted")
    (hosts := OPTIONS.work / "hosts").write_text(f"{hub.uplink.address} hub.test\n")
    run("mount", "--bind", str(hosts), "/etc/hosts")
    found(hub)
    hub.refuses("no DNS name", "ticket", "--hub", "https://hub.test")
    image = hub.ask("ticket", "--leaf", "--hub", "hub.test").strip()
    member.start("--join", image)
    until("the device has joined", lambda: "member" in hub.alive())
    hub.power_off()
    elsewhere.name, elsewhere.api = hub.name, hub.api
    hosts.write_text(f"{elsewhere.uplink.address} hub.test\n")
    elsewhere.start()
    new.start("--join", image)
    until("both have found it", lambda: hub.alive() == {"hub", "member", "new"}, 180)
    deploy(hub)
    require(given("member") == given("new") == "up", "a site does not follow")


def fill(folder: Path) -> None:
    with contextlib.suppress(OSError), (folder / "filler").open("ab", buffering=0) as file:
        while file.write(bytes(4096)):
            pass
    require(shutil.disk_usage(folder).free == 0, "the disk is not full")


def test_full_disk_boot() -> None:
    """a device with a full disk starts its daemon and its till after each of several power cuts"""
    hub, device = public("hub"), public("a1")
    run("mount", "--mkdir", "-t", "tmpfs", "-o", "size=80m", "disk", str(disk := OPTIONS.work / "a1"))
    found(hub)
    join(hub, device, "a")
    deploy(hub)
    for boots in range(2, 6):
        fill(disk)
        device.power_off()
        fill(disk)
        device.start()
        until("the till runs again", lambda boots=boots: given("a").count("up") == boots and device.replicas())  # type: ignore[misc]
    until("the hub reaches it", lambda: hub.ask("exec", "p--at-a/till", "--", "true") == "")
    until("the hub names the disk", lambda: "disk" in output(hub, "status"))

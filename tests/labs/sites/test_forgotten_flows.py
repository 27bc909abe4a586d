"""A leaf at rest, behind a router that loses its table of flows."""

import time
from collections.abc import Callable

import pytest

from harness.checks import report, until
from harness.forge import ADDRESS, Forge
from harness.hosts import POWER_OFF, beside, found, home, public
from harness.leaves import join

# A keep-alive after 25 s and the hub's call within 5 s, with room for a busy machine. A heartbeat takes 49 s.
DEAF_SECONDS = 38


def wait_for_rest(counted: Callable[[], int], seconds: float) -> None:
    def rests() -> bool:
        before = counted()
        time.sleep(seconds)
        return counted() == before

    until("the site rests", rests, 120)


@pytest.mark.long
@pytest.mark.also("monitoring")
@pytest.mark.packages("conntrack:conntrack")
@pytest.mark.parametrize("router", ["port-restricted", "symmetric"])
def test_forgotten_flow(forge: Forge, router: str) -> None:
    """a leaf gets a change half a minute after its router has forgotten its flow, without an alert or a restart"""
    hub, leaf = public("hub"), home("a1", router)
    found(hub)
    hub.ask("alert", "add", "ops", f"http://{ADDRESS}/alerts")
    join(hub, leaf, "a")
    # A new leaf still sends after ten seconds. The deploy then puts its keep-alive and its heartbeat far ahead.
    wait_for_rest(counted := leaf.uplink.count(), 12)
    hub.deploy("till", on=leaf)
    until("the service runs", hub.replicas)
    before = hub.replicas()
    wait_for_rest(counted, 3)

    leaf.router.sh("conntrack --flush")
    begun = time.monotonic()
    hub.deploy("sign", on=leaf)
    until("the hub misses the leaf", lambda: leaf.name not in hub.alive())
    until("the leaf has the change", lambda: "sign" in leaf.ask("ls"), 120)
    deaf = time.monotonic() - begun
    report("the leaf was deaf for", f"{deaf:.0f} s")
    assert deaf < DEAF_SECONDS
    until("both services run", lambda: hub.replicas() > before)
    assert forge.alerts == []


@pytest.mark.long
@pytest.mark.also("monitoring")
def test_briefly_missed_leaf(forge: Forge) -> None:
    """one of a site's two leaves raises no alert if its hub misses it briefly, but does if it stays away"""
    hub, leaf = public("hub"), home("a1", "port-restricted")
    found(hub)
    hub.ask("alert", "add", "ops", f"http://{ADDRESS}/alerts")
    join(hub, leaf, "a")
    join(hub, beside(leaf, "a2"), "a")

    leaf.nft(POWER_OFF)
    hub.deploy("till", on=leaf)
    until("the hub takes the leaf for gone", lambda: hub.nodes()[leaf.name]["state"] not in ("alive", "suspect"))
    leaf.nft("delete table inet off")
    until("the service runs", hub.replicas)
    assert forge.alerts == []

    leaf.power_off()
    hub.deploy("sign", on=leaf)
    until("the loss is reported", lambda: "node-lost/" in str(forge.alerts), 120)

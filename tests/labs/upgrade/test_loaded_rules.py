"""The rules of one release replace those that the other has left in the kernel."""

import pytest

from harness.checks import require, until
from harness.options import OPTIONS
from harness.paths import path
from harness.rules import NAMED, UNLISTED, Lab, service
from harness.services import address

TABLES = "bridge dunlin-rules", "inet dunlin-rules", "ip dunlin-direct", "bridge dunlin-direct"


@pytest.mark.long
@pytest.mark.docker
@pytest.mark.also("security")
@pytest.mark.packages("socat:socat")
def test_loaded_rules(former: str) -> None:
    """a host takes this program and goes back, while its rules drop every forbidden packet and keep opened names"""
    new = OPTIONS.binary
    OPTIONS.binary = former
    lab = Lab()
    services = {
        "db": service("one", callers=["web:1"]),
        "web": service("two"),
        "app": service("one", egress=["*.example.com:7"]) | {"cap_add": []},
    }
    lab.deploy("p", services)
    lab.use_direct_path()
    db = address(lab.known["db"])
    until("the name is open", lambda: lab.passes("app", "api.example.com", "7"))
    for target in db, UNLISTED:
        lab.inside("app", f"ping -i 0.005 {target} >/pings-{target} 2>&1 &")

    def chains() -> set[str]:
        lines = "".join(lab.one.sh(f"nft list table {table}") for table in TABLES).splitlines()
        return {line.split()[1] for line in lines if line.strip().startswith("chain ")}

    def change_to(program: str) -> None:
        lab.one.binary = program
        lab.one.restart(*lab.flags)
        # The chains of 0.5.0 have no prefix.
        until("no other chain is left", lambda: {each.startswith("dunlin_") for each in chains()} == {program == new})
        until("the path is direct", lambda: path(lab.one, lab.two) == path(lab.two, lab.one) == "is direct")
        calls = [("web", db, "1", True), ("web", db, "2", False), ("app", NAMED, "7", True), ("app", "web", "1", True)]
        lab.expect("after the change", calls)

    for program in new, former, new:
        change_to(program)
    require(lab.inside("app", "cat /proc/[0-9]*/comm || true").split().count("ping") == 2, "the pings have ended early")
    counters = [line.split() for line in lab.inside("app", "cat /proc/net/snmp").splitlines() if line[:5] == "Icmp:"]
    icmp = dict(zip(*counters, strict=True))
    print(f"  {icmp['OutEchos']} forbidden pings, {icmp['InEchoReps']} answers")
    require(int(icmp["OutEchos"]) > 500 and icmp["InEchoReps"] == "0", "a forbidden ping was answered")

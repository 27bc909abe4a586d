"""A floating address follows the nodes that live."""

import json
import time

import pytest

from harness.checks import report, until
from harness.floating import V4, V6, form, holders, serves
from harness.hosts import Host, all_alive, output
from harness.options import OPTIONS

NO_REPORTS = """table inet late {
  chain in { type filter hook input priority 0; th dport 7401 drop; th sport 7401 drop; }
  chain out { type filter hook output priority 0; th dport 7401 drop; th sport 7401 drop; }
}"""
NO_IPV4 = "table ip late { chain out { type filter hook output priority 0; oifname wan drop; }; }"


def test_address() -> None:
    """one node holds an address through a drain, two partitions and a dead daemon; an address in use is refused"""
    hosts, client, port = form()
    for host in hosts:
        # A network that passes ARP, and delivers only the addresses that it knows.
        host.nft("table inet cloud { chain c { type filter hook input priority 0; ip daddr 192.168.1.70 drop; }; }")
    hosts[0].refuses("does not reach", "address", "add", "192.168.1.70")
    hosts[0].ip("addr add 2001:db8:7::1/128 dev wan", "route add 2001:db8:7::/64 dev wan")
    for verb in "add", "rm":
        hosts[0].ask("address", verb, "2001:db8:7::50")
    first = hosts[0]
    for wrong, why in ("192.168.1.13", "in use by the device"), ("2001:db8::4", "in use by the device"):
        first.refuses(why, "address", "add", wrong)
    first.refuses("in use by node b", "address", "add", "192.168.1.11")
    first.refuses("no live node", "address", "add", "192.168.2.50")
    for each in V4, V6:
        first.ask("address", "add", each)

    def settled(what: str, without: Host | None = None) -> Host:
        def holds(each: str) -> bool:
            found = holders(hosts, each)
            return len(found) == 1 and found != [without] and bool(serves(client, each, port))

        report(f"one holder serves {what} after", f"{until(what, lambda: holds(V4) and holds(V6), 20):.1f} s")
        return holders(hosts, V4)[0]

    def partition(is_short: bool) -> Host:
        [old] = holders(hosts, V6)
        port_of = f"link set port{10 + hosts.index(old)}"
        # Each address moves by itself, and one that has not moved when the partition ends stays where it is.
        held = [each for each in (V4, V6) if old in holders(hosts, each)]
        first.router.ip(f"{port_of} nomaster")
        until("both sides hold them", lambda: all(len(holders(hosts, each)) == 2 for each in held))
        until("the larger side serves", lambda: serves(client, V6, port))
        present = ("alive",) if is_short else ("alive", "suspect")
        until("the lone host knows it", lambda: sum(node["state"] in present for node in old.nodes().values()) == 1)
        # As a client has it that was on the lone host's side.
        client.ip(f"neigh replace {V6} lladdr {old.sh('ip -brief link show wan').split()[2]} dev wan nud reachable")
        if is_short:
            old.nft(NO_REPORTS)
        first.router.ip(f"{port_of} master lan")
        if is_short:
            # Membership recovers at once, while connections may wait this long for their next retransmission.
            time.sleep(3)
            old.nft("delete table inet late")
        new = settled(f"when a {'short' if is_short else 'long'} partition has healed", without=old)
        all_alive(*hosts)
        return new

    settled("the new addresses")
    old = partition(is_short=True)
    first.ask("drain", old.name)
    settled("in a drain", without=old)
    first.ask("uncordon", old.name)
    old = partition(is_short=False)
    old.daemon.kill()
    new = settled("when the daemon is dead", without=old)
    old.start()
    until("it stands by again", lambda: old.name in json.loads(new.ask("address", "ls", "--json"))[0]["standbys"])
    until("the list agrees", lambda: json.loads(new.ask("address", "ls", "--json"))[0]["holders"] == [new.name])
    new.ask("address", "rm", V4)
    until("the address is released", lambda: not holders(hosts, V4))


@pytest.mark.long
def test_address_stays_through_a_detour() -> None:
    """hosts that lose IPv4 for a moment stay at one site over IPv6, and then return to their addresses"""
    hosts, client, port = form()
    first = hosts[0]
    first.ask("address", "add", V6)
    until("a replica answers at the address", lambda: serves(client, V6, port))
    before = holders(hosts, V6)

    def detours() -> int:
        assert holders(hosts, V6) == before
        return sum(host.ask("nodes").count("behind 2001:db8:") for host in hosts)

    # The address belongs to the site of the node that has added it.
    first.nft(NO_IPV4)
    until("a host takes a detour", lambda: detours() > 0)
    first.nft("delete table ip late")
    all_alive(*hosts)
    until("the detours have ended", lambda: detours() == 0, 20)
    [address] = json.loads(first.ask("address", "ls", "--json"))
    assert len(address["holders"] + address["standbys"]) == len(hosts)


@pytest.mark.long
def test_address_leaves_a_holder_that_its_link_does_not_hear() -> None:
    """the cluster talks over IPv4 while the holder's IPv6 fails; with one standby left, status tells of it"""
    hosts, client, port = form()
    first = hosts[0]
    first.ask("address", "add", V6)
    until("a replica answers at the address", lambda: serves(client, V6, port))

    def break_holder() -> Host:
        [holder] = holders(hosts, V6)
        standbys = [host for host in hosts if host is not holder and host.daemon.poll() is None]
        # A standby's probe leaves its address in the holder's table.
        links = [host.sh("ip -brief link show wan").split()[2] for host in standbys]
        until("the standbys probe", lambda: all(link in holder.sh("ip -6 neigh") for link in links))
        holder.nft(NO_IPV4.replace("table ip ", "table ip6 "))
        return holder

    old = break_holder()
    seconds = until("another host serves", lambda: old not in holders(hosts, V6) and serves(client, V6, port), 30)
    report("the address works again after", f"{seconds:.1f} s")

    old.stop()
    new = break_holder()
    until("the list tells of it", lambda: "no standby reaches it" in new.ask("address", "ls"), 30)
    until("status tells of it", lambda: "no standby reaches the floating address" in output(new, "status"), 30)
    assert holders(hosts, V6) == [new]


@pytest.mark.long
def test_address_leaves_a_host_whose_listener_is_down() -> None:
    """the address moves away from the host on which a replica with a port in host mode crashes"""
    hosts, client, _ = form()
    broken = f"{OPTIONS.work}/broken"
    start = f'{OPTIONS.binary} whoami & until test -e "{broken}-$$DUNLIN_NODE"; do sleep 0.1; done; kill $$!; false'
    service = {
        "command": ["sh", "-c", start],
        "ports": [{"target": 8080, "published": 8080, "mode": "host"}],
        "deploy": {"mode": "global"},
        "x-dunlin": {"runtime": "process"},
    }
    hosts[0].compose(json.dumps({"services": {"edge": service}}))
    hosts[0].ask("address", "add", V4)
    until("a replica answers at the address", lambda: serves(client, V4, 8080))

    [old] = holders(hosts, V4)
    (OPTIONS.work / f"broken-{old.name}").touch()
    until("another host answers", lambda: serves(client, V4, 8080) != old.name, 20)
    # The next holder announces the address before the old one releases it.
    until("the old holder has released it", lambda: old not in holders(hosts, V4), 5)

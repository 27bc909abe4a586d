"""Hosts join on a LAN, or from one disk image."""

import json
import os
import pty
import shutil
import subprocess
import time
from functools import partial
from typing import Any

import pytest

from harness.checks import report, require, run, until
from harness.hosts import Host, all_alive, beside, boot, cluster, home, output
from harness.options import EXAMPLES, OPTIONS

LOSE_ANSWERS = """table ip lossy {
  chain in { type filter hook input priority 0; ip saddr 192.168.1.10 udp dport 5353 counter drop; }
}"""


def lan(*names: str) -> list[Host]:
    first = home(names[0], "port-restricted")
    return [first, *(beside(first, name) for name in names[1:])]


def listing(host: Host) -> dict[str, Any]:
    return dict(json.loads(host.ask("admit", "--json")))


def waiting(host: Host) -> dict[str, Any]:
    return {each["name"]: each for each in listing(host)["waiting"]}


def named(host: Host) -> int:
    """The number of different names among the live nodes. A node is alive a moment before its name is known."""
    return sum(node["state"] == "alive" and bool(node["version"]) for node in host.nodes().values())


def test_rack() -> None:
    """five empty hosts with --join auto become members by one command, also one that misses mDNS answers"""
    first, *others = lan("first", "a", "b", "c", "d", "e")
    unlucky = others[-1]
    unlucky.nft(LOSE_ANSWERS)
    boot(first)
    for host in others:
        boot(host, "--join", "auto")
    until("four wait, and one searches", lambda: len(waiting(first)) == 4 and "found no cluster" in unlucky.log())
    require("packets 0 " not in unlucky.sh("nft list table ip lossy"), "no answer was lost")
    unlucky.nft("delete table ip lossy")
    report("the fifth finds the cluster after", f"{until('all five wait', lambda: len(waiting(first)) == 5):.1f} s")
    require(first.alive() == {"first"}, "a host has joined without being admitted")
    code = listing(others[0])["search"]["code"]
    require(code in first.ask("nodes"), "the two sides show different codes")
    begun = time.monotonic()
    first.ask("admit", "--all", "--for", "10m")
    until("all are members", lambda: named(first) == 6)
    report("from the command until five hosts are members", f"{time.monotonic() - begun:.1f} s")
    require(first.nodes()["a"]["role"] == "node" and not waiting(first), "they wait on, or may do too much")
    others[0].refuses("may not admit", "admit", "--all", "--for", "1h")
    boot(beside(first, "late"), "--join", "auto", hostname="a")
    until("a late host joins under a name of its own", lambda: named(first) == 7)


def at_terminal(host: Host, answer: str, *words: str) -> str:
    ours, theirs = pty.openpty()
    os.write(ours, f"{answer}\n".encode())
    line = [OPTIONS.binary, "--host", host.api, *words]
    return subprocess.run(line, stdin=theirs, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True).stdout


def code_of(host: Host, member: Host) -> str:
    until(f"{host.name} waits", lambda: host.name in waiting(member))
    return str(listing(host)["search"]["code"])


@pytest.mark.long
def test_founder_is_lost() -> None:
    """hosts that a person admits by their codes become admins, and deploy after the loss of the founder"""
    first, plain, b, c = lan("first", "plain", "b", "c")
    boot(first)
    boot(plain, "--join", "auto")
    until("the founder answers", first.nodes)
    code = code_of(plain, first)
    first.refuses("named by its code", "admit", "--admins", "plain")
    # A script is not asked, and gives no role.
    assert first.ask("admit", code).endswith("has joined\n")

    for host in b, c:
        boot(host, "--join", "auto")
    said = at_terminal(first, "y", "admit", code_of(b, first), code_of(c, first))
    assert "admin to b and c?" in said and said.count("has joined as an admin") == 2, said
    roles = {"first": "admin", "plain": "node", "b": "admin", "c": "admin"}
    until("all know the roles", lambda: all(roles_at(host) == roles for host in (b, c)))

    first.power_off()
    for host in b, c:
        port = host.deploy(f"from-{host.name}", on=plain)
        until(f"the deploy of {host.name} runs", partial(host.whoami, port))

    # The lost founder still counts as an admin. Its removal by name spares the new host of that name.
    boot(again := beside(first, "again"), "--join", "auto", "--name", "first")
    until("it waits", lambda: "first" in waiting(b))
    assert b.ask("admit", "--admins", listing(again)["search"]["code"]).endswith("has joined\n")
    until("the founder is down", lambda: states(b, "first") == ["alive", "down"])
    b.ask("node", "rm", "first")
    until("its successor remains", lambda: states(b, "first") == ["alive"])


def roles_at(host: Host) -> dict[str, str]:
    return {name: node["role"] for name, node in host.nodes().items()}


def states(host: Host, name: str) -> list[str]:
    return sorted(node["state"] for node in json.loads(host.ask("nodes", "--json")) if node["name"] == name)


@pytest.mark.long
def test_leave_and_return() -> None:
    """a node that restarts or joins after another has left does not miss it, and that host returns under its name"""
    first, away, gone, late = lan("first", "away", "gone", "late")
    ticket = cluster(first, away, gone)
    away.stop()
    gone.ask("leave")
    until("its daemon ends", lambda: gone.daemon.poll() is not None)
    away.start()
    late.start("--join", ticket)
    all_alive(first, away, late)
    until("both know that it has left", lambda: states(away, "gone") == states(late, "gone") == ["left"])
    assert "gone" not in output(away, "status") + output(late, "status")

    gone.start("--join", ticket)
    until("it is back", lambda: "alive" in states(first, "gone"))
    first.ask("label", "gone", "disk=ssd")
    port = first.deploy("back", on=gone)
    until("it runs a replica", lambda: late.whoami(port) == "gone")


@pytest.mark.long
def test_consent() -> None:
    """no host joins without both consents, or with two clusters in sight"""
    ours, theirs, new = lan("ours", "theirs", "new")
    boot(ours)
    boot(new)
    until("two plain daemons list each other", lambda: "new" in waiting(ours) and "ours" in waiting(new))
    until("the new one says so", lambda: "dunlin join auto" in new.log())
    ours.refuses("no waiting host has agreed", "admit", "--all")
    ours.ask("admit", "new")
    ours.ask("ticket", "rm", listing(new)["search"]["code"])
    require(not listing(ours)["admitted"], "the admission was not taken back")
    ours.ask("admit", "new")

    def seen() -> list[dict[str, Any]]:
        return list(listing(new)["search"]["clusters"])

    until("it knows that it is admitted", lambda: seen()[0]["admits"])
    chosen = seen()[0]["id"]
    boot(theirs)
    until("the other cluster admits all", lambda: theirs.ask("admit", "--all", "--for", "1m"))
    until("both clusters are in sight", lambda: len(seen()) == 2)
    require("joins none of the 2" in new.ask("join", "auto"), "it does not say that it must be told")
    require(ours.alive() == {"ours"} and theirs.alive() == {"theirs"}, "it has joined")
    require("has joined" in new.ask("join", "auto", chosen), "it has not joined the chosen cluster")
    until("that cluster lists it", lambda: ours.alive() == {"ours", "new"})
    ours.refuses("belongs to a cluster", "join", "auto")


@pytest.mark.long
def test_clones() -> None:
    """clones of a disk image get keys and names of their own, also if the image has run; a revoked ticket is refused"""
    first, one, two, copy, late = lan("first", "one", "two", "copy", "late")
    boot(first)
    until("the first host answers", first.nodes)
    image, tools = OPTIONS.work / "image", OPTIONS.work / "bin"
    for folder in image / "etc", tools:
        folder.mkdir(parents=True)
    (tools / "dunlin").symlink_to(OPTIONS.binary)
    admin = ["env", f"DUNLIN_HOST={first.api}", f"PATH={tools}:/usr/bin:/bin"]
    run(*admin, str(EXAMPLES / "disk-image/prepare"), str(image), "--label", "kind=kiosk")

    def start(host: Host) -> None:
        host.binary = str(image / "usr/local/bin/dunlin")
        boot(host, hostname="pi", environment=(image / "etc/dunlin/environment").read_text().strip())

    start(one)
    start(two)
    until("both have names of their own", lambda: named(first) == 3)
    until("the original has recorded its hardware", (OPTIONS.work / "one/hardware").exists)
    before = {name: node["id"] for name, node in first.nodes().items()}
    one.daemon.terminate()
    one.daemon.wait()
    shutil.copytree(OPTIONS.work / "one", OPTIONS.work / "copy", ignore=shutil.ignore_patterns("*.sock"))
    start(one)
    start(copy)
    until("the copy is a node of its own", lambda: named(first) == 4)
    nodes = first.nodes()
    require(all(nodes[name]["id"] == key for name, key in before.items()), "a restart has changed a name or a key")
    require(sum(node["labels"].get("kind") == "kiosk" for node in nodes.values()) == 3, "labels are missing")
    [ticket] = json.loads(first.ask("ticket", "ls", "--json"))
    require(ticket["used"] == 3 and ticket["expires_at"] / 1000 > time.time() + 4 * 365 * 86400, f"it is {ticket}")
    first.refuses("30 days", "ticket", "--role", "admin", "--ttl", "1y")
    first.ask("ticket", "rm", ticket["id"][:10])
    start(late)
    until("the revoked ticket is refused", lambda: late.daemon.poll() and "was revoked" in late.log())
    require(named(first) == 4, "the revocation has changed the members")
    until("the first node keeps its key", lambda: not (OPTIONS.work / "first/hardware").exists())
    # An admin's node keeps its key on any hardware.
    shutil.copytree(OPTIONS.work / "first", OPTIONS.work / "twin", ignore=shutil.ignore_patterns("*.sock"))
    boot(beside(first, "twin"))
    until("the earlier of two daemons with one key stops", lambda: first.daemon.poll() and "no copy" in first.log())

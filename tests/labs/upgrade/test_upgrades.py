"""Daemons are upgraded or restarted."""

import filecmp
import json
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from harness.checks import Failure, report, require, run, until
from harness.hosts import Host, all_alive, beside, cluster, home, output, public
from harness.images import form
from harness.options import OPTIONS
from harness.upgrades import install, phases, runs

# Passes the checks before the trial.
BROKEN = """#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>
int main(int count, char **words) {
  if (count < 5) return !puts("dunlin 9.9.9");
  %s;
}
"""

WEB = """services:
  web:
    image: local/tools
    command: [sh, -c, 'echo hello >/index.html; exec httpd -f -h /']
    ports: ["8000:80"]
    deploy: {replicas: 5}
"""


def workloads(host: Host) -> set[Any]:
    return {(each["node"], each["workload"], each["restarts"]) for each in json.loads(host.ask("ps", "--json"))}


def broken(statement: str) -> str:
    run("gcc", "-x", "c", "-o", path := str(OPTIONS.work / "broken"), "-", stdin=BROKEN % statement)
    return path


def test_upgrade() -> None:
    """a node goes back from a program that crashes, and takes a good one; its replica runs on; a host opts out"""
    hosts = one, two = public("one"), public("two")
    new = install(*hosts)
    two.start("--no-upgrades", "--join", cluster(one))
    all_alive(*hosts)
    port = one.deploy("web", on=one)
    until("the service answers", lambda: two.whoami(port))
    before = workloads(two)
    one.refuses("neither a program", "upgrade", __file__)
    two.refuses("SIGABRT", "upgrade", broken("abort()"))
    two.refuses("upgrade of Dunlin has failed on one", "status")
    require(runs(one, OPTIONS.work / "old"), "the previous program does not run")
    one.ask("upgrade", "--monitor", "0s", new)
    require(runs(one, new) and runs(two, OPTIONS.work / "old"), "a host has the wrong program")
    require(workloads(two) == before, "the replica was restarted")


@pytest.mark.long
@pytest.mark.docker
def test_rolling() -> None:
    """five hosts with containers upgrade one at a time under traffic, three of them behind routers"""
    hub, near = public("hub"), home("near", "port-restricted")
    hosts = [hub, public("cloud"), near, beside(near, "next"), home("far", "symmetric")]
    client, new = public("client"), install(*hosts)
    form(hosts, hosts)
    hub.compose(WEB)

    def containers() -> list[str]:
        def started(host: Host) -> str:
            ids = host.docker("ps", "--all", "--quiet").split()
            return host.docker("inspect", "--format", "{{.Id}} {{.State.StartedAt}} {{.State.Status}}", *ids)

        return list(map(started, hosts))

    before, done = containers(), threading.Event()
    waits: list[float] = []
    errors: list[Exception] = []

    def call() -> None:
        while not done.wait(0.02):
            begun = time.monotonic()
            try:
                with client.connect(8000, hub.uplink.address, 20) as connection:
                    connection.sendall(b"GET / HTTP/1.0\r\n\r\n")
                    require(b" 200 " in connection.makefile("rb").read(), "no answer")
            except (Failure, OSError) as error:
                errors.append(error)
            waits.append(time.monotonic() - begun)

    threading.Thread(target=call, daemon=True).start()
    near.ask("upgrade", "--detach", "--monitor", "3s", new)
    at_once = [0]

    def is_over() -> bool:
        at_once.append(sum(b"watcher" in Path(f"/proc/{host.daemon.pid}/cmdline").read_bytes() for host in hosts))
        return list(phases(near).values()) == ["done"] * 5

    report("five hosts are upgraded after", f"{until('all are upgraded', is_over, 600):.0f} s")
    done.set()
    report("requests, failed ones, the longest", f"{len(waits)}, {len(errors)}, {max(waits):.1f} s")
    require(max(at_once) == 1, f"{max(at_once)} nodes were on trial at once")
    require(all(runs(host, new) for host in hosts), "a host runs the previous program")
    require(containers() == before, "a container was restarted or replaced")


@pytest.mark.long
def test_bad_upgrade() -> None:
    """a program that hangs stops the upgrade; after a power cut in a trial all nodes upgrade, also one that was away"""
    hosts = one, two, away = public("one"), public("two"), public("away")
    new, old = install(*hosts), OPTIONS.work / "old"
    cluster(*hosts)
    one.deploy("web", "--replicas", "3")
    until("the service runs", lambda: len(one.replicas()) == 3)
    before = workloads(one)
    one.refuses("does not answer", "upgrade", broken("pause()"))
    until("the others have stopped", lambda: sorted(phases(two).values()) == ["failed", "stopped", "stopped"])
    require(all(runs(host, old) for host in hosts), "a host does not run the previous program")
    require(workloads(two) == before, "a replica was replaced")
    away.power_off()
    one.ask("upgrade", "--detach", "--monitor", "5s", new)

    def is_on_trial() -> bool:
        if b"watcher" not in Path(f"/proc/{two.daemon.pid}/cmdline").read_bytes():
            raise Failure(output(two, "upgrade"))
        return True

    until("a node is on trial", is_on_trial, 120)
    for host in one, two:
        host.power_off()
    require(filecmp.cmp(two.binary, old, False), "a program was installed before its trial had ended")
    for host in one, two:
        host.start()
    until("both have upgraded", lambda: list(phases(one).values()).count("done") == 2, 180)
    away.start()
    until("the third one follows", lambda: list(phases(one).values()) == ["done"] * 3, 180)
    require(all(runs(host, new) for host in hosts), "a host runs the previous program")


@pytest.mark.long
def test_quick_restart() -> None:
    """a daemon that is killed right after it has connected leaves no dead connection"""
    hosts = one, two = public("one"), public("two")
    cluster(*hosts)
    for caller, restarted in hosts, (two, one):
        caller.deploy(name := f"on-{restarted.name}", on=restarted)
        report(f"{restarted.name} runs a command again after", f"{after_restarts(caller, restarted, name):.1f} s")


def after_restarts(caller: Host, restarted: Host, service: str) -> float:
    until("the replica runs", lambda: caller.ask("exec", service, "echo"))
    for _ in range(4):
        restarted.daemon.kill()
        restarted.daemon.wait()
        connected = restarted.log().count("control connection up")
        restarted.start("--log-level", "info,dunlin_gossip=debug")
        until("it has connected", has_connected(restarted, connected))
    begun = time.monotonic()
    for _ in range(3):
        caller.ask("exec", service, "echo")
    took = time.monotonic() - begun
    require(took < 8, "a dead connection has lasted until its idle timeout of 9 s")
    return took


def has_connected(host: Host, before: int) -> Callable[[], bool]:
    return lambda: host.log().count("control connection up") > before

"""The former release and this program share a cluster."""

import contextlib
import itertools
import json
import os
import shutil
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from harness.checks import Failure, report, require, run, until
from harness.hosts import Host, all_alive, public
from harness.images import form, load_postgres
from harness.options import OPTIONS
from harness.scenarios import scenario
from harness.upgrades import phases, runs

VOLUME = "p/p_data"
PROJECT = """
services:
  db:
    image: postgres:17
    command: [sh, -c, 'busybox chown postgres /data; POSTGRES_PASSWORD=$$(cat /run/secrets/password)
      exec busybox start-stop-daemon -S -c 999:999 -x /entry']
    environment: {PGDATA: /data/pg}
    stop_signal: SIGINT
    expose: [5432]
    secrets: [password]
    volumes: ["data:/data"]
  web:
    image: postgres:17
    command: [httpd, -f, -h, /www]
    environment: {EDITION: "%d"}
    stop_grace_period: 0s
    ports: ["8000:80"]
    secrets: [password]
    configs: [{source: sql, target: /www/cgi-bin/sql, mode: 0555}]
    deploy: {replicas: 3}
configs:
  sql:
    content: |
      #!/bin/sh
      printf 'Content-Type: text/plain\\r\\n\\r\\n'
      PGPASSWORD=$$(cat /run/secrets/password) psql -h db -U postgres -qAtc "$$(cat)" 2>&1 && echo done
secrets:
  password: {file: password}
volumes:
  data:
    x-dunlin: {standby: {copies: 2, every: 5s}, backup: {schedule: "0 3 1 1 *", to: store}}
"""


def sql(host: Host, query: str) -> list[str]:
    """Goes through the host's published port to any replica of `web`, which calls the database by its name."""
    with host.connect(8000, timeout=30) as connection:
        connection.sendall(f"POST /cgi-bin/sql HTTP/1.0\r\nContent-Length: {len(query)}\r\n\r\n{query}".encode())
        lines = connection.makefile().read().partition("\n\n")[2].splitlines()
    require(lines[-1:] == ["done"], f"{host.name} answers {lines}")
    return lines[:-1]


def rows(host: Host) -> set[int]:
    until(f"the database answers through {host.name}", lambda: sql(host, "select 1"))
    return set(map(int, sql(host, "select * from rows")))


def ask(host: Host, *words: str) -> str:
    """Uses the command line of the host's own release."""
    return run(host.binary, "--host", host.api, *words)


class Traffic(threading.Thread):
    """Writes numbered rows through each host in turn."""

    def __init__(self, hosts: list[Host]) -> None:
        super().__init__(daemon=True)
        self.hosts, self.done = hosts, threading.Event()
        self.acknowledged: list[tuple[int, float]] = []
        self.errors: list[Exception] = []
        self.excused = 0

    def run(self) -> None:
        for number, host in enumerate(itertools.cycle(self.hosts)):
            if self.done.wait(0.2):
                return
            try:
                sql(host, f"insert into rows values ({number})")
                self.acknowledged.append((number, time.time()))
            except (Failure, OSError) as error:
                self.errors.append(error)

    def before(self, moment: float) -> set[int]:
        return {number for number, at in self.acknowledged if at < moment}

    def require_no_errors(self) -> None:
        require(not self.errors[self.excused :], f"requests have failed: {self.errors[self.excused :]}")

    @contextlib.contextmanager
    def interrupted(self, by: str) -> Iterator[None]:
        """Requests may fail only within this block. No acknowledged row may be lost."""
        self.require_no_errors()
        yield
        count = len(self.acknowledged)

        def flows() -> bool:
            last = self.acknowledged[count:][-9:]
            return len(last) == 9 and last[-1][0] - last[0][0] == 8

        until("nine requests in a row succeed", flows)
        report(by, f"{len(self.errors) - self.excused} requests failed")
        self.excused = len(self.errors)
        lost = self.before(time.time()) - rows(self.hosts[0])
        require(not lost, f"acknowledged rows are missing: {sorted(lost)}")


class Site:
    def __init__(self, hosts: list[Host]) -> None:
        self.hosts, self.edition, self.traffic = hosts, 0, Traffic(hosts)

    def deploy(self, host: Host, program: str) -> None:
        (file := OPTIONS.work / "compose.yaml").write_text(PROJECT % self.edition)
        run(program, "--host", host.api, "deploy", "--project-name", "p", "--file", str(file))

    def update(self, host: Host) -> None:
        before = self.containers()
        self.edition += 1
        self.deploy(host, host.binary)
        until("only the database's container remains", lambda: len(self.containers() & before) == 1)

    def containers(self) -> set[str]:
        found = set()
        for host in self.hosts:
            if ids := host.docker("ps", "--quiet").split():
                found |= set(host.docker("inspect", "--format", "{{.Id}} {{.State.StartedAt}}", *ids).splitlines())
        return found

    @contextlib.contextmanager
    def switching(self, host: Host, program: str) -> Iterator[None]:
        """The block gives the host this program. Neither that nor a deploy of the same file may restart a container."""
        before = self.containers()
        with self.traffic.interrupted(f"{host.name} takes the {Path(program).name} program"):
            yield
            all_alive(*self.hosts)
        require(runs(host, program), f"{host.name} runs another program")
        for other in self.hosts:
            self.deploy(host, other.binary)
        self.await_standby_copies()
        require(self.containers() == before, "a container was restarted or replaced")

    def switch(self, host: Host, program: str) -> None:
        with self.switching(host, program):
            os.unlink(host.binary)
            os.link(program, host.binary)
            host.restart()

    def move(self, to: Host) -> None:
        with self.traffic.interrupted(f"the database moves to {to.name}"):
            ask(to, "volume", "move", VOLUME, "--node", to.name)
        require(("db", to.name) in {each[:2] for each in to.replicas()}, f"the database is not on {to.name}")

    def await_standby_copies(self) -> set[int]:
        """Returns the rows that both copies have from now on."""
        begun = time.time()

        def are_fresh(host: Host) -> bool:
            copies = json.loads(ask(host, "volume", "ls", "--json"))[0].get("standbys", [])
            # A copy's listed time may be a second later than its last row.
            return len([copy for copy in copies if copy["at"] / 1000 > begun + 1]) == 2

        until("each host lists two fresh standby copies", lambda: all(map(are_fresh, self.hosts)), 120)
        return self.traffic.before(begun)

    def back_up(self, host: Host) -> tuple[str, set[int], int]:
        """Returns the backup's id, the rows that it must have, and the highest that it may have."""
        least = self.traffic.before(time.time())
        ask(host, "backup", "run", VOLUME)
        listed = [each for each in json.loads(ask(host, "backup", "ls", VOLUME, "--json")) if each["volume"] == VOLUME]
        return max(listed, key=lambda each: each["at"])["id"], least, max(rows(host)) + 1


def restore(host: Host, backup: str, least: set[int], highest: int) -> None:
    """The database must be stopped."""
    ask(host, "backup", "restore", VOLUME, "--at", backup, "--node", host.name)
    ask(host, "start", "p/db")
    found = rows(host)
    require(least and least <= found and max(found) <= highest, f"{host.name} has restored other rows: {found ^ least}")
    report(f"{host.name} restores the other release's backup", f"{len(found)} rows")


def found_site(former: str) -> Site:
    """Three hosts of the former release. The second stores the backups, and the third has the database."""
    hosts = one, two, three = [public(name) for name in ("one", "two", "three")]
    for host in hosts:
        host.binary = str(OPTIONS.work / f"dunlin-{host.name}")
        os.link(former, host.binary)
    form(hosts, hosts)
    load_postgres(hosts)
    (OPTIONS.work / "password").write_text("sesame")
    ask(three, "backup", "target", "add", "store", f"node:{two.name}")
    ask(three, "volume", "create", VOLUME, "--node", three.name)
    site = Site(hosts)
    site.deploy(three, former)
    until("the database answers", lambda: sql(one, "select 1"))
    sql(one, "create table rows (number int)")
    with site.traffic.interrupted("the site starts"):
        site.traffic.start()
    return site


@pytest.mark.long
@pytest.mark.docker
@pytest.mark.also("data")
@pytest.mark.packages("/usr/lib/postgresql/*/bin/initdb:postgresql")
def test_mixed(former: str) -> None:
    """a site with PostgreSQL, backups and standby copies leaves the former release host by host; one host goes back"""
    former = shutil.copy(former, str(OPTIONS.work / "former"))
    run("strip", "-o", new := str(OPTIONS.work / "new"), OPTIONS.binary)
    site = found_site(former)
    one, two, three = site.hosts
    by_former = site.back_up(one)

    site.switch(one, new)
    site.update(one)
    site.move(one)
    by_new = site.back_up(three)
    site.switch(two, new)
    site.update(three)
    site.move(three)
    with site.switching(three, new):
        ask(three, "upgrade", "--detach", "--monitor", "1s", new)
        until("all hosts are upgraded", lambda: list(phases(one).values()) == ["done"] * 3, 300)
    site.update(three)

    site.switch(three, former)
    site.move(one)
    copied = site.await_standby_copies()
    site.traffic.done.set()
    site.traffic.join()
    site.traffic.require_no_errors()
    report("acknowledged rows", f"{len(site.traffic.acknowledged)}")

    one.uplink.cut()
    until("the host with the data is lost", lambda: one.name not in two.alive() | three.alive())
    until("the former release promotes its copy", lambda: ask(three, "volume", "promote", VOLUME, "--node", three.name))
    require(copied <= rows(three), "the standby copy lacks rows")
    for host, backup in (three, by_new), (two, by_former):
        ask(two, "stop", "p/db")
        restore(host, *backup)
    restored = rows(two)
    one.uplink.cut(False)
    all_alive(*site.hosts)
    until("the returned host stops its database", lambda: not one.docker("ps", "--quiet", "--filter", "name=p.db"))
    require(rows(two) == restored, "the returned host has replaced the restored rows")


@pytest.mark.docker
def test_former_release(former: str) -> None:
    """each release founds a cluster that the other joins; a project is updated, killed and upgraded there"""
    scenario("upgrade", "--former", former)

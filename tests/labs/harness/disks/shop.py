"""A database with a standby copy on three hosts, a client at each host, and the check of what it has acknowledged."""

import contextlib
import itertools
import json
import math
import threading
import time
import uuid
from collections.abc import Iterator
from typing import Any, NamedTuple

from harness.checks import Failure, report, until
from harness.database import PORT
from harness.disks.databases import Database
from harness.disks.hosts import DiskHost, cut_power
from harness.hosts import all_output, cluster, output
from harness.options import OPTIONS

VOLUME = "shop/shop_data"
# Seconds from a fault until the database must answer again, or `status` must name the fault.
RETURN = 60
# A copy's listed time may be this many seconds later than its last row.
SLACK = 1
WHOLE_ROWS = "select id from orders where body = id || id || id"


class Row(NamedTuple):
    """An acknowledged insert, which was committed between `sent` and `answered`."""

    answered: float
    sent: float
    id: str
    # The node's name, and a word for one start of the replica.
    writer: str


class Shop:
    def __init__(self, database: Database) -> None:
        self.database = database
        self.hosts: list[DiskHost] = []
        self.rows: list[Row] = []
        # The rows that an earlier check has allowed to be lost.
        self.lost: set[Row] = set()
        self.ends = threading.Event()

    def add_host(self, name: str) -> DiskHost:
        self.hosts.append(host := DiskHost(name, has_engine=self.database.needs_engine))
        return host

    def deploy(self, failover: str, **standby: object) -> None:
        hosts = [self.add_host(name) for name in ("alder", "birch", "cedar")]
        for host in hosts:
            host.power_on()
        service = self.database.install(*hosts)
        for host in hosts:
            host.sh(f"sync --file-system {host.mount}")
        cluster(*hosts)
        service |= {"environment": {"NODE": "{{.Node.Hostname}}"}, "ports": [f"{PORT}:{PORT}"]}
        project = {
            "name": "shop",
            "services": {"db": service | {"volumes": ["data:/data"]}},
            "volumes": {"data": {}},
            "x-dunlin": {"standby": {"every": "5s", "failover": failover, **standby}},
        }
        (file := OPTIONS.work / "compose.yaml").write_text(json.dumps(project))
        hosts[0].ask("deploy", "--file", str(file))
        table = "create table if not exists orders (id text primary key, body text)"
        until("the database has its table", lambda: self.database.ask(hosts[0], table) == [], 120)
        for host in hosts:
            self.start_client(host)
        self.serves()

    def start_client(self, host: DiskHost) -> None:
        def write() -> None:
            while not self.ends.wait(0.4):
                key, sent = uuid.uuid4().hex, time.time()
                sql = f"insert into orders values ('{key}', '{key * 3}') returning current_setting('cluster_name')"
                with contextlib.suppress(Failure, OSError):
                    (writer,) = self.database.ask(host, sql, 3)
                    self.rows.append(Row(time.time(), sent, key, writer))

        threading.Thread(target=write, daemon=True).start()

    def named(self, name: str) -> DiskHost:
        return next(host for host in self.hosts if host.name == name)

    def holder(self) -> DiskHost:
        """The host that has acknowledged the last row."""
        return self.named(self.rows[-1].writer.split()[0])

    def since(self, moment: float) -> list[Row]:
        return [row for row in self.rows if row.sent > moment]

    def serves(self, seconds: float = RETURN) -> None:
        now = time.time()
        until("the database acknowledges rows", lambda: len(self.since(now)) >= 5, seconds)

    def fails_over(self, old: DiskHost) -> None:
        waited = until(f"another host than {old.name} acknowledges a row", lambda: self.holder() is not old, RETURN)
        report(f"until {self.holder().name} serves in place of {old.name}", f"{waited:.0f} s")

    def copies(self, host: DiskHost) -> dict[str, float]:
        """The time of each reachable standby copy, by its node."""
        volumes = json.loads(host.ask("volume", "ls", "--json"))
        copies = [copy for volume in volumes for copy in volume.get("standbys", [])]
        return {copy["node_name"]: copy["at"] / 1000 for copy in copies if copy["reachable"]}

    def copied(self, seconds: float = RETURN) -> tuple[DiskHost, float]:
        """Waits for a refresh. Returns the standby, and the moment up to which its copy has all rows."""
        now, fresh = time.time(), list[str]()

        def is_refreshed() -> bool:
            fresh.extend(name for name, at in self.copies(self.holder()).items() if at > now + SLACK)
            return bool(fresh)

        until("a standby copy is refreshed", is_refreshed, seconds)
        return self.named(fresh[0]), now

    def findings(self, host: DiskHost, kind: str) -> list[dict[str, Any]]:
        """`kind` is `incidents` or `risks`."""
        return list(json.loads(output(host, "status", "--json") or "{}").get(kind, []))

    def has(self, host: DiskHost, rule: str) -> bool:
        findings = self.findings(host, "incidents") + self.findings(host, "risks")
        return any(finding["name"].split("/")[0] == rule for finding in findings)

    def names(self, host: DiskHost, broken: DiskHost, part: str) -> None:
        """Waits until an incident names the broken host and its part."""

        def is_named() -> bool:
            texts = [f"{each['title']} {each['reason']}" for each in self.findings(host, "incidents")]
            return any(broken.name in text and part in text for text in texts)

        until(f"status names the {part} of {broken.name}", is_named, RETURN)

    def check(self, safe: float = math.inf) -> set[Row]:
        """Asks the database for its integrity and its rows, and returns those that it has newly lost.

        It may lack only the last rows of a former writer, and only those that were acknowledged after `safe`.
        """
        self.serves()
        rows, host = sorted(set(self.rows.copy()) - self.lost), self.holder()
        self.check_one_writer()
        self.database.check_integrity(host)
        found = set(self.database.ask(host, WHOLE_ROWS))
        lost = [row for row in rows if row.id not in found]
        report(f"rows that the database on {host.name} lacks", f"{len(lost)} of {len(rows)}")
        needed = [row for row in lost if row.answered < safe or row.writer == rows[-1].writer]
        assert not needed, f"{len(needed)} rows are lost that had to survive, from {needed[0]} to {needed[-1]}"
        last_kept = {row.writer: row.sent for row in rows if row.id in found}
        holes = [row for row in lost if row.answered < last_kept.get(row.writer, 0)]
        assert not holes, f"{holes[0]} is lost, but later rows of its writer are there"
        self.lost.update(lost)
        return set(lost)

    def check_one_writer(self) -> None:
        rows = sorted(self.rows)
        first = {writer: next(row for row in rows if row.writer == writer) for writer in {row.writer for row in rows}}
        for old, new in itertools.combinations(sorted(first.values()), 2):
            late = [row for row in rows if row.writer == old.writer and row.sent > new.answered]
            assert not late, f"two writers: {old.writer} acknowledged {len(late)} rows after {new.writer} had begun"

    def describe(self) -> None:
        for host in self.hosts:
            if host.init and not host.frozen.is_symlink():
                for command in "status", "ps", "volume ls", "events":
                    print(f"{host.name}$ dunlin {command}\n{all_output(host, *command.split())}")


@contextlib.contextmanager
def running(database: Database, failover: str = "auto", **standby: object) -> Iterator[Shop]:
    shop = Shop(database)
    try:
        shop.deploy(failover, **standby)
        yield shop
    except (AssertionError, Failure):
        shop.describe()
        raise
    finally:
        shop.ends.set()
        cut_power(*(host for host in shop.hosts if host.init))

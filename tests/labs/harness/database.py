"""PostgreSQL as a process under load, on three nodes whose daemons run as the user postgres."""

import contextlib
import importlib
import json
import os
import shutil
import signal
import subprocess
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from harness import machine
from harness.checks import Failure, require, until
from harness.hosts import public
from harness.options import OPTIONS

PORT = 5432
RATE = os.environ.get("RATE", "150")
VERBOSE = "VERBOSE" in os.environ
AS_POSTGRES = ["setpriv", "--reuid=postgres", "--regid=postgres", "--init-groups"]
ROWS = "select array_agg(number) from acknowledged"
DATABASE = """set -e
data=$DUNLIN_VOLUME_SHOP_DATA
[ -s "$data/PG_VERSION" ] || {
  "$1"/initdb -D "$data" -U postgres -A trust >/dev/null
  echo "host all all all trust" >>"$data/pg_hba.conf"
}
exec "$1"/postgres -D "$data" -p "$PORT" -c "listen_addresses=*" -c "unix_socket_directories="
"""


def install() -> None:
    machine.install("/usr/lib/postgresql/*/bin/pgbench:postgresql")
    machine.make_importable("psycopg2-binary")


def programs() -> Path:
    return max(Path("/usr/lib/postgresql").glob("*/bin"))


class Cluster:
    """The hosts n1, n2 and n3, by their numbers."""

    def __init__(self) -> None:
        shutil.chown(OPTIONS.work, "postgres")
        # That user may be unable to read the build folder.
        program = shutil.copy(OPTIONS.binary, OPTIONS.work / "program")
        (wrapper := OPTIONS.work / "dunlin").write_text(f'#!/bin/sh\nexec {" ".join(AS_POSTGRES)} {program} "$@"\n')
        wrapper.chmod(0o755)
        self.hosts = {node: public(f"n{node}") for node in (1, 2, 3)}
        for host in self.hosts.values():
            host.binary = str(wrapper)
        self.start(1)
        ticket = self.ask(1, "ticket", "--role", "admin", "--uses", "9").split()[-1]
        for node in (2, 3):
            self.start(node, "--join", ticket)
        until("three nodes see each other", lambda: len(self.hosts[3].alive()) == 3)

    def start(self, node: int, *flags: str) -> None:
        self.hosts[node].start("--dns", "off", "--no-port-mapping", *flags)
        until(f"daemon {node} answers", self.hosts[node].nodes)

    def run(self, node: int, *words: str) -> subprocess.CompletedProcess[str]:
        """Waits as long as the command takes, since large volumes take minutes."""
        host = self.hosts[node]
        environment = {**os.environ, "HOME": str(OPTIONS.work)}
        command = [host.binary, "-H", host.api, *words]
        return subprocess.run(command, capture_output=True, text=True, cwd=OPTIONS.work, env=environment)

    def ask(self, node: int, *words: str) -> str:
        done = self.run(node, *words)
        if VERBOSE and words[0] not in ("nodes", "ps"):
            print(f"$ dunlin {' '.join(words)}\n{done.stdout}{done.stderr}", flush=True)
        require(done.returncode == 0, f"dunlin {' '.join(words)}: {done.stderr.strip()}")
        return done.stdout + done.stderr

    def restart(self, node: int) -> None:
        """Kills the daemon alone, and starts it again."""
        self.hosts[node].daemon.kill()
        self.hosts[node].daemon.wait()
        self.start(node)

    def freeze(self, node: int, seconds: float) -> None:
        self.hosts[node].daemon.send_signal(signal.SIGSTOP)
        time.sleep(seconds)
        self.hosts[node].daemon.send_signal(signal.SIGCONT)

    def home(self) -> int:
        """The node on which the database runs."""
        return int(json.loads(self.ask(3, "ps", "--json"))[0]["node_name"][1:])

    def ids(self) -> str:
        return ", ".join(node["id"] for node in self.hosts[3].nodes().values())


class Clients:
    """Write to the database through the proxy of node 3, and connect anew when they have to."""

    def __init__(self, cluster: Cluster) -> None:
        self.psycopg2 = importlib.import_module("psycopg2")
        self.where = {"host": cluster.hosts[3].uplink.address, "port": PORT, "user": "postgres", "dbname": "postgres"}
        self.answers: list[float] = []
        self.acknowledged = 0
        self.rows: list[int] = []
        self.ends = threading.Event()
        self.threads = [threading.Thread(target=each) for each in (self.write, self.load)]

    def connect(self, **where: object) -> Any:  # noqa: ANN401
        connection = self.psycopg2.connect(connect_timeout=2, **(self.where | where))
        connection.autocommit = True
        return connection

    def ask(self, text: str, **where: object) -> Any:  # noqa: ANN401
        with contextlib.closing(self.connect(**where)) as connection, connection.cursor() as cursor:
            cursor.execute(text)
            return cursor.fetchone()[0] if cursor.description else None

    def bench(self, *words: str) -> subprocess.Popen[bytes]:
        host = ["-h", str(self.where["host"]), "-p", str(PORT), "-U", "postgres"]
        quiet = subprocess.DEVNULL
        return subprocess.Popen([programs() / "pgbench", *host, *words, "postgres"], stdout=quiet, stderr=quiet)

    def begin(self, gigabytes: float) -> None:
        def answers() -> bool:
            with contextlib.suppress(Exception):
                return bool(self.ask("select 1") == 1)
            return False

        until("the database answers", answers)
        if self.bench("-i", "-q", "-s", str(round(gigabytes * 66))).wait():
            raise Failure("pgbench cannot fill the database")
        self.ask("create table acknowledged(number bigint primary key)")
        for thread in self.threads:
            thread.start()
        time.sleep(5)

    def write(self) -> None:
        while not self.ends.is_set():
            with contextlib.suppress(self.psycopg2.Error), contextlib.closing(self.connect()) as connection:
                cursor = connection.cursor()
                while not self.ends.is_set():
                    cursor.execute("insert into acknowledged values (%s)", (self.acknowledged + 1,))
                    self.acknowledged += 1
                    self.rows.append(self.acknowledged)
                    self.answers.append(time.monotonic())
                    time.sleep(0.01)
            # The row may be there although the answer was lost.
            self.acknowledged += 1
            time.sleep(0.02)

    def load(self) -> None:
        while not self.ends.is_set():
            process = self.bench("-n", "-c", "4", "-R", RATE, "-T", "600")
            while process.poll() is None and not self.ends.wait(0.05):
                pass
            process.kill()
            process.wait()

    def end(self) -> None:
        self.ends.set()
        for thread in self.threads:
            if thread.is_alive():
                thread.join()

    def longest(self, begun: float) -> float:
        """The longest time without an answer since then."""
        now = time.monotonic()
        until("writes are answered again", lambda: self.answers[-1] > now, 120)
        times = [begun, *(answer for answer in self.answers if answer > begun), time.monotonic()]
        return max(after - before for before, after in zip(times, times[1:], strict=False))


@contextlib.contextmanager
def database(gigabytes: float, options: str = "", service: str = "") -> Iterator[tuple[Cluster, Clients]]:
    """A cluster with PostgreSQL under load."""
    cluster, work = Cluster(), OPTIONS.work
    (work / "run").write_text(DATABASE)
    (work / "compose.yaml").write_text(f"""name: shop
services:
  db:
    command: ["sh", "{work}/run", "{programs()}"]
    ports: ["{PORT}:{PORT}"]
    stop_signal: SIGINT
    volumes: ["data:/data"]
    x-dunlin: {{runtime: process{service.format(ids=cluster.ids())}}}
volumes:
  data: {{{options}}}
""")
    clients = Clients(cluster)
    try:
        # Clients connect through this node, so it must outlive the database's.
        cluster.ask(1, "cordon", "n3")
        cluster.ask(1, "deploy", "--timeout", "120s")
        clients.begin(gigabytes)
        yield cluster, clients
    finally:
        clients.end()
        if VERBOSE:
            for words in (["events"], ["logs", "shop/db", "--tail", "60"]):
                said = cluster.run(3, *words)
                print(said.stdout, said.stderr)

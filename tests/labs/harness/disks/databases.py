"""PostgreSQL in a container and SQLite in a process. Both take the same SQL, and sync a row before they answer.

`current_setting('cluster_name')` names the node and this start of the replica.
"""

import socket
import subprocess
import sys
from pathlib import Path
from typing import Protocol

from harness.checks import require
from harness.database import PORT, programs
from harness.hosts import Host
from harness.images import engines, with_libraries

IMAGE = "local/postgres"
POSTGRES = """chown nobody /data
as="/usr/bin/setpriv --reuid=65534 --regid=65534 --clear-groups"
if [ ! -e /data/pg/PG_VERSION ]; then
  $as "$0/initdb" -D /data/pg -U postgres -A trust --data-checksums --wal-segsize=2
  echo "host all all all trust" >>/data/pg/pg_hba.conf
  sync /data/pg/pg_hba.conf
fi
exec $as "$0/postgres" -D /data/pg -h '*' -k '' -c "cluster_name=$NODE $(cat /proc/sys/kernel/random/uuid)"
"""
# Like most applications, it stays up when a statement fails.
SQLITE = """
import os, socket, sqlite3, uuid
name = f"{os.environ['NODE']} {uuid.uuid4()}"
db = sqlite3.connect(os.environ["DUNLIN_VOLUME_DATA"] + "/shop.db", isolation_level=None)
db.executescript("pragma journal_mode = wal; pragma synchronous = full; pragma wal_autocheckpoint = 100")
db.create_function("current_setting", 1, lambda _: name)
server = socket.create_server(("", int(os.environ["PORT"])))
while True:
    with server.accept()[0] as client:
        try:
            client.settimeout(2)
            rows = db.execute(client.makefile().readline()).fetchall()
            client.sendall("".join(f"{row[0]}\\n" for row in rows).encode() + b"done")
        except (OSError, sqlite3.Error) as error:
            print(error, flush=True)
"""


class Database(Protocol):
    needs_engine: bool

    def install(self, *hosts: Host) -> dict[str, object]:
        """Returns the keys of its service."""

    def ask(self, host: Host, sql: str, seconds: float = 30) -> list[str]:
        """The first column of the answer, through this host's published port. Raises `Failure` or `OSError`."""

    def check_integrity(self, host: Host) -> None: ...


class Postgres:
    needs_engine = True

    def install(self, *hosts: Host) -> dict[str, object]:
        home = programs().parent
        files = with_libraries("/usr/bin/setpriv", f"{home}/bin/postgres", f"{home}/bin/initdb")
        files |= {home / f"lib/{name}.so" for name in ("plpgsql", "dict_snowball", "amcheck")}
        files |= {path for path in Path("/usr/share/postgresql", home.name).rglob("*") if path.is_file()}
        engines(*hosts, image=IMAGE, files=[*files, Path("/usr/share/zoneinfo/UTC")])
        command = ["sh", "-ec", POSTGRES.replace("$", "$$"), f"{home}/bin"]
        return {"image": IMAGE, "command": command, "stop_signal": "SIGINT"}

    def ask(self, host: Host, sql: str, seconds: float = 30) -> list[str]:
        where = f"host={host.uplink.address} port={PORT} user=postgres sslmode=disable gssencmode=disable"
        psql = ["timeout", str(seconds), f"{programs()}/psql", "-XAtq", where, "--command", sql]
        done = subprocess.run(psql, capture_output=True, text=True)
        require(done.returncode == 0, f"PostgreSQL has not answered: {done.stderr.strip()}")
        return done.stdout.splitlines()

    def check_integrity(self, host: Host) -> None:
        self.ask(host, "create extension if not exists amcheck; select bt_index_parent_check('orders_pkey', true)")
        tables = "select oid from pg_class where relkind = 'r'"
        damage = self.ask(host, f"select msg from ({tables}) as tables, verify_heapam(tables.oid)")
        assert not damage, damage


class SQLite:
    needs_engine = False

    def install(self, *hosts: Host) -> dict[str, object]:
        return {"command": [sys.executable, "-c", SQLITE], "x-dunlin": {"runtime": "process"}}

    def ask(self, host: Host, sql: str, seconds: float = 30) -> list[str]:
        with socket.create_connection((host.uplink.address, PORT), seconds) as connection:
            connection.sendall(f"{sql}\n".encode())
            lines = connection.makefile().read().splitlines()
        require(lines[-1:] == ["done"], "SQLite has not answered")
        return lines[:-1]

    def check_integrity(self, host: Host) -> None:
        verdict = self.ask(host, "pragma integrity_check")
        assert verdict == ["ok"], verdict

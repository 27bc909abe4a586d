"""Databases that change all over their files are sound after many failovers. `--times` sets the number for each lab."""

import contextlib
import json
import random
import time

import pytest

from harness.checks import Failure, repeating, report, run, until
from harness.database import PORT, programs
from harness.disks.databases import Database, Postgres, SQLite
from harness.disks.hosts import boot, cut_power
from harness.disks.shop import Shop, running
from harness.hosts import all_alive
from harness.options import OPTIONS
from harness.refreshes.project import PATIENCE, mount_tracefs, traces_blocks

pytestmark = [
    pytest.mark.long,
    pytest.mark.docker,
    pytest.mark.packages("mkfs.ext4:e2fsprogs", "/usr/lib/postgresql/*/bin/initdb:postgresql"),
]

# Some 12 MB, since only the blocks of files above 1 MiB are tracked.
ACCOUNTS = 50_000
TABLE = [
    "create table accounts (id integer primary key, balance integer, filler text)",
    f"insert into accounts with recursive numbers(n) as (select 1 union all select n + 1 from numbers"
    f" where n < {ACCOUNTS}) select n, 0, '{'x' * 200}' from numbers",
    "create index balances on accounts (balance, id)",
]


class Transfers:
    """Each statement changes 40 rows anywhere in the table, and leaves the sum of the balances at zero."""

    def __init__(self, shop: Shop) -> None:
        self.shop, self.chance, self.count = shop, random.Random(1), 0

    def transfer(self) -> None:
        ids = self.chance.sample(range(1, ACCOUNTS + 1), 40)
        change = f"case when id in {tuple(ids[:20])} then {(amount := self.chance.randint(1, 99))} else -{amount} end"
        database, host = self.shop.database, self.shop.holder()
        with contextlib.suppress(Failure, OSError):
            database.ask(host, f"update accounts set balance = balance + {change} where id in {tuple(ids)}", 3)
            self.count += 1
            # Without checkpoints, the replay of the log would repair each page that a copy has missed.
            if isinstance(database, Postgres) and self.count % 10 == 0:
                database.ask(host, "checkpoint", 3)


def check_all_pages(shop: Shop) -> None:
    database, host = shop.database, shop.holder()
    if isinstance(database, Postgres):
        assert database.ask(host, "show data_checksums") == ["on"]
        where = ["--host", host.uplink.address, "--port", str(PORT), "--username", "postgres", "postgres"]
        assert not run(f"{programs()}/pg_amcheck", "--install-missing", "--heapallindexed", "--parent-check", *where)
        assert database.ask(host, "select sum(checksum_failures) from pg_stat_database") == ["0"]
    assert database.ask(host, "select count(*) || ' ' || sum(balance) from accounts") == [f"{ACCOUNTS} 0"]


@pytest.mark.parametrize("track_blocks", [False, True], ids=["default", "track_blocks"])
@pytest.mark.parametrize("database", [Postgres(), SQLite()], ids=["postgres", "sqlite"])
def test_failovers_under_load(database: Database, track_blocks: bool) -> None:
    """after each of ten power cuts of the holder, the database finds no damage in the copy that has taken over"""
    mount_tracefs()
    chance = random.Random(1)
    with running(database, **({"track_blocks": True} if track_blocks else {})) as shop:
        for statement in TABLE:
            database.ask(shop.holder(), statement, PATIENCE)
        transfers = Transfers(shop)
        with repeating(transfers.transfer, 0.1):
            for number in range(1, (OPTIONS.times or 10) + 1):
                holder, enough = shop.holder(), transfers.count + 20
                # A new holder compares everything first, so only later refreshes depend on what it has tracked.
                shop.copied(PATIENCE)
                until("the load runs", lambda enough=enough: transfers.count >= enough, PATIENCE)
                for _ in range(2):
                    _, safe = shop.copied(PATIENCE)
                assert traces_blocks(holder) == track_blocks
                assert not shop.has(holder, "missed-write")

                # Any moment of a refresh, or between two.
                time.sleep(chance.uniform(0, 5))
                cut_power(holder)
                shop.fails_over(holder)
                shop.check(safe)
                check_all_pages(shop)
                report(f"transfers until failover {number}", str(transfers.count))

                boot(holder)
                all_alive(*shop.hosts)
                until("the old holder has an older copy", lambda: shop.has(shop.holder(), "older-copy"))
                # Its copy counts as in use until its engine has said that the container is gone.
                until("the old holder has no replica", lambda: len(json.loads(shop.holder().ask("ps", "--json"))) == 1)
                shop.holder().ask("volume", "rm", "shop", "--older", "--now")

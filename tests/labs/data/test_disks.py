"""A database keeps its acknowledged rows and one writer while hosts lose power, half die, or return with old data."""

import os
import random
import time

import pytest

from harness.checks import Failure, report, until
from harness.disks.databases import Database, Postgres, SQLite
from harness.disks.hosts import DiskHost, boot, cut_power
from harness.disks.shop import VOLUME, WHOLE_ROWS, running
from harness.hosts import all_alive, output
from harness.options import OPTIONS, seeds

pytestmark = [
    pytest.mark.long,
    pytest.mark.docker,
    pytest.mark.packages("mkfs.ext4:e2fsprogs", "/usr/lib/postgresql/*/bin/initdb:postgresql"),
]
each_database = pytest.mark.parametrize("database", [Postgres(), SQLite()], ids=["postgres", "sqlite"])


@each_database
def test_power_cuts(database: Database) -> None:
    """a power cut of the holder loses only rows since the last copy, and one of all hosts loses none"""
    with running(database) as shop:
        holder, (_, safe) = shop.holder(), shop.copied()
        cut_power(holder)
        shop.fails_over(holder)
        shop.check(safe)
        boot(holder)
        all_alive(*shop.hosts)
        shop.copied()

        cut_power(*shop.hosts)
        boot(*shop.hosts)
        shop.check()


@each_database
def test_read_only_holder(database: Database) -> None:
    """the standby takes over while the holder's disk is read-only"""
    with running(database) as shop:
        holder, (standby, safe) = shop.holder(), shop.copied()
        holder.turn_read_only()
        shop.fails_over(holder)
        shop.names(standby, holder, "disk")
        shop.check(safe)


@each_database
def test_hung_holder(database: Database) -> None:
    """the standby takes over while the holder's disk hangs, and the old writer serves no more when the disk wakes"""
    with running(database) as shop:
        holder, (standby, safe) = shop.holder(), shop.copied()
        holder.hang()
        # The device counts each flush as a write, although nothing is written.
        holder.spawn("flusher", "sh", "-c", f"while sleep 3; do sync --file-system {holder.mount}; done")
        shop.fails_over(holder)
        shop.names(standby, holder, "disk")
        shop.check(safe)

        holder.thaw()
        until("the old holder knows of its older copy", lambda: shop.has(holder, "older-copy"))
        assert "MiB; once you need nothing from them, run `dunlin volume rm" in output(holder, "doctor")
        shop.check()


def test_full_holder() -> None:
    """a full disk stops no database that serves, and the standby takes over from one that it has crashed"""
    with running(database := Postgres()) as shop:
        # The rows of the next minutes fit into the new segment of the log.
        database.ask(shop.holder(), "select pg_switch_wal()")
        holder, (standby, safe) = shop.holder(), shop.copied()
        writer = shop.rows[-1].writer
        holder.fill()
        # Several leases long.
        time.sleep(45)
        assert database.ask(standby, "show cluster_name") == [writer]
        shop.names(standby, holder, "disk")

        with pytest.raises(Failure, match="No space left on device"):
            database.ask(standby, "select pg_logical_emit_message(true, 'lab', repeat('x', 1 << 24))")
        shop.fails_over(holder)
        shop.check(safe)


def test_move_from_full_disk() -> None:
    """a move takes every row from a full disk to the standby"""
    with running(SQLite(), "ask") as shop:
        holder, (standby, _) = shop.holder(), shop.copied()
        holder.fill()
        shop.names(standby, holder, "disk")
        standby.ask("volume", "move", "shop", "--node", standby.name)
        shop.check()
        assert shop.holder() is standby


def test_stopped_engine() -> None:
    """a restart of Docker causes no failover; if Docker stays away, the standby takes over with every row"""
    with running(Postgres()) as shop:
        holder, (standby, _) = shop.holder(), shop.copied()
        holder.stop_engine()
        holder.start_engine()
        shop.check()
        assert shop.holder() is holder

        holder.stop_engine()
        shop.fails_over(holder)
        shop.names(standby, holder, "engine")
        shop.check()


@pytest.mark.parametrize("fault", ["turn_read_only", "hang"])
def test_failing_standby(fault: str) -> None:
    """the third host gets the copy of a standby whose disk fails, and takes over with that standby's vote"""
    with running(SQLite()) as shop:
        holder, (standby, _) = shop.holder(), shop.copied()
        (third,) = set(shop.hosts) - {holder, standby}
        getattr(standby, fault)()
        shop.names(holder, standby, "disk")
        until("the third host has a copy", lambda: third.name in shop.copies(holder))
        _, safe = shop.copied()

        cut_power(holder)
        shop.fails_over(holder)
        assert shop.holder() is third
        shop.check(safe)


def test_reverted_holder() -> None:
    """with `auto`, a holder that returns from a snapshot before any takeover yields to the newer copy"""
    with running(SQLite()) as shop:
        shop.copied()
        snapshot = (holder := shop.holder()).snapshot()
        shop.serves()
        _, safe = shop.copied()
        cut_power(holder)
        holder.revert(snapshot)
        booted = time.time()
        boot(holder)
        shop.fails_over(holder)
        stale = [row for row in shop.since(booted) if row.writer.startswith(holder.name)]
        report("rows acknowledged on the old data", str(len(stale)))
        shop.check(safe)


def test_confirmed_revert() -> None:
    """with `ask`, a reverted holder waits until a person confirms it, and a rollback brings the newer copy back"""
    with running(SQLite(), "ask") as shop:
        _, before = shop.copied()
        snapshot = (holder := shop.holder()).snapshot()
        shop.serves()
        standby, safe = shop.copied()
        cut_power(holder)
        holder.revert(snapshot)
        boot(holder)
        all_alive(*shop.hosts)
        # Long enough for several refreshes, which must not happen.
        time.sleep(30)
        assert not shop.since(time.time() - 15), "the database serves old data"
        assert "volume promote" in output(standby, "status")

        holder.ask("volume", "promote", VOLUME, "--node", holder.name, "--force")
        reverted = {row.id for row in shop.check(before) if row.answered < safe}
        assert shop.holder() is holder and reverted
        shop.copied()
        assert "is kept for a day" in holder.ask("events")

        holder.ask("stop", "shop/db")
        holder.ask("rollback", VOLUME)
        holder.ask("start", "shop/db")
        shop.serves()
        assert reverted <= set(shop.database.ask(shop.holder(), WHOLE_ROWS))


def test_clone() -> None:
    """a copy of the holder's disk boots beside it with the same boot id: it never writes, and is an incident"""
    with running(SQLite()) as shop:
        holder, (standby, _) = shop.holder(), shop.copied()
        clone = shop.add_host("clone")
        clone.node = holder.node
        clone.revert(holder.snapshot())
        shop.serves()
        clone.power_on(holder.boot_id)
        clone.start()
        shop.start_client(clone)
        # Several leases, and restarts of the daemon that was superseded.
        time.sleep(45)
        shop.check()
        until("status reports the clone", lambda: shop.has(standby, "node-cloned"))

        cut_power(clone)
        _, safe = shop.copied()
        cut_power(holder)
        shop.fails_over(holder)
        shop.check(safe)


def test_three_failovers() -> None:
    """returned hosts become standbys again by themselves, and one command removes their older copies"""
    with running(SQLite()) as shop:
        for number in 1, 2, 3:
            holder, (standby, safe) = shop.holder(), shop.copied()
            if number == 3:
                assert shop.has(holder, "older-copy")
                holder.ask("volume", "rm", "shop", "--older")
                until("no older copy is left", lambda holder=holder: not shop.has(holder, "older-copy"))
                assert standby.name in shop.copies(holder)
            cut_power(holder)
            shop.fails_over(holder)
            shop.check(safe)
            boot(holder)
            all_alive(*shop.hosts)
        assert shop.has(shop.holder(), "failed-over")


@pytest.mark.also("cluster")
@pytest.mark.parametrize("seed", seeds(1))
def test_torture_with_volumes(seed: int) -> None:
    """seeded faults of one host's disk or power, at any moment of a refresh, and power cuts of all hosts"""
    chance = random.Random(seed)
    with running(Postgres() if seed % 2 else SQLite()) as shop:
        for _ in range(OPTIONS.times or 6):
            holder, (standby, safe) = shop.holder(), shop.copied(120)
            role = chance.choice(["holder", "holder", "standby"])
            host = holder if role == "holder" else standby
            fault = chance.choice([cut_power, DiskHost.turn_read_only, DiskHost.hang])
            time.sleep(chance.uniform(0, 5))
            report(f"{fault.__name__} of the {role}", host.name)
            fault(host)
            if host is holder:
                shop.fails_over(holder)
                shop.check(safe)
            else:
                shop.check()
            cut_power(*(each for each in (shop.hosts if chance.random() < 0.3 else [host]) if each.init))
            boot(*(each for each in shop.hosts if not each.init))
            all_alive(*shop.hosts)
            shop.check()


@pytest.mark.alone
def test_heavy_load() -> None:
    """ten minutes of heavy load on all processors and disks cause no failover, and lose no row"""
    with running(Postgres()) as shop:
        holder, _ = shop.holder(), shop.copied()
        seconds, begun = OPTIONS.seconds or 600, time.time()
        loads = []
        for host in shop.hosts:
            write = f"dd if=/dev/zero status=none of={host.mount}/load"
            loops = [f"{write}1 bs=1M count=200 conv=fsync", f"{write}2 bs=4k count=2000 oflag=dsync"]
            for loop in *loops, *[":"] * 4 * (os.cpu_count() or 1):
                loads.append(host.spawn("load", "timeout", str(seconds), "sh", "-ec", f"while :; do {loop}; done"))
        assert {load.wait() for load in loads} == {124}, "a load has ended before its time"
        report("rows acknowledged under load", str(len(shop.since(begun))))
        shop.serves()
        assert {row.writer.split()[0] for row in shop.rows} == {holder.name}, "the database has failed over"
        shop.check()

"""Exports stay whole, and a volume keeps one writer, while daemons, databases and disks fail."""

import contextlib
import itertools
import os
import random
import shutil
import signal
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from harness.checks import Failure, require, run, until
from harness.database import AS_POSTGRES, ROWS, Clients, Cluster, database, install, programs
from harness.options import OPTIONS


@pytest.fixture(scope="session")
def postgres() -> None:
    install()


def rows_of(archive: Path, clients: Clients) -> set[int] | None:
    """The rows of a database that is started from an archive; none if it does not start."""
    folder = archive.with_suffix("")
    folder.mkdir(mode=0o700)
    subprocess.run(["tar", "-xf", archive, "-C", folder], check=True)
    (folder / "postmaster.pid").unlink(missing_ok=True)
    run("chown", "-R", "postgres", str(folder))
    control = [*AS_POSTGRES, programs() / "pg_ctl", "-s", "-D", folder, "-l", archive.with_suffix(".log")]
    options = "-p 5433 -c listen_addresses=127.0.0.1 -c unix_socket_directories= -c fsync=off"
    try:
        if subprocess.run([*control, "-o", options, "start"], cwd=folder).returncode:
            return None
        rows = set(clients.ask(ROWS, host="127.0.0.1", port=5433))
        subprocess.run([*control, "-m", "immediate", "stop"], cwd=folder, check=True)
        return rows
    finally:
        shutil.rmtree(folder)


@pytest.mark.long
@pytest.mark.alone
def test_exports_with_faults(postgres: None) -> None:
    """Exports a small database while it or its daemon is killed, the daemon is frozen, or the disk fills."""
    archive, chance, rounds = OPTIONS.work / "copy.tar", random.Random(1), OPTIONS.times or 16
    shutil.chown(OPTIONS.work, "postgres")
    # The nodes share a small disk, and the export goes to another.
    work = OPTIONS.work = OPTIONS.work / "disk"
    run("mount", "--mkdir", "-t", "tmpfs", "-o", "size=2g", "disk", str(work))
    with database(gigabytes=0.03) as (cluster, clients):
        home = cluster.home()

        def kill_database() -> None:
            pid = (work / f"n{home}/volumes/shop/shop_data/postmaster.pid").read_text().split()[0]
            os.kill(int(pid), signal.SIGKILL)

        def fill_disk() -> None:
            with contextlib.suppress(OSError), (work / "ballast").open("wb") as ballast:
                os.posix_fallocate(ballast.fileno(), 0, shutil.disk_usage(work).free - 1_000_000)
            time.sleep(1)
            (work / "ballast").unlink()

        kinds = [kill_database, lambda: cluster.restart(home), lambda: cluster.freeze(home, 1.5), fill_disk]
        whole = broken = missing = 0
        for number in range(rounds):
            rows = set(clients.rows)
            with ThreadPoolExecutor() as pool:
                export = pool.submit(cluster.run, 3, "volume", "export", "shop/shop_data", "-o", str(archive))
                time.sleep(chance.uniform(0, 0.6))
                kinds[number % len(kinds)]()
            # Fails if the database stays paused.
            clients.longest(time.monotonic())
            if export.result().returncode == 0:
                found = rows_of(archive, clients)
                whole += 1
                broken += found is None
                missing += len(rows - found) if found else 0
            clients.ask("checkpoint")
        print(f"{rounds} exports under faults: {whole} ended with code 0; {broken} of those do not start")
        print(f"  acknowledged rows missing: {missing}; the database answered again after each")
        require(whole, "no export has succeeded")
        if broken or missing:
            raise Failure("a copy is damaged")


@pytest.mark.long
def test_one_writer(postgres: None) -> None:
    """The host of a volume dies, or its daemon alone dies or freezes: no two replicas write at once."""
    work = OPTIONS.work
    cluster = Cluster()
    seen = work / "writes"
    loop = f"while sleep 0.05; do echo $$ >>log; echo $$ >>{seen}; done"
    (work / "run").write_text(f'cd "$DUNLIN_VOLUME_SHOP_DATA"; {loop}')
    (work / "compose.yaml").write_text(f"""name: shop
services:
  db:
    command: [sh, {work}/run]
    volumes: ["data:/data"]
    x-dunlin:
      runtime: process
      singleton: {{voters: [{cluster.ids()}]}}
      # Its finished run mounts the volume too, and must not prevent a failover.
      hooks: {{pre_deploy: {{command: "true"}}}}
volumes:
  data: {{x-dunlin: {{standby: {{copies: 2, every: 5s, failover: auto}}}}}}
""")
    cluster.ask(1, "deploy", "--timeout", "120s")

    def turns() -> list[str]:
        return [pid for pid, _ in itertools.groupby(seen.read_text().split())]

    rounds = OPTIONS.times or 9
    for number in range(rounds):
        until("there are two copies", lambda: cluster.run(3, "volume", "ls").stdout.count("standby copy") == 2, 120)
        home, before = cluster.home(), len(turns())
        daemon = cluster.hosts[home].daemon
        if number % 3 == 0:
            cluster.hosts[home].power_off()
        else:
            daemon.send_signal(signal.SIGKILL if number % 3 == 1 else signal.SIGSTOP)
        until("another host writes", lambda before=before: len(turns()) > before)
        if number % 3 == 2:
            daemon.send_signal(signal.SIGCONT)
        else:
            cluster.start(home)
        remove = ("volume", "rm", "shop/shop_data", "--node", f"n{home}", "--now")
        until("the old data is removed", lambda remove=remove: cluster.run(3, *remove).returncode == 0)
    overlaps = len(turns()) - len(set(turns()))
    print(f"{rounds} faults of the host with the data: {len(turns())} writers, {overlaps} overlaps")
    if overlaps:
        raise Failure("two replicas wrote at once")

"""A project with rows and uploaded files loses hosts."""

import contextlib
import itertools
import json
import os
import random
import re
import shlex
import statistics
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from harness.checks import Failure, report, require, run, until
from harness.forge import ADDRESS, TOKEN, URL, Forge
from harness.hosts import Host, all_alive, beside, found, home, public, speed_up
from harness.images import form, load_postgres
from harness.losses import copied_since, cut_power, homes, risks
from harness.network import internet
from harness.options import OPTIONS, TOP

PAGE = TOP / "docs/start/production.md"

COMPOSE = """x-dunlin:
  standby: {every: 10s, failover: auto}
  backup_before_update: true
services:
  web:
    build: .
    environment: {PGHOST: db, PGUSER: postgres, PGPASSWORD: "${PASSWORD}"}
    volumes: ["uploads:/uploads"]
    depends_on: [db]
    x-dunlin: {http: "shop.example.org:8000"}
  db:
    image: postgres:17
    environment: {POSTGRES_PASSWORD: "${PASSWORD}"}
    volumes: ["rows:/var/lib/postgresql/data"]
volumes:
  uploads:
  rows:
"""

# An upload is stored before its row, as applications do it.
SHOP = r"""#!/bin/sh -e
sql() { PGCONNECT_TIMEOUT=2 psql -qAt -c "$1"; }
printf 'Content-Type: text/plain\r\n\r\n'
case $QUERY_STRING in
  rows) sql 'create table if not exists orders (id int)'; sql 'select id from orders' ;;
  files) cd /uploads; busybox find . -type f -size +0 | busybox cut -c3- ;;
  *) head -c 20000 /dev/urandom >"/uploads/$QUERY_STRING"; sql "insert into orders values ($QUERY_STRING)" ;;
esac
echo done
"""
DATABASE = """FROM postgres:17
ENV PGDATA=/var/lib/postgresql/data/pg
STOPSIGNAL SIGINT
EXPOSE 5432
CMD busybox chown postgres /var/lib/postgresql/data; exec busybox start-stop-daemon -S -c 999:999 -x /entry
"""

# Appends each number to its volume, and then passes it on through a pipe: the database is never ahead of the files.
WRITER = """
import os, signal, sys, time
def end(*_):
    while os.path.exists(sys.argv[2] + ".held"):
        time.sleep(0.05)
    os._exit(0)
signal.signal(signal.SIGTERM, end)
role, pipe = sys.argv[1], os.open(sys.argv[2], os.O_RDWR | (os.O_NONBLOCK if sys.argv[1] == "web" else 0))
folder = next(value for name, value in os.environ.items() if name.startswith("DUNLIN_VOLUME_"))
with open(folder + "/lines", "ab", 0) as file:
    while role == "db":
        file.write(os.read(pipe, 20))
    while True:
        file.write(line := b"%19d\\n" % time.time_ns())
        try:
            os.write(pipe, line)
        except BlockingIOError:
            pass
        time.sleep(0.005)
"""

HELPER = """#!/bin/sh
echo '{"Username": "cloud", "Secret": "expiring"}'
"""


def pause_of_backup(host: Host, project: str) -> str:
    said = host.sh(f"{OPTIONS.binary} --host {host.api} backup run {project} 2>&1 || echo FAILED")
    require("FAILED" not in said, said)
    return str(re.findall(r"paused for ([\d.]+ s)", said)[0])


def project(edition: int) -> str:
    def service(name: str, volume: str, node: str) -> dict[str, object]:
        return {
            "command": [sys.executable, "-c", WRITER, name, str(OPTIONS.work / "pipe")],
            "environment": {"EDITION": str(edition)},
            "user": "root",
            "volumes": [f"{volume}:/data"],
            "deploy": {"placement": {"constraints": [f"node.hostname!={node}"]}},
            "x-dunlin": {"runtime": "process"},
        }

    volumes = dict.fromkeys(["files", "rows"], {"x-dunlin": {"standby": {"every": "5s"}}})
    services = {"web": service("web", "files", "two"), "db": service("db", "rows", "one")}
    return json.dumps({"x-dunlin": {"backup_before_update": True}, "services": services, "volumes": volumes})


def last_row(files: Host, rows: Host, before: float = float("inf")) -> float:
    """The time of the last row, once it is clear that each row has its file."""

    def read(host: Host, name: str) -> set[int]:
        lines = (OPTIONS.work / f"{host.name}/volumes/p/p_{name}/lines").read_text().split()
        return {int(line) for line in lines if int(line) / 1e9 < before}

    written = read(rows, "rows")
    require(not (lacking := written - read(files, "files")), f"{len(lacking)} rows have no file")
    return max(written) / 1e9


@pytest.mark.quick
def test_split() -> None:
    """a project on two hosts is saved, rolled back, promoted and recovered as of one moment"""
    (helper := OPTIONS.work / "docker-credential-cloud").write_text(HELPER)
    helper.chmod(0o755)
    os.environ["PATH"] += f":{OPTIONS.work}"
    one = home("one", "port-restricted")
    two, three, new = (beside(one, name) for name in ("two", "three", "new"))
    found(one)
    for host in two, three:
        host.start("--join", one.ask("ticket").split()[-1])
    all_alive(one, two, three)
    os.mkfifo(OPTIONS.work / "pipe")
    one.ask("cordon", "three")
    one.compose(project(1))
    one.ask("uncordon", "three")
    until("the risks are listed", lambda: risks(two) == {"one-admin", "loose-cluster", "no-backup", "no-receiver"})
    file, store = OPTIONS.work / "recovery.json", str(OPTIONS.work / "store")
    setup = ["setup", "--user", "ann", "--panel", "panel.test", "--address", "192.168.1.50"]
    one.ask(*setup, "--backups", store, "--recovery-file", str(file))
    run("cp", "-a", store, store := store + "-moved")
    one.ask("backup", "target", "update", "offsite", store)
    one.ask("setup", "--recovery-file", str(file))
    require(store in (first := file.read_text()), "the recovery file has the former address")
    one.ask(*setup, "--backups", store, "--recovery-file", str(file))
    require(file.read_text() == first and file.stat().st_mode & 0o077 == 0, "the recovery file has changed, or is open")
    until("only the risk of alerts is left", lambda: risks(two) == {"no-receiver"})

    # Each host leads one of these backups.
    with ThreadPoolExecutor() as pool:
        pauses = list(pool.map(pause_of_backup, [one, two], ["p/p_files", "p/p_rows"]))
    report("pauses of a project on two hosts", ", ".join(pauses))
    one.ask("stop", "p/web")
    one.refuses("nothing was restored", "backup", "restore", "p")
    one.ask("stop", "p")
    one.ask("backup", "restore", "p")
    last_row(one, two)
    one.ask("start", "p")

    one.compose(project(2))
    updated = time.time()
    until("the new version writes", lambda: last_row(one, two) > updated)
    one.compose(project(2) + "\n# a comment")
    one.refuses("would change no service", "project", "rollback", "p", "--data", "--yes")
    one.ask("project", "rollback", "p")
    one.refuses("gives up the writes", "project", "rollback", "p", "--data")
    asked = time.time()
    two.ask("project", "rollback", "p", "--data", "--yes")
    require(last_row(one, two, asked) < updated, "rows of the new version are left")
    require('"EDITION": "1"' in one.ask("inspect", "p/db", "--json"), "the new version runs")
    interrupt_rollback(one, two, three)

    begun = time.time()
    until("both volumes have fresh copies", lambda: copied_since(three, begun))
    three.ask("stop", "p/web", "--detach")
    one.power_off()
    until("the host is lost", lambda: three.nodes()["one"]["state"] == "down")
    three.ask("volume", "promote", "p")
    require(homes(three) == {"three"}, "a part of the project was not promoted")
    last_row(three, three)
    require("older-copy" in risks(three), "the writes that only `two` has are not named")
    three.ask("start", "p")
    recover(three, [two], new, str(file))


def interrupt_rollback(one: Host, two: Host, three: Host) -> None:
    def database_has(*texts: str) -> bool:
        said = two.ask("inspect", "p/db", "--json")
        return all(text in said for text in texts)

    one.compose(project(3))
    until("the update has arrived", lambda: database_has('"EDITION": "3"'))
    words = "project", "rollback", "p", "--data", "--yes"
    client = two.spawn("commands", OPTIONS.binary, "--host", two.api, *words)
    until("the rollback stops the database", lambda: database_has('"running": false'))
    client.kill()
    until("the rollback ends without its client", lambda: database_has('"EDITION": "1"', '"running": true'))
    last_row(one, two, time.time())

    one.compose(project(4))
    until("the update has arrived", lambda: '"EDITION": "4"' in three.ask("inspect", "p/db", "--json"))
    # The replicas do not end while this file exists. Otherwise the rollback may be over before the power cut.
    (held := OPTIONS.work / "pipe.held").touch()
    three.spawn("commands", OPTIONS.binary, "--host", three.api, *words)
    until("the rollback stops the database", lambda: database_has('"running": false'))
    three.power_off()
    held.unlink()
    two.refuses("another node is rolling p back", *words)
    three.start()
    until("the interruption is named", lambda: "rollback-unfinished" in risks(two) & risks(one))
    clients = [host.spawn("commands", OPTIONS.binary, "--host", host.api, *words) for host in (one, two)]
    require([client.wait(120) for client in clients].count(0) == 1, "not exactly one of two rollbacks has succeeded")
    require(database_has('"EDITION": "1"', '"running": true'), "the repeated command has not finished the rollback")
    require("undoing" not in two.ask("config", "ls"), "the record of the rollback is left")
    last_row(one, two, time.time())


def recover(last: Host, others: list[Host], new: Host, file: str) -> None:
    last.refuses("gets no login", "login", "registry.test", "--helper", "absent")
    last.ask("login", "registry.test", "--helper", "cloud")
    last.ask("role", "set", "oncall", "logs")
    last.ask("user", "update", "ann", "--role", "oncall")
    token = last.ask("token", "create", "pipeline", "--role", "viewer").strip()
    last.ask("token", "create", "ended", "--role", "admin")
    last.ask("token", "rm", "ended")
    marks = OPTIONS.work / "marks"
    job = {
        "command": ["sh", "-c", f"echo ran >>{marks}"],
        "user": "root",
        "x-dunlin": {"runtime": "process", "job": {}},
    }
    (seed := OPTIONS.work / "seed.json").write_text(json.dumps({"name": "seed", "services": {"once": job}}))
    last.ask("deploy", "--file", str(seed))
    until("the job has ended", lambda: "succeeded" in last.ask("job", "ls"))
    last.ask("backup", "run", "p")
    last.ask("stop", "p/web", "--detach")
    found(new)
    saved = time.time()
    new.ask("backup", "recover", "--file", file, "--dry-run")
    require("offsite" not in new.ask("backup", "target", "ls"), "a dry run has added the target")
    new.refuses("192.168.1.50 is in use", "backup", "recover", "--file", file)
    new.refuses("recovery of this cluster is not finished", "status")
    for host in last, *others:
        host.power_off()
        host.ip("link set wan down")
    new.ask("backup", "recover", "--file", file)
    # The one new host has the data, and the folder with its backups.
    require(risks(new) == {"no-receiver", "one-copy"}, f"risks are left: {risks(new)}")
    last_row(new, new, saved)
    require("registry.test" in new.ask("login", "--list"), "the helper's login has not come back")
    require("oncall" in new.ask("user", "ls"), "the user has not come back with her role")
    require(new.ask("token", "ls", "--quiet").split() == ["pipeline"], "other tokens have come back")
    call = f"curl -skf --connect-to ::192.168.1.50 -H 'Authorization: Bearer {token}' https://panel.test/v1/nodes"
    until("the old token works at the old address", lambda: new.router.sh(call))
    require("succeeded" in new.ask("job", "ls") and marks.read_text() == "ran\n", "the finished job has run again")
    new.ask("logout", "registry.test")
    new.ask("backup", "recover", "--file", file)
    require("registry.test" not in new.ask("login", "--list"), "a further recovery has undone the logout")


@pytest.mark.long
def test_unsaved() -> None:
    """settings that no target takes are reported until they are saved"""
    speed_up(60)
    found(host := public("one"))
    host.ask("backup", "target", "add", "offsite", str(store := OPTIONS.work / "store"))
    moved = store.rename(OPTIONS.work / "unplugged")
    host.compose("services: {web: {command: [sleep, '999'], x-dunlin: {runtime: process}}}")

    def is_reported() -> bool:
        return "would lack settings" in host.sh(f"{OPTIONS.binary} --host {host.api} status || true")

    until("the failure is reported", is_reported)
    moved.rename(store)
    until("the report ends", lambda: not is_reported())


@pytest.mark.long
@pytest.mark.also("images")
def test_renewal(forge: Forge) -> None:
    """a node stores the next token of a credential helper by itself"""
    (helper := OPTIONS.work / "docker-credential-cloud").write_text(HELPER.replace("expiring", TOKEN))
    helper.chmod(0o755)
    os.environ["PATH"] += f":{OPTIONS.work}"
    speed_up(60)
    found(host := public("one"))
    begun = time.monotonic()
    host.ask("login", ADDRESS, "--helper", "cloud")
    helper.write_text(helper.read_text().replace("cloud", "next"))
    until("the login is renewed", lambda: "docker-credential-cloud" in host.ask("audit"))
    # Three minutes have become three seconds.
    require(time.monotonic() - begun > 3, "a fresh login is renewed")
    helper.write_text(helper.read_text() + f"echo >>{OPTIONS.work}/asked\n")
    until("the helper is asked again", lambda: len((OPTIONS.work / "asked").read_text()) > 2)
    require(host.ask("audit").count("docker-credential-cloud") == 1, "the same login is stored again")
    helper.write_text("#!/bin/sh\necho the session has expired >&2; exit 1\n")
    host.refuses("the session has expired", "login", ADDRESS, "--helper", "cloud")


def ask_shop(host: Host, query: object) -> set[int]:
    address = f"https://shop.example.org/cgi-bin/shop?{query}"
    words = run("curl", "-skf", "-m3", "--connect-to", f"::{host.uplink.address}", address).split()
    require(words[-1:] == ["done"], f"the shop answers {words[-9:]}")
    return set(map(int, words[:-1]))


@contextlib.contextmanager
def ordering(host: Host, numbers: Iterator[int]) -> Iterator[dict[int, float]]:
    """Places orders, and records when each was acknowledged."""
    done, acknowledged = threading.Event(), {}

    def order() -> None:
        while not done.wait(0.05):
            with contextlib.suppress(Failure):
                ask_shop(host, number := next(numbers))
                acknowledged[number] = time.time()

    (thread := threading.Thread(target=order)).start()
    try:
        yield acknowledged
    finally:
        done.set()
        thread.join()


def rows_with_files(host: Host) -> set[int]:
    until("the site answers", lambda: ask_shop(host, "rows") is not None, 180)
    rows = ask_shop(host, "rows")
    require(not (lacking := rows - ask_shop(host, "files")), f"the rows {lacking} have no file")
    return rows


def install(*names: str) -> list[Host]:
    """Stands for the page's `install` and `add`, which the lab `package` runs on clean hosts."""
    hosts = [public(name) for name in names]
    form(hosts, hosts)
    # The recovered cluster needs the very same image, as a registry would give it.
    if not (image := OPTIONS.work / "database.tar").exists():
        load_postgres(hosts[:1])
        run("docker", "--host", hosts[0].engine, "build", "--tag", "postgres:17", "-", stdin=DATABASE)
        hosts[0].docker("save", "--output", str(image), "postgres:17")
    for host in hosts:
        host.docker("load", "--input", str(image))
    return hosts


def follow_page(forge: Forge) -> Callable[[Host, str], None]:
    """Commits the shop. Returns a function that runs one of the page's commands, with the lab's addresses."""
    text = PAGE.read_text()
    (forge.folder / "shop").write_text(SHOP)
    (forge.folder / "shop").chmod(0o755)
    recipe = 'FROM postgres:17\nCOPY shop /www/cgi-bin/\nSTOPSIGNAL SIGKILL\nCMD ["httpd", "-fp8000", "-h/www"]\n'
    forge.commit({"compose.yaml": COMPOSE, "Dockerfile": recipe})
    os.chdir(OPTIONS.work)
    Path("token").write_text(TOKEN)
    Path("prod.env").write_text("PASSWORD=sesame\n")
    for example, real in {
        "https://ntfy.sh/TOPIC": f"http://{ADDRESS}/alerts --acme-directory https://{ADDRESS}/acme",
        "s3:https://BUCKET.HOST/dunlin": str(OPTIONS.work / "store"),
    }.items():
        text = text.replace(example, real)

    def command(host: Host, start: str) -> None:
        words = shlex.split(re.findall(rf"^dunlin ({start} .*)", text, re.MULTILINE)[0])
        started = host.spawn("commands", OPTIONS.binary, "--host", host.api, *words)
        require(started.wait(600) == 0, f"`{start}` has failed")

    return command


def fail_over(hosts: list[Host], numbers: Iterator[int], delay: float) -> tuple[float, float]:
    """Cuts the power of the host with the data. Returns the seconds of the outage, and of the lost orders."""
    (name,) = homes(hosts[0])
    lost, entry, _ = sorted(hosts, key=lambda host: host.name != name)
    before, begun = rows_with_files(entry), time.time()
    with ordering(entry, numbers) as acknowledged:
        until("both volumes have fresh copies", lambda: copied_since(entry, begun), 120)
        time.sleep(delay)
        cut_power(lost)
        cut = time.time()
    rows = rows_with_files(entry)
    outage, loss = time.time() - cut, cut - min([cut, *(at for one, at in acknowledged.items() if one not in rows)])
    require(acknowledged and before <= rows, "no order was taken, or earlier ones are lost")
    # A copy counts once it has arrived, so the interval of 10 s grows by one transfer.
    require(loss < 20, f"the orders of {loss:.0f} s are lost")
    lost.start_engine()
    lost.start()
    all_alive(*hosts)
    until("the older copies are named", lambda: "older-copy" in risks(entry))
    until("they are removed", lambda: entry.ask("volume", "rm", "shop", "--older"))
    until("their risk has ended", lambda: "older-copy" not in risks(entry))
    return outage, loss


@pytest.mark.long
@pytest.mark.docker
@pytest.mark.also("git")
@pytest.mark.packages("/usr/lib/postgresql/*/bin/initdb:postgresql")
def test_site(forge: Forge) -> None:
    """a shop from git, set up as in docs/start/production.md, outlasts three power cuts and the loss of all hosts"""
    command, numbers, chance = follow_page(forge), itertools.count(1), random.Random(1)
    hosts = install("one", "two", "three")
    command(hosts[0], "setup")
    hosts[0].ask("git", "add", "shop", URL, "--token-file", "token", "--env-file", "prod.env")
    until("the first copies end the last risk", lambda: not risks(hosts[0]))
    results = [fail_over(hosts, numbers, chance.uniform(1, 10)) for _ in range(OPTIONS.times or 3)]
    for what, all_cuts in zip(("until the site answers", "of lost orders"), zip(*results, strict=True), strict=True):
        figures = f"{statistics.median(all_cuts):.1f} s, {max(all_cuts):.1f} s"
        report(f"time {what}: median, worst of {len(all_cuts)}", figures)

    saved = rows_with_files(hosts[0])
    with ordering(hosts[0], numbers):
        report("pause of a backup", pause_of_backup(hosts[0], "shop"))
        for host in hosts:
            cut_power(host)
    # Without its git server, the site needs the saved image.
    internet().ip(f"addr del {ADDRESS}/32 dev lo")
    new, begun = install("four", "five", "six")[0], time.time()
    command(new, "backup recover")
    report("from the recovery file to the site", f"{time.time() - begun:.0f} s")
    require(saved <= rows_with_files(new), "saved orders are lost")
    require("ann" in new.ask("user", "ls") and risks(new) <= {"one-copy"}, "the recovery is not whole")
    until("the new copies end the last risk", lambda: not risks(new))

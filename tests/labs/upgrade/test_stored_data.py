"""The data that each release has stored opens whole. No old program is needed.

`released/COMMIT.tar.gz` has the data directories of three nodes of that release, the files that were deployed, and
what the release's own lists printed (`was-COMMAND.json`). `released/make` writes such an archive. Its keys belong to
these test clusters alone.
"""

import json
import os
import time
from pathlib import Path

import pytest

from harness.checks import require, run, until
from harness.clocks import DAY, Clock
from harness.hosts import Host, all_alive, all_output
from harness.options import OPTIONS

ARCHIVES = sorted(Path(__file__).with_name("released").glob("*.tar.gz"))

# The fields of each list that come from stored data. A release's archive may lack a list or a field.
STORED_FIELDS = {
    "ls": ["service", "mode", "job", "project", "running", "wanted", "command", "ports", "revision"],
    "nodes": ["id", "name", "role", "availability", "labels"],
    "history web": ["aspect", "at", "author", "revision", "current"],
    "job ls": ["service", "schedule"],
    "volume ls": ["volume", "used_by"],
    "secret ls": ["name", "version", "content", "updated"],
    "config ls": ["name", "version", "content", "updated"],
    "backup ls": ["volume", "id", "target", "at", "files", "bytes"],
    "backup target ls": ["name", "address"],
    "user ls": ["id", "name", "role", "created_at"],
    "token ls": ["id", "name", "role", "expires_at"],
    "queue ls": ["name", "settings"],
    "project ls": ["project", "services"],
    "webhook ls": None,
    "role ls": None,
    "namespace show team": None,
}


def printed(command):
    file = OPTIONS.work / f"was-{command.replace(' ', '-')}.json"
    return json.loads(file.read_text()) if file.exists() else None


def contains(new, old):
    """Later releases may add fields and rows."""
    if isinstance(old, dict):
        return isinstance(new, dict) and all(contains(new.get(key), value) for key, value in old.items())
    if isinstance(old, list):
        return isinstance(new, list) and all(any(contains(row, wanted) for row in new) for wanted in old)
    return new == old


def start_cluster(archive):
    run("tar", "--extract", "--file", str(archive), "--directory", str(OPTIONS.work))
    if (folders := OPTIONS.work / "srv").exists():
        run("mount", "--bind", str(folders), "/srv")
    # The nodes' certificates expire, and a maintenance window opens each week. So the daemons live ten minutes
    # after the archive was made.
    made = max(replica["since"] for replica in printed("ps")) / 1000
    clock = Clock("all")
    clock.set((made + 600 - time.time()) / DAY)
    hosts = [Host(name) for name in ("n1", "n2", "n3")]
    for number, host in enumerate(hosts, 1):
        host.inside = hosts[0].inside
        address = f"127.0.9.{number}"
        proxy = ["--http", f"{address}:8088", "--https", f"{address}:8444"]
        clock.start(host, "--advertise", address, "--port", "4700", *proxy)
    all_alive(*hosts)
    return hosts


def check_lists(host):
    for command, fields in STORED_FIELDS.items():
        if (old := printed(command)) is None:
            continue
        if fields:
            old = [{field: row[field] for field in fields if field in row} for row in old]
        new = json.loads(host.ask(*command.split(), "--json"))
        assert contains(new, old), f"`{command}` lists {new}, and listed {old}"


def services(host):
    return {row["service"]: row for row in json.loads(host.ask("ls", "--json"))}


def accept_folders(host):
    """A node that has recorded the disk of its folders notices that the archive was unpacked on another one."""
    until("the node misses the disk", lambda: "is another one" in all_output(host, "explain", "notes/app"))
    host.ask("stop", "notes")
    for path in "data", "app.ini", "conf":
        host.ask("volume", "create", "--force", f"notes/{path}")
    host.ask("start", "notes")


def rows(host, volume):
    host.ask("volume", "export", volume, "--output", file := str(OPTIONS.work / "export.tar"))
    return run("tar", "--extract", "--to-stdout", "--file", file, "--wildcards", "*rows").split()


@pytest.mark.also("data")
@pytest.mark.packages("faketime:faketime")
@pytest.mark.parametrize("archive", ARCHIVES, ids=lambda path: path.name.removesuffix(".tar.gz"))
def test_stored_data(archive):
    """a cluster of this release starts from its disks: lists, revisions, secrets, volumes and backups are whole"""
    # The services run `dunlin whoami`.
    (OPTIONS.work / "dunlin").symlink_to(OPTIONS.binary)
    os.environ["PATH"] = f"{OPTIONS.work}:{os.environ['PATH']}"
    host, other, _ = start_cluster(archive)
    if Path("/srv/notes/conf").exists():
        accept_folders(host)
    ready = {row["service"]: row["ready"] for row in printed("ls") if not row["job"]}

    def run_again():
        missing = [name for name, row in services(host).items() if row["ready"] < ready.get(name, 0)]
        require(not missing, "".join(all_output(host, "explain", name) for name in missing))
        return True

    until("all replicas run again", run_again)
    check_lists(host)

    script = "cat $DUNLIN_SECRETS_DIR/s1 $DUNLIN_CONFIGS_DIR/c1"
    assert other.ask("exec", "web", "--", "sh", "-c", script).split() == ["one", "conf"]

    # Each start of a database has appended a row.
    volumes = [row["volume"] for row in printed("volume ls") if row["volume"].endswith("_data")]
    assert volumes
    for volume in volumes:
        until(f"{volume} has its old row and a new one", lambda volume=volume: rows(host, volume) == ["kept"] * 2)

    if "notes/app" in ready:
        assert rows(host, "notes/data") == ["kept"]

    before = services(host)
    host.ask("deploy", "--file", str(OPTIONS.work / "compose.yaml"), "--only", "store", "--only", "nightly")
    after = services(host)
    assert {name: row["revision"] for name, row in after.items()} == {
        name: row["revision"] for name, row in before.items()
    }

    for backup in printed("backup ls") or []:
        if backup["volume"] == "old/old_data":
            host.ask("backup", "restore", "old/old_data", "--at", backup["id"], "--as", "old/restored")
            assert rows(host, "old/restored") == ["kept"]
            break

    if (OPTIONS.work / "state").exists():
        fresh = Host("fresh")
        fresh.start("--advertise", "127.0.0.1")
        until("a new cluster answers", fresh.nodes)
        export = [str(OPTIONS.work / "state"), "--passphrase-file", str(OPTIONS.work / "passphrase")]
        fresh.ask("state", "import", *export)
        assert services(fresh)["old/web"]["revision"] == before["old/web"]["revision"]

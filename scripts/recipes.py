"""The scenarios of `scripts/sites` that follow a guide with the files of its example, and then test its claims."""

import json
import os
import re
import shutil
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from batch import installed_files, running
from forge import ADDRESS, TOKEN, Forge
from guides import engines, resolve, with_libraries
from guides_runner import FENCE, TOP, Guide
from internet import OPTIONS, Host, cluster, public, report, require, run, until
from plugins import nodes_of

SEAWEEDFS = Path.home() / ".cache/dunlin/tools/seaweedfs"


def recipe(page: str, example: str, *hosts: Host) -> Guide:
    """A guide whose commands run in a copy of its example."""
    guide = Guide(f"guides/{page}", *hosts)
    shutil.copytree(TOP / "examples" / example, guide.folder, dirs_exist_ok=True)
    for words, shown in FENCE.findall(guide.page):
        if name := words.partition(" from ")[2]:
            require(shown in (TOP / name).read_text(), f"{page} differs from {name}")
    return guide


def curl(host: Host, *words: str) -> str:
    return run(*host.inside, "curl", "--noproxy", "*", "--silent", "--show-error", "--fail", "--max-time", "50", *words)


def function() -> None:
    """the example of a function falls asleep, and wakes for one request and for a burst at both nodes"""
    hosts = public("a"), public("b")
    files = {path for path in installed_files("python3") if not str(path).startswith("/usr/share/")}
    engines(*hosts, image="python:3.13-slim", files=files | with_libraries("/usr/bin/python3"))
    cluster(*hosts)
    guide = recipe("functions.md", "function", *hosts)

    def is_asleep() -> bool:
        return all("asleep" in host.ask("ps") and not host.docker("ps", "--quiet") for host in hosts)

    def greet(number: int) -> bool:
        answer = curl(hosts[number % 2], "-H", "Host: greet.internal", "-d", str(number), "http://127.0.0.1/")
        return answer == f"Hello, {number}!\n"

    guide.follow("## Call it")
    until("no container runs", is_asleep)
    guide.follow()
    until("the function sleeps again", is_asleep)
    with ThreadPoolExecutor(40) as pool:
        require(all(pool.map(greet, range(40))), "a request of the burst has got a wrong answer")
    until("the function sleeps again", is_asleep)
    begun = time.monotonic()
    require(greet(0), "the answer is wrong")
    report("a request to the sleeping function takes", f"{time.monotonic() - begun:.2f} s")


def two_clusters() -> None:
    """two clusters follow one repository, also after one was cut off, a change by hand and a bad commit"""
    forge = Forge("DNS:git.example.org")
    resolve("git.example.org", ADDRESS)
    hosts = east, west = public("east"), public("west")
    engines(*hosts, image="busybox:1.37")
    guide = recipe("two-clusters.md", "two-clusters", public("laptop"))
    guide.variables["laptop"]["DUNLIN_HOST"] = ""
    (guide.folder / "token").write_text(TOKEN)
    files = {name: (guide.folder / name).read_text() for name in ("compose.yaml", "www/index.html")}
    forge.commit(files, "Open the site")
    for host in hosts:
        host.start("--api-listen", api := f"{host.uplink.address}:7443")
        until("the node answers", host.nodes)
        ticket = json.loads(host.ask("user", "add", "ann", "--role", "admin", "--json"))["ticket"]
        code = guide.run("laptop", f"dunlin context add {host.name} --host tcp://{api} --ticket {ticket}")
        require(code == 0, guide.printed)

    def serves(host: Host, page: str) -> bool:
        return curl(host, "http://127.0.0.1:8080/") == page

    def has(host: Host, commit: str, state: str = "deployed") -> bool:
        return {commit[:10], state} <= set(host.ask("git", "ls").split())

    def count(host: Host) -> int:
        return len(running(host, "site/web"))

    guide.follow("## Change both")
    require((count(east), count(west)) == (2, 1), "the variable of one cluster has not taken effect there alone")
    for host in hosts:
        require(serves(host, files["www/index.html"]), f"{host.name} serves another page")
        host.ask("git", "update", "site", "--every", "10s", "--detach")

    commit = forge.commit({"www/index.html": "Open from 8 to 6.\n"}, "Open longer")
    until("both clusters have the commit", lambda: has(east, commit) and has(west, commit), 180)
    guide.follow("## Undo a change by hand")
    require(all(serves(host, "Open from 8 to 6.\n") for host in hosts), "a cluster serves the old page")

    west.uplink.cut()
    commit = forge.commit({"www/index.html": "Closed.\n"}, "Close")
    until("east has the commit", partial(has, east, commit), 180)
    require(serves(west, "Open from 8 to 6.\n"), "west does not go on while it is cut off")
    west.uplink.cut(False)
    until("west catches up", partial(has, west, commit), 240)

    west.ask("scale", "site/web=3")
    guide.follow()
    until("the change by hand is undone", lambda: count(west) == 1)

    commit = forge.commit({"compose.yaml": files["compose.yaml"].replace("httpd", "missing")}, "Break the site")
    for host in hosts:
        until(f"{host.name} reports the bad commit", partial(has, host, commit, "failed"), 180)
        require(serves(host, "Closed.\n"), f"the bad commit has broken {host.name}")


def install_seaweedfs() -> None:
    os.environ["PATH"] += f":{SEAWEEDFS}/bin"
    if not shutil.which("weed"):
        subprocess.run(["micromamba", "create", "-qy", "-p", SEAWEEDFS, "-c", "conda-forge", "seaweedfs"], check=True)


def start_bucket(guide: Guide) -> None:
    """Starts SeaweedFS with the keys of the example's settings."""
    keys = [{"accessKey": "ACCESS_KEY", "secretKey": "SECRET_KEY"}]
    identities = {"identities": [{"name": "lab", "credentials": keys, "actions": ["Admin", "Read", "Write", "List"]}]}
    (settings := OPTIONS.work / "s3.json").write_text(json.dumps(identities))
    (data := OPTIONS.work / "bucket").mkdir()
    OPTIONS.internet.ip(f"addr add {ADDRESS}/32 dev lo")
    # Debian's rclone fails if this is set.
    os.environ.pop("AWS_CA_BUNDLE", None)
    flags = f"-ip={ADDRESS} -dir={data} -s3 -s3.config={settings} -master.volumeSizeLimitMB=16 -volume.max=20"
    OPTIONS.internet.spawn("weed", "weed", "server", *flags.split())
    remotes = guide.folder / "rclone.conf"
    remotes.write_text(remotes.read_text().replace("https://s3.example.org", f"http://{ADDRESS}:8333"))
    until("SeaweedFS listens", lambda: OPTIONS.internet.connect(8333, ADDRESS), 120)
    until("the bucket exists", lambda: run("rclone", "--config", str(remotes), "mkdir", "store:uploads") == "")


def with_own_folders(name: str) -> Host:
    """A host whose rclone and Docker meet at their usual paths, without seeing those of other hosts."""
    host = public(name)
    script = f"""mount --make-rshared /
        for at in /run/docker /run/{name} /var/cache /var/lib; do mount --mkdir -t tmpfs own $at; done
        mkdir /run/{name}/upper /run/{name}/work
        mount -t overlay own -o lowerdir=/etc,upperdir=/run/{name}/upper,workdir=/run/{name}/work /etc
        exec sleep infinity"""
    holder = host.spawn(name, "unshare", "--mount", "sh", "-ec", script)
    until("the folders are mounted", lambda: Path(f"/proc/{holder.pid}/comm").read_text() == "sleep\n")
    # Without a working folder of its own, nsenter would change to the root.
    host.inside += [f"--mount=/proc/{holder.pid}/ns/mnt", f"--wdns={OPTIONS.work}/page"]
    return host


def start_unit(host: Host) -> subprocess.Popen[bytes]:
    unit = host.sh("cat /etc/systemd/system/rclone.service")
    *before, command = re.findall(r"^ExecStart(?:Pre)?=-?(.*)$", unit, re.MULTILINE)
    driver = host.spawn(f"{host.name}-rclone", "sh", "-c", "; ".join([*before, f"exec {command}"]))
    until("the driver listens", lambda: "rclone.sock" in host.sh("ss -Hlx"))
    return driver


def shared_volume() -> None:
    """replicas on two hosts share a bucket of SeaweedFS through rclone, and outlive a crash of rclone and a host"""
    hosts = {name: with_own_folders(name) for name in "abc"}
    guide = recipe("shared-volumes.md", "shared-volume", *hosts.values())
    start_bucket(guide)
    for name in "bc":
        require(guide.run(name, guide.left[0].text) == 0, guide.printed)
    guide.follow("Then start the driver")
    drivers = {name: start_unit(host) for name, host in hosts.items()}
    engines(*hosts.values(), image="busybox:1.37")
    cluster(*hosts.values())
    guide.follow()
    hosts["a"].ask("down", "gallery", "--volumes", "--yes")
    hosts["a"].ask("deploy", str(guide.folder / "compose.yaml"))
    first, second = (hosts[nodes_of(hosts["a"], "gallery/web")[slot]] for slot in (0, 1))
    require(first is not second, "both replicas are on one host")

    def is_stored(name: str) -> bool:
        return run("rclone", "--config", str(guide.folder / "rclone.conf"), "cat", f"store:uploads/{name}") == "hello\n"

    def inside(script: str) -> list[str]:
        return ["exec", "gallery/web.0", "--", "sh", "-c", script]

    def reads_and_writes(name: str) -> bool:
        second.ask(*inside(f"cp /uploads/note.txt /uploads/{name}"))
        return is_stored(name)

    require(is_stored("note.txt"), "the file is not in the bucket, or `down --volumes` has deleted it")
    second.refuses("", *inside("echo more >>/uploads/note.txt"))
    require(is_stored("note.txt"), "an append has damaged the file")

    drivers[first.name].kill()
    drivers[first.name].wait()
    start_unit(first)
    took = until("the replica has a new mount", partial(reads_and_writes, "crash"), 120)
    report("rclone crashes until its replica reads and writes", f"{took:.0f} s")
    first.power_off()
    took = until("the replica runs elsewhere", partial(reads_and_writes, "loss"), 120)
    report("a host is lost until its replica reads and writes", f"{took:.0f} s")

    OPTIONS.internet.nft("table inet away { chain c { type filter hook input priority 0; tcp dport 8333 reject; }; }")
    writer = second.spawn("writer", OPTIONS.binary, "--host", second.api, *inside("echo hello >/uploads/late"))
    time.sleep(5)
    require(writer.poll() is None, "a write has ended while the bucket was unreachable")
    OPTIONS.internet.nft("delete table inet away")
    until("the write arrives", lambda: writer.poll() == 0 and is_stored("late"))

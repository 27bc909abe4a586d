"""Volumes that a driver of Docker keeps. The driver is rclone, on a folder."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from harness.checks import require, until
from harness.hosts import Host, all_alive, with_own_folders
from harness.images import engines
from harness.options import OPTIONS

RCLONE = ["rclone", "serve", "docker", "--cache-dir", "/var/cache/rclone"]

# A driver that mounts nothing, and hands out a folder of the host, whose path may contain the volume's name.
FOLDERS = """
import json, os, socketserver, sys
from http.server import BaseHTTPRequestHandler
known = set()
class Driver(BaseHTTPRequestHandler):
    def do_POST(self):
        name = (json.loads(self.rfile.read(int(self.headers.get("Content-Length", 0))) or "{}") or {}).get("Name")
        known.update([name] if self.path.endswith("Create") else [])
        volume = {"Name": name, "Mountpoint": sys.argv[1].format(name=name)}
        if self.path.endswith("Create"):
            os.makedirs(volume["Mountpoint"], exist_ok=True)
        answer = {"Implements": ["VolumeDriver"], "Capabilities": {"Scope": "local"}, "Volume": volume, **volume}
        is_unknown = self.path.endswith("Get") and name not in known
        self.send_response(500 if is_unknown else 200)
        self.end_headers()
        self.wfile.write(json.dumps({"Err": "no such volume"} if is_unknown else answer).encode())
    def log_message(self, *words): pass
os.makedirs("/run/docker/plugins", exist_ok=True)
socketserver.ThreadingUnixStreamServer("/run/docker/plugins/folders.sock", Driver).serve_forever()
"""


def start(host: Host, *more: str) -> None:
    """Starts a daemon that runs both containers and processes."""
    own = ["--name", host.name, "--data-dir", str(OPTIONS.work / host.name), "--api", host.api, "--no-mdns"]
    host.daemon = host.spawn(host.name, "env", f"DOCKER_HOST={host.engine}", OPTIONS.binary, "up", *own, *more)
    until("the node answers", host.nodes)


def prepare() -> tuple[Host, Path]:
    (OPTIONS.work / "page").mkdir(exist_ok=True)
    (share := OPTIONS.work / "share").mkdir()
    engines(host := with_own_folders("a"))
    start(host)
    return host, share


def write(name: str, service: dict[str, object], **volumes: object) -> str:
    file = OPTIONS.work / f"{name}.json"
    file.write_text(json.dumps({"name": name, "services": {"app": service}, "volumes": volumes}))
    return str(file)


def writer(name: str, **volumes: object) -> str:
    """A project that writes the file `name` into each of its volumes as soon as it starts."""
    script = "".join(f"echo hello >/{volume}/{name}; " for volume in volumes) + "exec sleep 1000"
    mounts = [f"{volume}:/{volume}" for volume in volumes]
    return write(
        name, {"image": "busybox", "init": True, "command": ["sh", "-c", script], "volumes": mounts}, **volumes
    )


def bucket(share: Path) -> dict[str, object]:
    return {"driver": "rclone", "driver_opts": {"remote": str(share), "allow_other": "true"}}


def output(host: Host, *words: str) -> str:
    done = subprocess.run([OPTIONS.binary, "--host", host.api, *words], capture_output=True, text=True)
    return f"{done.stdout}{done.stderr}exit {done.returncode}"


def stored(host: Host) -> set[str]:
    return {one["volume"] for one in json.loads(host.ask("volume", "ls", "--json"))}


@pytest.mark.long
@pytest.mark.docker
@pytest.mark.also("docker")
@pytest.mark.packages("rclone:rclone", "fusermount3:fuse3")
def test_driver_mounts() -> None:
    """a replica does not start while Docker cannot see its driver's mounts, and does with a driver of plain folders"""
    host, share = prepare()
    process: dict[str, object] = {"x-dunlin": {"runtime": "process"}}
    (script := OPTIONS.work / "folders.py").write_text(FOLDERS)
    host.ask("deploy", write("folders", {"command": [sys.executable, str(script), str(share)], **process}))
    host.ask("deploy", writer("plain", files={"driver": "folders"}))
    require((share / "plain").exists(), "the driver of plain folders has not got the file")

    host.ask("deploy", write("driver", {"command": RCLONE, **process}))
    host.refuses("does not see what the driver rclone mounts", "deploy", file := writer("web", files=bucket(share)))
    require(not host.sh("find /var/lib/docker-volumes -type f"), "a file has gone to the host's disk")
    require("rclone" not in host.sh("cat /proc/[0-9]*/mountinfo 2>/dev/null || true"), "the check has left a mount")

    host.ask("down", "driver")
    driver = host.spawn("rclone", *RCLONE)
    until("the replica starts by itself", (share / "web").exists, 180)
    host.ask("deploy", file)

    # The container exists by now, and is started again.
    host.ask("stop", "web")
    driver.terminate()
    driver.wait()
    host.ask("deploy", write("driver", {"command": RCLONE, **process}))
    host.refuses("does not see what the driver rclone mounts", "start", "web")
    host.ask("down", "web")

    # A driver on a port shows no process. Its file has another name, since Docker remembers the address of a driver.
    host.sh("mkdir -p /etc/docker/plugins; echo tcp://127.0.0.1:8787 >/etc/docker/plugins/port.spec")
    host.ask(
        "deploy", write("driver", {"command": [*RCLONE, "--socket-addr", "127.0.0.1:8787", "--no-spec"], **process})
    )
    file = writer("other", files={**bucket(share), "driver": "port"})
    host.refuses("does not see what the driver port mounts", "deploy", file)
    require(not host.sh("find /var/lib/docker-volumes -type f"), "a file has gone to the host's disk")


@pytest.mark.long
@pytest.mark.docker
def test_driver_names() -> None:
    """all nodes get the same data from a driver that goes by name"""
    one, share = prepare()
    engines(two := with_own_folders("b"))
    (script := OPTIONS.work / "folders.py").write_text(FOLDERS)
    drivers = [
        host.spawn(f"driver-{host.name}", sys.executable, str(script), f"{share}/{{name}}") for host in (one, two)
    ]

    def on(node: str, name: str, **options: object) -> str:
        service: dict[str, object] = {
            "image": "busybox",
            "init": True,
            "command": ["sh", "-c", f"echo {node} >>/files/{name}; exec sleep 1000"],
            "volumes": ["files:/files"],
            "deploy": {"placement": {"constraints": [f"node.hostname == {node}"]}},
        }
        return write(name, service, files={"driver": "folders", **options})

    def written(name: str) -> list[str]:
        return [file.read_text().replace("\n", "") for file in share.glob(f"*/{name}")]

    start(two, "--join", one.ask("ticket").split()[-1])
    all_alive(one, two)
    for node in "ab":
        one.ask("deploy", on(node, "new"))
    require(written("new") == ["ab"], f"the nodes have different data: {written('new')}")
    one.refuses("other-data", "deploy", on("b", "new", driver_opts={"size": "9"}))
    require(all(driver.poll() is None for driver in drivers), "a driver has ended")


@pytest.mark.long
@pytest.mark.docker
@pytest.mark.packages("rclone:rclone", "fusermount3:fuse3")
def test_driver_data() -> None:
    """no command takes a driver's volume for a node's data"""
    host, share = prepare()
    host.spawn("rclone", *RCLONE)
    memory = {"driver_opts": {"type": "tmpfs", "device": "tmpfs"}}
    saved = {**bucket(share), "x-dunlin": {"backup": {"schedule": "0 3 1 1 *"}}}
    host.ask("backup", "target", "add", "store", str(OPTIONS.work / "store"))
    host.refuses("no backup or standby copy", "deploy", writer("web", files=saved))
    host.ask("deploy", writer("web", files=bucket(share), memory=memory, own={}, moved={}))
    until("the node has only its own volumes", lambda: stored(host) == {"web/web_own", "web/web_moved"})

    host.ask("backup", "run", "web/moved")
    new = writer("web", files=bucket(share), memory=memory, own={}, moved=memory)
    host.refuses("other-data", "deploy", new)
    host.ask("deploy", new, "--accept", "other-data")
    listed, doctor = host.ask("volume", "ls"), output(host, "doctor")
    require("a driver (rclone) has" in listed and "a driver (tmpfs) has" in listed, listed)
    require(
        "keeps web/web_files" in doctor and "all of web/web_files" not in doctor and "no effect" not in doctor, doctor
    )

    host.ask("volume", "export", "web/own", "-o", archive := str(OPTIONS.work / "own.tar"))
    host.ask("stop", "web")
    for volume in "files", "web/memory", "web/web_moved":
        for words in (
            ("volume", "export", volume, "-o", archive),
            ("volume", "import", volume, "--force", "-i", archive),
            ("volume", "create", volume, "--force"),
            ("volume", "move", volume, "--node", "a"),
            ("volume", "promote", volume, "--force"),
            ("backup", "run", volume),
            ("backup", "restore", volume),
        ):
            host.refuses("through a driver", *words)
    host.refuses("through a driver", "volume", "rm", "web/files")
    host.ask("volume", "export", "web/moved", "--node", "a", "-o", archive)
    require(host.sh(f"tar -xOf {archive}") == "hello\n", "the data from before the driver is gone")
    host.ask("start", "web")

    said = output(host, "backup", "run", "web")
    require("web_files through a driver, so it is not saved" in said and said.endswith("exit 0"), said)
    require("web/web_own is in store" in said and said.count(" is in store") == 1, said)
    said = output(host, "down", "web", "--volumes", "--yes", "--now")
    require("web/web_files is kept, since a driver" in said and said.endswith("exit 0"), said)
    require((share / "web").exists() and not stored(host), "`down --volumes` has deleted the wrong data")

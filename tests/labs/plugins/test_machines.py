"""The example plugin that adds and removes machines."""

import os
import signal
import time
from pathlib import Path

import pytest

from harness.checks import require, run, until
from harness.guides import recipe
from harness.hosts import found, public
from harness.options import OPTIONS
from harness.plugins import SLEEP, project, said

COOL_DOWN = 5
WITH_VOLUME = """
services:
  db:
    command: sleep 999
    volumes: [data:/data]
    deploy: {placement: {constraints: [node.hostname==NODE]}}
    x-dunlin: {runtime: process}
volumes: {data: }
"""


@pytest.mark.long
@pytest.mark.also("manual")
def test_machines() -> None:
    """the example plugin adds machines up to its bound, and removes only empty ones without data"""
    guide = recipe("machines.md", "plugins/machines", host := public("web1"))
    guide.variables["web1"]["SOCKET"] = host.api.removeprefix("unix://")
    # The example's script keeps its machines in the daemon's home.
    os.environ |= {"HOME": str(OPTIONS.work), "PATH": f"{OPTIONS.work}/real:{os.environ['PATH']}"}
    (OPTIONS.work / "real").mkdir()
    (OPTIONS.work / "real/dunlin").symlink_to(OPTIONS.binary)
    folder: Path = OPTIONS.work / "dunlin-machines"
    found(host)
    cpus = host.nodes()["web1"]["capacity"]["cpu_millis"] / 1000

    def existing() -> set[str]:
        return {path.name for path in folder.glob("*")}

    def has(count: int) -> None:
        until(f"there are {count} machines", lambda: len(existing()) == count and host.alive() == {"web1", *existing()})

    def change(*options: str) -> None:
        host.ask("plugin", "set", "machines", *options)

    def alerts(text: str) -> None:
        until(f"an alert says '{text}'", lambda: text in said(host, "status"))

    def deploy(name: str, on: str, **keys: object) -> None:
        service = {"command": SLEEP, "deploy": {"placement": {"constraints": [f"node.hostname=={on}"]}}, **keys}
        host.ask("deploy", project(name, app=service))

    def stays(count: int, why: str) -> None:
        before = host.ask("logs", "machines/machines")
        time.sleep(2 * COOL_DOWN)
        require(len(existing()) == count and host.ask("logs", "machines/machines") == before, why)

    guide.follow("Now scale a service")
    change("measure=reserved", "window=1", f"cool_down={COOL_DOWN}", "patience=30")
    work = {"command": SLEEP, "deploy": {"replicas": 6, "resources": {"reservations": {"cpus": str(0.4 * cpus)}}}}
    host.ask("deploy", "--detach", project("shop", web=work))
    has(2)
    alerts("max allows no more than 2")
    first, second = sorted((path / "port").stat().st_mtime for path in folder.iterdir())
    require(second - first >= COOL_DOWN, f"two machines were added within {second - first:.1f} s")
    until("all replicas run", lambda: "6/6" in host.ask("ls"))

    host.ask("scale", "shop/web=1")
    has(0)
    require(set(host.nodes()) == {"web1"} and "1/1" in host.ask("ls"), "a removed machine has left a trace")
    guide.follow()

    print("  measured use counts too", flush=True)
    host.ask("down", "shop")
    change("max=1", "low=0", "high=1", "measure=both")
    has(1)
    change("measure=reserved")
    (name,) = existing()

    print("  a machine stays while it has a volume, a bind mount or backups", flush=True)
    host.compose(WITH_VOLUME.replace("NODE", name))
    host.ask("down", "p")
    change("low=40", "high=75")
    stays(1, "a machine with the only copy of a volume was touched")
    host.ask("backup", "target", "add", "near", f"node:{name}")
    host.ask("volume", "rm", "p/data", "--now")
    stays(1, "a machine with backups was touched")
    tied = {"placement": {"constraints": [f"node.id=={host.nodes()[name]['id']}"]}}
    deploy("tied", name, deploy=tied)
    host.ask("stop", "tied/app")
    host.ask("backup", "target", "rm", "near")
    stays(1, "a machine that a stopped service is tied to was touched")

    print("  a drain that cannot end is taken back", flush=True)
    deploy("pinned", name)
    change("patience=3")
    host.ask("down", "tied")
    alerts("no other node has taken its replicas")
    host.ask("plugin", "disable", "machines")
    until("the machine takes work again", lambda: host.nodes()[name]["availability"] == "active")
    host.ask("down", "pinned")
    stays(1, "a disabled plugin has acted")
    host.ask("plugin", "enable", "machines", "--yes")
    change("max=1", "measure=reserved", "window=1", f"cool_down={COOL_DOWN}", "patience=10")
    has(0)

    print("  a restarted plugin reports a dead machine, and destroys none that it cannot drain", flush=True)
    change("min=1")
    has(1)
    (name,) = existing()
    os.kill(int((folder / name / "pid").read_text()), signal.SIGKILL)
    until("the machine is down", lambda: host.nodes()[name]["state"] == "down")
    host.ask("restart", "machines/machines")
    change("min=0")
    alerts(f"{name} exists but takes no work")
    stays(1, "a machine that does not answer was touched")
    host.ask("node", "rm", name)
    run(str(guide.folder / "machine"), "remove", name)

    print("  bad options and a machine that does not join raise alerts", flush=True)
    change("max=many")
    alerts("must be a whole number")
    (folder / "silent").mkdir()
    change("min=3", "max=3")
    alerts("silent exists but takes no work")
    stays(1, "a machine was added although another has not joined")

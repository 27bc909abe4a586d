"""The guide to two clusters, with the files of its example."""

import json
from functools import partial

import pytest

from harness.checks import require, until
from harness.forge import ADDRESS, TOKEN, Forge
from harness.guides import curl, recipe
from harness.hosts import Host, public
from harness.images import engines
from harness.network import resolve
from harness.services import running


@pytest.mark.long
@pytest.mark.docker
@pytest.mark.also("manual")
def test_two_clusters(forge: Forge) -> None:
    """two clusters follow one repository, also after one was cut off, a change by hand and a bad commit"""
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
    guide.follow("## Revert a manual change")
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

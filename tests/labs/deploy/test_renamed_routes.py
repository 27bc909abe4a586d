"""A service that has left the file hands its routes over to the one that claims them."""

import contextlib
import http.client
import itertools
import json
from collections.abc import Iterator

import pytest

from harness.checks import repeating, require, run, until
from harness.hosts import Host, all_output, cluster, found, public
from harness.options import OPTIONS

SERVER = """import http.server as h, os, sys, time
class Page(h.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200); self.end_headers(); self.wfile.write(os.environ['PAGE'].encode())
time.sleep(2)
if os.environ['PAGE'] == 'broken': sys.exit(1)
h.ThreadingHTTPServer(('', int(os.environ['PORT'])), Page).serve_forever()"""


def write(**pages: str) -> str:
    """Writes a file whose services all have the host name shop.test, and take 2 s to start."""
    services = {
        name: {
            "command": ["python3", "-c", SERVER],
            "environment": {"PAGE": page},
            "expose": [80],
            "networks": {"default": {"aliases": ["site"]}},
            "x-dunlin": {"runtime": "process", "http": {"host": "shop.test", "plain": True}},
        }
        for name, page in pages.items()
    }
    file = OPTIONS.work / "compose.yaml"
    file.write_text(json.dumps({"name": "shop", "services": services}))
    return str(file)


def page(host: Host) -> str:
    """A request that has to wait for a replica counts as failed."""
    connection = http.client.HTTPConnection(host.uplink.address, timeout=1.5)
    with contextlib.closing(connection):
        connection.request("GET", "/", headers={"Host": "shop.test"})
        return connection.getresponse().read().decode()


@contextlib.contextmanager
def visited(hosts: list[Host], *expected: str) -> Iterator[None]:
    """Each proxy must give these pages in this order, and nothing else."""
    seen = {host.name: [page(host)] for host in hosts}

    def visit() -> None:
        for host in hosts:
            seen[host.name].append(page(host))

    with repeating(visit, 0.01):
        yield
    visit()
    for name, pages in seen.items():
        order = tuple(text for text, _ in itertools.groupby(pages))
        require(order == expected, f"{name} has answered {order}")


def has_entrances(host: Host, service: str) -> bool:
    """Whether the service has the route or the alias."""
    said = host.ask("inspect", "--json", f"shop/{service}")
    return '"shop.test"' in said or '"site"' in said


def post(host: Host) -> bool:
    """Deploys the file through the API. Returns whether that has changed anything."""
    curl = f"curl -sf --unix-socket {host.api.removeprefix('unix://')} --data-binary @- http://dunlin/v1/projects"
    return bool(json.loads(run("sh", "-c", f"tar -C {OPTIONS.work} -cf - compose.yaml | {curl}"))["changed"])


def services(host: Host) -> set[str]:
    return {one["service"].split("/")[-1] for one in json.loads(host.ask("ls", "--json"))}


@pytest.mark.long
def test_renamed_service_under_load() -> None:
    """a renamed service gets its site without a failed request, and a rollback gives it back"""
    hosts = [public("a"), public("b")]
    cluster(*hosts)
    a, b = hosts
    a.ask("deploy", write(app="one"))
    until("both proxies serve", lambda: page(b) == "one")

    with visited(hosts, "one", "two"):
        said = all_output(a, "deploy", write(website="two"))
    require("'website' takes over shop.test" in said and "website answers at" in said, said)
    require(not has_entrances(a, "app"), "the old service has kept its route or its alias")

    with visited(hosts, "two", "one"):
        b.ask("project", "rollback", "shop")
    until("the rollback has removed the new service", lambda: services(a) == {"app"})

    # This name sorts before the old one, and the API is the front.
    write(api="three")
    with visited(hosts, "one", "three"):
        post(a)
        until("the old service has lost its route", lambda: not has_entrances(b, "app"))

    with visited(hosts, "three"):
        a.refuses("store", "deploy", "--remove-orphans", write(store="broken"))
    require("api" in services(a), "the only service that works is removed")
    with visited(hosts, "three", "four"):
        a.ask("deploy", "--remove-orphans", write(store="four"))
    until("the old services are removed", lambda: services(a) == {"store"})


@pytest.mark.long
def test_two_services_with_one_route() -> None:
    """the loser of a route is named, and gets it once the winner has left the file"""
    found(host := public("a"))
    both = write(app="one", website="two")
    host.refuses("'website' gets no request for shop.test", "deploy", both)
    host.ask("deploy", "--accept", "closed-route", both)
    # The cluster has the risk now, so the same file deploys without consent.
    said = all_output(host, "deploy", both)
    require("warning: 'website' gets no request for shop.test" in said, said)
    require("app answers at" in said and "website answers at" not in said, said)
    require(has_entrances(host, "app"), "the first service has no route")

    write(website="two")
    with visited([host], "one", "two"):
        require(post(host), "the deploy says that it has changed nothing")
    require(not has_entrances(host, "app"), "the old service has kept its route or its alias")
    require(not post(host), "the next deploy changes something again")

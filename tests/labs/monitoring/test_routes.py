"""A deploy requests the routes that it has made."""

import json
import re

import pytest

from harness.checks import require, run, until
from harness.hosts import all_output, found, public
from harness.options import OPTIONS


def test_deploy_asks_its_routes() -> None:
    """a deploy says which of its routes answers 5xx"""
    found(hub := public("hub"))
    server = """import http.server as h, os
class Page(h.BaseHTTPRequestHandler):
    def do_GET(self): self.send_error({'/api': 500, '/hook': 501}.get(self.path, 404))
h.HTTPServer(('', int(os.environ['PORT'])), Page).serve_forever()"""
    routes = [{"host": "shop.test", "port": 80}]
    routes += [{"host": "shop.test", "path": path, "port": 80} for path in ("/api", "/hook")]
    web = {"command": ["python3", "-c", server], "expose": [80], "x-dunlin": {"runtime": "process", "http": routes}}
    (file := OPTIONS.work / "compose.yaml").write_text(json.dumps({"name": "shop", "services": {"web": web}}))
    said = all_output(hub, "deploy", str(file))
    require(re.search(r"web answers at \S+shop.test\n", said), said)
    require(re.search(r"warning: web fails at \S+/api with status 500", said), said)
    require(re.search(r"web answers at \S+/hook\n", said), said)


@pytest.mark.long
def test_commands_fail_with_their_requests() -> None:
    """each waiting command fails while all requests do, and a split names the side that gets them"""
    found(hub := public("hub"))
    server = """import http.server as h, os
class Page(h.BaseHTTPRequestHandler):
    def do_GET(self): self.send_error(int(os.environ['STATUS']))
h.HTTPServer(('', int(os.environ['PORT'])), Page).serve_forever()"""
    file = OPTIONS.work / "compose.yaml"

    def write(**keys: object) -> str:
        def service(status: int, **own: object) -> dict[str, object]:
            command, environment = ["python3", "-c", server], {"STATUS": status}
            own["runtime"] = "process"
            return {"command": command, "environment": environment, "expose": [80], "x-dunlin": own}

        route = [{"host": "shop.test", "plain": True}]
        services = {"blue": service(404, http=route, **keys), "green": service(500)}
        file.write_text(json.dumps({"name": "shop", "services": services}))
        return str(file)

    def is_down() -> bool:
        run("curl", "-s", "-H", "Host: shop.test", f"http://{hub.uplink.address}/[1-10]")
        return "shop/blue is down" in all_output(hub, "status")

    assert "warning: blue fails at" in all_output(hub, "deploy", write(split={"service": "green", "percent": 100}))
    until("the failing requests are an incident", is_down)
    assert "its split sends 100 % to shop/green: read `dunlin logs shop/green`" in all_output(hub, "status")
    for words in ("scale", "shop/blue=2"), ("restart", "shop/blue"):
        hub.refuses("shop/blue is down", *words)
    hub.ask("deploy", write())
    assert "404" in run("curl", "-s", "-H", "Host: shop.test", f"http://{hub.uplink.address}/")

"""A deploy requests the routes that it has made."""

import json
import re

from harness.checks import require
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

"""Connect, gRPC-Web and gRPC through the HTTP proxy, and a request that ends its replica."""

import json
import shutil
import sys
from pathlib import Path

import pytest

from harness import machine
from harness.checks import repeating, require, run, until
from harness.hosts import Host, all_alive, cluster, public
from harness.options import CACHE, OPTIONS

GRPC_SERVER = """import concurrent.futures as f, grpc, os
server = grpc.server(f.ThreadPoolExecutor(2))
server.add_registered_method_handlers('Echo', {'Say': grpc.unary_unary_rpc_method_handler(lambda text, _: text)})
server.add_insecure_port('0.0.0.0:' + os.environ['PORT']); server.start(); server.wait_for_termination()"""

GRPC_CLIENT = """import grpc, sys
options = [('grpc.default_authority', 'grpc.test'), ('grpc.enable_http_proxy', 0)]
channel = grpc.insecure_channel(sys.argv[1] + ':80', options)
print(channel.unary_unary('/Echo/Say')(b'hello', timeout=20).decode())"""

MORTAL = """import http.server as h, os, sys
class Page(h.BaseHTTPRequestHandler):
    protocol_version = 'HTTP/1.1'
    def do_GET(self):
        if self.path == '/export':
            with open(sys.argv[1], 'a') as deaths: deaths.write('.')
            os.kill(os.getpid(), 9)
        self.send_response(200); self.send_header('Content-Length', '0'); self.end_headers()
h.ThreadingHTTPServer(('', int(os.environ['PORT'])), Page).serve_forever()"""


@pytest.fixture(scope="session")
def connect() -> str:
    """A script with Connect's own server and client."""
    machine.install("npm:npm")
    home = CACHE / "tools/connect"
    if not (home / "node_modules/@connectrpc/connect-node").exists():
        packages = "@connectrpc/connect-node@2 @connectrpc/connect@2 @bufbuild/protobuf@2"
        machine.skip_unless(f"npm install --silent --prefix '{home}' {packages}", "needs Connect from npm")
    return str(shutil.copy(Path(__file__).with_name("rpc.mjs"), home))


@pytest.fixture(scope="session")
def grpcio() -> list[str]:
    """The words that run a script with gRPC's own library."""
    return ["env", f"PYTHONPATH={machine.pypi('grpcio')}", sys.executable, "-c"]


def service(name: str, command: list[str], replicas: int = 1, **route: str) -> dict[str, object]:
    """A service on the node `a`, so that the proxy of `b` reaches it over the node link."""
    return {
        "command": command,
        "expose": [80],
        "restart": "no",
        "deploy": {"replicas": replicas, "placement": {"constraints": ["node.hostname==a"]}},
        "x-dunlin": {"runtime": "process", "http": {"host": f"{name}.test", "plain": True, **route}},
    }


def deploy(services: dict[str, dict[str, object]]) -> list[Host]:
    hosts = [public("a"), public("b")]
    cluster(*hosts)
    hosts[0].compose(json.dumps({"services": services}))
    ready = hosts[0].replicas()
    until("the other node knows the replicas", lambda: hosts[1].replicas() == ready)
    return hosts


@pytest.mark.long
def test_rpc_protocols(connect: str, grpcio: list[str]) -> None:
    """Connect, gRPC-Web and gRPC reach servers of HTTP/1.1 and of HTTP/2 alone, on this node and on another"""
    key = str(OPTIONS.work / "own.key")
    certificate = str(OPTIONS.work / "own.crt")
    run("openssl", "req", "-x509", "-newkey", "rsa", "-nodes", "-subj", "/CN=own", "-keyout", key, "-out", certificate)
    serve = [str(shutil.which("node")), connect, "serve"]
    services = {
        "one": service("one", [*serve, "1.1"]),
        "two": service("two", [*serve, "2"]),
        "json": service("json", [*serve, "2"]),
        "tls": service("tls", [*serve, "2", key, certificate], scheme="https"),
        "stated": service("stated", [*serve, "2"], protocol="http2"),
        "grpc": service("grpc", [*grpcio, GRPC_SERVER]),
    }
    for host in deploy(services):
        address = host.uplink.address
        # Nothing marks it as a call, and it is the first request that the proxy of `b` sends to this replica.
        answer = run("curl", "-sS", "-H", "Host: json.test", "--json", '{"text":"a"}', f"http://{address}/Echo/Say")
        require(answer == '{"text":"a"}', answer)
        for name in "one", "two", "tls", "stated":
            call = ["node", connect, "call", address, f"{name}.test"]
            duplex = [] if name == "one" else ["duplex"]
            for protocol in "Connect", "GrpcWeb":
                run(*call, protocol, "1.1")
                run(*call, protocol, "2", *duplex)
            if duplex:
                run(*call, "Grpc", "2", *duplex)
        require(run(*grpcio, GRPC_CLIENT, address) == "hello\n", "gRPC's own client has no answer")


@pytest.mark.long
def test_harmful_request() -> None:
    """a request that kills its replica leaves the last one alive, also when it comes through another node"""
    counts = {"pair": 2, "four": 4}
    command = [sys.executable, "-c", MORTAL]
    _, far = deploy({name: service(name, [*command, str(OPTIONS.work / name)], n) for name, n in counts.items()})

    def statuses(name: str, path: str) -> set[str]:
        url = f"http://{far.uplink.address}{path}"
        said = run("curl", "-s", "-H", f"Host: {name}.test", "-w", "\n%{http_code}\n", url)
        return {line for line in said.splitlines() if line.isdigit()}

    for name, deaths in ("pair", 1), ("four", 2), ("four", 3):
        require(statuses(name, "/[1-30]") == {"200"}, f"{name} does not answer")
        require(statuses(name, "/export") == {"502"}, "the request has an answer")
        killed = len((OPTIONS.work / name).read_text())
        require(killed == deaths, f"{killed} replicas of {name} are killed")
    for name in counts:
        require(statuses(name, "/[1-30]") == {"200"}, f"{name} has no replica left")


@pytest.mark.long
def test_last_replica_after_a_lost_node() -> None:
    """of two replicas, the last one gets the requests that a restart of the other's daemon or a power cut has broken"""
    slow = MORTAL.replace("self.send_response", "__import__('time').sleep(0.2); self.send_response")
    pair = service("pair", [sys.executable, "-c", slow])
    near, far = deploy({"pair": {**pair, "deploy": {"mode": "global"}}})

    def visit() -> None:
        url = f"http://{near.uplink.address}/[1-16]"
        said = run("curl", "-sZ", "--parallel-immediate", "-H", "Host: pair.test", "-w", "%{http_code} ", url)
        require(set(said.split()) == {"200"}, said)

    with repeating(visit, 0):
        far.restart()
        all_alive(near, far)
        until("both replicas are ready", lambda: len(near.replicas()) == 2)
        visit()
        far.power_off()
        until("the node is given up", lambda: near.alive() == {near.name})

"""Requests that are under way while a daemon restarts, or an application is updated."""

import contextlib
import json
import socket
import ssl
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from harness.applications.application import attachment
from harness.applications.gitea import LOGIN, NEXT_VERSION, USER, VERSION, Gitea
from harness.checks import repeating, report, require, until
from harness.hosts import Host, cluster, public
from harness.options import OPTIONS
from harness.upgrades import install, runs

# Answers a POST with the length of its body, and a GET with an upgrade to an echo. It ends at SIGTERM only when
# it has answered.
SERVER = """
import http.server, os, signal, sys
class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    def do_POST(self):
        length = len(self.rfile.read(int(self.headers["Content-Length"])))
        self.wfile.write(b"HTTP/1.1 200 OK\\r\\nConnection: close\\r\\n\\r\\n%d" % length)
        self.close_connection = True
    def do_GET(self):
        self.wfile.write(b"HTTP/1.1 101 OK\\r\\nConnection: upgrade\\r\\nUpgrade: echo\\r\\n\\r\\n")
        while byte := self.rfile.read(1):
            self.wfile.write(byte)
server = http.server.ThreadingHTTPServer(("", int(os.environ["PORT"])), Handler)
server.daemon_threads = False
signal.signal(signal.SIGTERM, lambda *_: sys.exit())
with server:
    server.serve_forever()
"""

POST = b"POST / HTTP/1.1\r\nHost: web.test\r\nConnection: close\r\nContent-Length: 2\r\n\r\na"


def deploy(host: Host, version: int = 1, *flags: str, **more: object) -> None:
    web = {
        "command": [sys.executable, "-c", SERVER],
        "environment": {"VERSION": str(version)},
        "ports": ["8080:80"],
        "stop_grace_period": "60s",
        "deploy": {"update_config": {"order": "start-first"}},
        "x-dunlin": {"runtime": "process", "http": [{"host": "web.test"}], **more},
    }
    host.compose(json.dumps({"services": {"web": web}}), *flags)


class Upload:
    """A request whose last byte is still missing."""

    def __init__(self, host: Host, port: int, request: bytes = POST) -> None:
        self.port, self.socket = port, host.connect(port, timeout=30)
        if port == 443:
            context = ssl.create_default_context(cadata=host.ask("routes", "--authority"))
            self.socket = context.wrap_socket(self.socket, server_hostname="web.test")
        self.socket.sendall(request)

    def answer(self) -> bytes:
        with self.socket:
            self.socket.sendall(b"b")
            return self.socket.makefile("rb").read()

    def finish(self) -> None:
        answer = self.answer()
        require(answer.startswith(b"HTTP/1.1 200") and b"\n2" in answer[-12:], f"port {self.port} answers {answer!r}")


def begin(host: Host) -> list[Upload]:
    """Uploads through the published port and through TLS, which have reached their replica."""
    until("HTTPS answers", lambda: Upload(host, 443).answer().startswith(b"HTTP/1.1 200"))
    uploads = [Upload(host, port) for port in (8080, 443, 443)]

    def open_connections() -> int:
        routes = json.loads(host.ask("routes", "p/web", "--json"))["services"][0]
        return sum(end["open"] for replica in routes["replicas"] for end in replica["ends"])

    until("the uploads have begun", lambda: open_connections() == len(uploads))
    return uploads


def finishers() -> list[Path]:
    listed = subprocess.run(
        ["pgrep", "--runstates", "R,S,D", "--exact", "dunlin-finish"], capture_output=True, text=True
    )
    return [Path("/proc") / pid for pid in listed.stdout.split()]


def test_open_requests() -> None:
    """uploads outlast a restart and an upgrade of the daemon, in a process that is no node"""
    new = install(host := public("one"))
    cluster(host)
    deploy(host)
    uploads = begin(host)
    with repeating(lambda: Upload(host, 8080).finish(), 0.01):
        host.restart()
        until("the next daemon answers", host.replicas)
    (finisher,) = finishers()
    files = {str(fd.readlink()) for fd in (finisher / "fd").iterdir()}
    require({name for name in files if name.startswith("/")} == {"/dev/null"}, f"the finisher has {files}")
    require("dunlin-finish" not in host.sh("ss -Hltp"), "the finisher listens")

    uploads += begin(host)
    host.ask("upgrade", "--monitor", "0s", new)
    require(runs(host, new), "the new program does not run")
    for upload in uploads:
        upload.finish()
    until("the finishers end with their connections", lambda: not finishers(), 20)

    uploads = begin(host)
    host.stop()
    until("the finisher has its name", finishers)
    until("without a successor, the finisher ends", lambda: not finishers(), 20)
    with pytest.raises(ConnectionError):
        uploads[0].answer()


@pytest.mark.long
@pytest.mark.also("traffic")
def test_grace_period() -> None:
    """an update leaves requests their `stop_grace_period`, unless `drain` is shorter: then they get 502"""
    cluster(host := public("one"))
    deploy(host)
    uploads = begin(host)
    deploy(host, 2, "--detach")
    time.sleep(25)
    for upload in uploads:
        upload.finish()

    deploy(host, 2, drain="1s")
    cut = begin(host)[-1]
    deploy(host, 3, "--detach", drain="1s")
    require((answer := cut.socket.recv(999)).startswith(b"HTTP/1.1 502"), f"the answer is {answer!r}")


@pytest.mark.long
@pytest.mark.also("traffic")
def test_finisher_limits() -> None:
    """HTTP/2 and an upgraded connection outlast a restart, for a minute; a request through another node gets 502"""
    cluster(host := public("one"), other := public("two"))
    other.ask("drain", "two")
    deploy(host)
    for upload in begin(host):
        upload.finish()
    echo = Upload(host, 443, b"GET / HTTP/1.1\r\nHost: web.test\r\nConnection: upgrade\r\nUpgrade: echo\r\n\r\n").socket
    require(echo.recv(999).startswith(b"HTTP/1.1 101"), "the connection is not upgraded")
    (body := OPTIONS.work / "body").write_bytes(bytes(1_000_000))
    curl = "curl --silent --insecure --http2 --limit-rate 100k --resolve web.test:443:127.0.0.1 https://web.test"
    words = [*host.inside, *curl.split(), "--write-out", " by %{http_version}", "--data-binary", f"@{body}"]
    two = subprocess.Popen(words, stdout=subprocess.PIPE, text=True)
    relayed = begin(other)[-1]
    for each in host, other:
        each.restart()
    begun = time.monotonic()
    require((answer := relayed.socket.recv(999)).startswith(b"HTTP/1.1 502"), f"the answer is {answer!r}")
    require((said := two.communicate(timeout=60)[0]) == "1000000 by 2", f"curl says {said}")
    with contextlib.suppress(OSError):
        while time.monotonic() < begun + 90 and echo.send(b".") and echo.recv(1):
            time.sleep(0.5)
    require(45 < (lasted := time.monotonic() - begun) < 70, f"the upgraded connection has lasted {lasted:.0f} s")
    until("the finishers have ended", lambda: not finishers(), 20)


def upload_slowly(host: Host, gitea: Gitea, seconds: int) -> None:
    body = attachment("attachment", "slow.txt", b"a" * 100_000)
    path = f"/api/v1/repos/{USER}/{gitea.acknowledged[0].title}/issues/1/assets"
    headers = {"Host": "gitea.example.org", "Content-Type": body.kind, "Content-Length": len(body.content), **LOGIN}
    head = "".join(f"{name}: {value}\r\n" for name, value in headers.items())
    with socket.create_connection((host.uplink.address, gitea.port), 120) as connection:
        connection.sendall(f"POST {path} HTTP/1.1\r\n{head}\r\n".encode())
        step = len(body.content) // seconds + 1
        for start in range(0, len(body.content), step):
            connection.sendall(body.content[start : start + step])
            time.sleep(1)
        require((answer := connection.recv(999)).startswith(b"HTTP/1.1 201"), f"the answer is {answer!r}")


@pytest.mark.long
@pytest.mark.docker
@pytest.mark.also("traffic")
def test_gitea_unnoticed(gitea: Gitea) -> None:
    """under load and with slow uploads, Gitea loses no request in an upgrade of Dunlin or an update of itself"""
    new = install(host := public("one"))
    gitea.load(host)
    # Gitea drops its requests at SIGTERM, so the signal must wait for them.
    gitea.edit("docker-compose.yml", f":{VERSION}\n", f":{VERSION}\n    x-dunlin: {{drain: 60s}}\n")
    cluster(host)
    gitea.dunlin(host, "deploy")
    gitea.install(host)
    gitea.write(host, 1000)
    answers = []

    def visit() -> None:
        answers.append(gitea.probe(host))

    def update() -> None:
        gitea.edit("docker-compose.yml", VERSION, NEXT_VERSION)
        gitea.dunlin(host, "deploy")

    with ThreadPoolExecutor() as pool, repeating(visit, 0.01), repeating(visit, 0.01), repeating(visit, 0.01):
        for change in host.restart, lambda: host.ask("upgrade", "--monitor", "2s", new), update:
            uploads = [pool.submit(upload_slowly, host, gitea, seconds) for seconds in (8, 20)]
            time.sleep(2)
            change()
            for upload in uploads:
                upload.result()
    require(runs(host, new) and gitea.version(host) == NEXT_VERSION, "a program is the old one")
    gitea.check(host)
    report("requests, none of them lost", str(len(answers)))

"""A git server with HTTPS and SSH."""

import base64
import contextlib
import json
import os
import ssl
import subprocess
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

from harness.certificates import certificate
from harness.checks import run, until
from harness.hosts import Host
from harness.images import IMAGE
from harness.network import internet
from harness.options import OPTIONS

ADDRESS = "203.0.113.1"
TOKEN = "token-of-the-forge"
URL = f"https://{ADDRESS}/site"

MOUNTED = f"""services:
  web:
    image: {IMAGE}
    command: [httpd, -f, -h, /www]
    volumes: ['./www:/www:ro']
    ports: ['8080:80']
    stop_grace_period: 0s
"""
BUILT = MOUNTED.replace(f"image: {IMAGE}", "build: .").replace("volumes: ['./www:/www:ro']", "deploy: {replicas: 3}")


class Forge:
    """Serves one repository with `git http-backend`, and receives alerts. Daemons that start later trust it."""

    def __init__(self) -> None:
        internet().ip(f"addr add {ADDRESS}/32 dev lo")
        self.folder: Path = OPTIONS.work / "forge/site"
        run("git", "init", "-q", "-b", "main", str(self.folder))
        self.alerts: list[dict[str, Any]] = []
        self.messages = 0
        self.is_public = False
        # A build that asks for /gate waits there until the gate opens.
        self.at_gate, self.gate = threading.Event(), threading.Event()
        forge = self

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                body = self.rfile.read(int(self.headers["content-length"] or 0))
                with contextlib.suppress(OSError):  # Hosts are cut off in the middle of requests.
                    self.wfile.write(b"HTTP/1.0 " + forge.answer(self, body))

            do_POST = do_GET

            def do_CONNECT(self) -> None:
                """As a proxy, it leads every tunnel to itself."""
                self.wfile.write(b"HTTP/1.0 200 OK\r\n\r\n")
                with tls.wrap_socket(self.connection.dup(), server_side=True) as tunnel:
                    Handler(tunnel, self.client_address, self.server)

        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(certificate(f"DNS:git.example.org,IP:{ADDRESS}"))
        os.environ |= {"SSL_CERT_FILE": str(OPTIONS.work / "ca.pem"), "no_proxy": "*", "NO_PROXY": "*"}
        secure, plain = (ThreadingHTTPServer((ADDRESS, port), Handler) for port in (443, 80))
        secure.socket = tls.wrap_socket(secure.socket, server_side=True, do_handshake_on_connect=False)
        for server in secure, plain:
            threading.Thread(target=server.serve_forever, daemon=True).start()

    def answer(self, request: BaseHTTPRequestHandler, body: bytes) -> bytes:
        path, _, query = request.path.partition("?")
        login = base64.b64decode((request.headers["authorization"] or "")[6:])
        if path == "/alerts":
            self.messages += 1
            self.alerts += json.loads(body)["alerts"]
        elif path == "/gate":
            self.at_gate.set()
            self.gate.wait()
        elif not self.is_public and not login.endswith(f":{TOKEN}".encode()):
            return b'401 Unauthorized\r\nWWW-Authenticate: Basic realm="git"\r\nContent-Length: 0\r\n\r\n'
        elif path != "/v2/":
            cgi = {f"HTTP_{name.upper().replace('-', '_')}": value for name, value in request.headers.items()}
            cgi |= {"REQUEST_METHOD": request.command, "PATH_INFO": path, "QUERY_STRING": query}
            cgi |= {"GIT_PROJECT_ROOT": str(self.folder.parent), "GIT_HTTP_EXPORT_ALL": "1"}
            cgi |= {"CONTENT_TYPE": cgi.get("HTTP_CONTENT_TYPE", ""), "PATH": os.environ["PATH"]}
            said = subprocess.run(["git", "http-backend"], input=body, env=cgi, capture_output=True).stdout
            return b"200 OK\r\nContent-Length: %d\r\n%s" % (len(said.partition(b"\r\n\r\n")[2]), said)
        return b"200 OK\r\nContent-Length: 0\r\n\r\n"

    def serve_ssh(self, allowed: str) -> None:
        key, keys = OPTIONS.work / "host-key", OPTIONS.work / "authorized"
        keys.write_text(f'restrict,command="git upload-pack {self.folder}" {allowed}')
        run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", str(key))
        os.makedirs("/run/sshd", exist_ok=True)
        options = [f"-oAuthorizedKeysFile={keys}", "-oStrictModes=no", "-oUsePAM=yes", f"-oListenAddress={ADDRESS}"]
        internet().spawn("sshd", "/usr/sbin/sshd", "-De", "-f", "/dev/null", "-h", str(key), *options)
        until("sshd listens", lambda: internet().connect(22, ADDRESS))

    def push(self, page: str, step: str = "", compose: str = MOUNTED) -> str:
        """Commits a site that answers `page`. With a step for its Dockerfile, it has to be built."""
        files = {"compose.yaml": BUILT if step else compose, "Dockerfile": f"FROM {IMAGE}\nCOPY www /www\nRUN {step}\n"}
        return self.commit({**files, "www/index.html": page}, f"Show {page}")

    def commit(self, files: dict[str, str], subject: str = "Change the site") -> str:
        for name, text in files.items():
            (self.folder / name).parent.mkdir(parents=True, exist_ok=True)
            (self.folder / name).write_text(text)
        git = ["git", "-C", str(self.folder), "-c", "user.name=test", "-c", "user.email=test@example.org"]
        run(*git, "add", "-A")
        run(*git, "commit", "-qm", subject)
        return run(*git, "rev-parse", "HEAD").strip()


def serves(host: Host, page: str) -> float:
    def holds() -> bool:
        return all(run("curl", "-sf", "-m2", f"http://{host.uplink.address}:8080/") == page for _ in range(6))

    return until(f"{host.name} serves '{page}'", holds, 120)

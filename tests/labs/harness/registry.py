"""A registry with images of the host's static busybox. Unlike a real one, it fails on request."""

import gzip
import hashlib
import io
import json
import platform
import shutil
import socket
import ssl
import tarfile
import threading
from datetime import UTC, datetime
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

OCI = "application/vnd.oci.image."
OWN = "arm64" if platform.machine() == "aarch64" else "amd64"
OTHER = "s390x"
CODES = {401: "UNAUTHORIZED", 404: "MANIFEST_UNKNOWN", 429: "TOOMANYREQUESTS"}


def digest(content: bytes) -> str:
    return "sha256:" + hashlib.sha256(content).hexdigest()


def layer(name: str, content: bytes) -> bytes:
    packed, entry = io.BytesIO(), tarfile.TarInfo(name)
    entry.size, entry.mode = len(content), 0o755
    with tarfile.open(fileobj=packed, mode="w") as archive:
        archive.addfile(entry, io.BytesIO(content))
    return packed.getvalue()


class Registry(ThreadingHTTPServer):
    # With the default of 5, the kernel drops the connections of several engines, which then wait for seconds.
    request_queue_size = 128

    def __init__(self, certificate: Path | None = None, port: int = 0) -> None:
        super().__init__(("127.0.0.1", port), Handler)
        if certificate:
            tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            tls.load_cert_chain(certificate)
            self.socket = tls.wrap_socket(self.socket, server_side=True)
        self.name = f"127.0.0.1:{self.server_port}"
        self.base = layer("busybox", Path(shutil.which("busybox") or "busybox").read_bytes())
        self.blobs: dict[str, tuple[str, bytes]] = {}
        self.tags: dict[str, dict[str, str]] = {}
        # The status with which a repository answers everything.
        self.faults: dict[str, int] = {}
        self.requests: list[str] = []
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def handle_error(self, request: object, client_address: object) -> None:
        """Clients try TLS first, and hang up."""

    def store(self, kind: str, content: bytes) -> dict[str, object]:
        self.blobs[digest(content)] = OCI + kind, content
        return {"mediaType": OCI + kind, "digest": digest(content), "size": len(content)}

    def store_json(self, kind: str, **fields: object) -> dict[str, object]:
        kind += ".v1+json"
        return self.store(kind, json.dumps({"schemaVersion": 2, "mediaType": OCI + kind, **fields}).encode())

    def push(
        self, image: str, own: str | None, other: str = "1", level: int = 1, volume: bool = False, dated: bool = False
    ) -> str:
        """Pushes an index with a version for each architecture. One that begins with `bad` ends after 3 s."""
        manifests = []
        created = {"created": datetime.now(UTC).isoformat()} if dated else {}
        for arch, version in (OWN, own), (OTHER, other):
            if version is None:
                continue
            script = f"/busybox sleep {3 if version.startswith('bad') else 9999}; echo bad setting; exit 1"
            config: dict[str, object] = {
                "Cmd": ["/busybox", "sh", "-c", script],
                "StopSignal": "SIGKILL",
                "Labels": {"version": version},
                "Volumes": {"/data": {}} if volume else None,
            }
            layers = [self.base, layer("version", f"{image} {version}".encode())]
            target = {"os": "linux", "architecture": arch}
            rootfs = {"type": "layers", "diff_ids": [digest(one) for one in layers]}
            described = json.dumps({"config": config, "rootfs": rootfs, **target, **created}).encode()
            packed = [self.store("layer.v1.tar+gzip", gzip.compress(one, level, mtime=0)) for one in layers]
            manifest = self.store_json("manifest", config=self.store("config.v1+json", described), layers=packed)
            manifests.append({**manifest, "platform": target})
        repository, tag = image.split(":")
        self.tags.setdefault(repository, {})[tag] = str(self.store_json("index", manifests=manifests)["digest"])
        return f"{self.name}/{image}"


class Handler(BaseHTTPRequestHandler):
    server: Registry

    def log_message(self, format: str, *args: object) -> None:
        pass

    def handle(self) -> None:
        # Engines fall back from TLS only after such an answer to their handshake.
        if not isinstance(self.request, ssl.SSLSocket) and self.request.recv(1, socket.MSG_PEEK) == b"\x16":
            self.request.recv(65536)
            self.wfile.write(b"HTTP/1.0 400 Bad Request\r\n\r\n")
        else:
            super().handle()

    def do_HEAD(self) -> None:
        self.do_GET()

    def do_GET(self) -> None:
        registry = self.server
        registry.requests.append(f"{self.command} {self.path}")
        parts = self.path.split("?")[0].split("/")
        repository, last = "/".join(parts[2:-2]), parts[-1]
        tags = registry.tags.get(repository, {})
        found = registry.blobs.get(tags.get(last, last))
        if last in ("", "list"):
            found = "application/json", json.dumps({"tags": list(tags)}).encode()
        status = registry.faults.get(repository, 200 if found else 404)
        if found is None or status != 200:
            error = {"code": CODES[status], "message": CODES[status].lower().replace("_", " ")}
            found = "application/json", json.dumps({"errors": [error]}).encode()
        self.send_response(status)
        self.send_header("Content-Type", found[0])
        self.send_header("Content-Length", str(len(found[1])))
        self.send_header("Docker-Content-Digest", digest(found[1]))
        self.end_headers()
        if self.command == "GET":
            self.wfile.write(found[1])

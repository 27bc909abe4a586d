"""What the applications share: a private copy of the project, HTTP as a visitor, and a list of acknowledged writes."""

import http.client
import json
import os
import secrets
import shutil
import socket
import ssl
import subprocess
from abc import ABC, abstractmethod
from dataclasses import dataclass
from pathlib import Path
from subprocess import PIPE, STDOUT
from typing import Any, ClassVar
from urllib.parse import urlencode

from harness.applications import images
from harness.checks import Failure, require, until
from harness.hosts import Host

PROJECTS = Path(__file__).with_name("projects")
# More than nginx and PHP accept without the projects' own settings.
UPLOAD_BYTES = 3_000_000


@dataclass(frozen=True)
class Record:
    """A write that the application has acknowledged. `key` is the application's own name for it."""

    key: str
    title: str
    upload: bytes

    def __repr__(self) -> str:
        return f"{self.title} ({self.key})"


@dataclass(frozen=True)
class Body:
    kind: str
    content: bytes


@dataclass(frozen=True)
class Answer:
    headers: http.client.HTTPMessage
    content: bytes

    def json(self) -> dict[str, Any]:
        return dict(json.loads(self.content))


def document(**fields: object) -> Body:
    return Body("application/json", json.dumps(fields).encode())


def form(**fields: str) -> Body:
    return Body("application/x-www-form-urlencoded", urlencode(fields).encode())


def attachment(field: str, name: str, content: bytes) -> Body:
    boundary = secrets.token_hex(16)
    head = f'--{boundary}\r\nContent-Disposition: form-data; name="{field}"; filename="{name}"\r\n'
    head += "Content-Type: text/plain\r\n\r\n"
    return Body(f"multipart/form-data; boundary={boundary}", head.encode() + content + f"\r\n--{boundary}--".encode())


class Application(ABC):
    """Requests go from the internet to the published port of a `public` host. Every fault raises `Failure`."""

    # Of the project, and of its folder.
    name: ClassVar[str]
    port: ClassVar[int]
    images: ClassVar[list[images.Image]]

    def __init__(self, parent: Path) -> None:
        self.folder = Path(shutil.copytree(PROJECTS / self.name, parent / self.name))
        if (example := self.folder / ".env.example").exists():
            example.rename(self.folder / ".env")
        self.acknowledged: list[Record] = []
        # If it is set, requests go to the HTTP proxy's port 443 instead.
        self.tls: ssl.SSLContext | None = None

    def load(self, *hosts: Host) -> None:
        """Puts the images into the hosts' engines, and starts an engine where there is none."""
        for host in hosts:
            if not host.engine:
                host.start_engine()
            images.load(self.images, host.engine)

    def edit(self, file: str, old: str, new: str) -> None:
        text = (self.folder / file).read_text()
        require(old in text, f"{file} does not contain {old!r}")
        (self.folder / file).write_text(text.replace(old, new))

    def dunlin(self, host: Host, *words: str) -> str:
        """Runs Dunlin in the project's folder on the host, and returns its output with its notes."""
        return self.run(host, host.binary, "--host", host.api, *words)

    def docker_compose(self, host: Host, *words: str) -> str:
        return self.run(host, "docker-compose", *words)

    def run(self, host: Host, *words: str) -> str:
        environment = os.environ | {"DOCKER_HOST": host.engine}
        line = [*host.inside, *words]
        done = subprocess.run(line, cwd=self.folder, env=environment, input="", stdout=PIPE, stderr=STDOUT, text=True)
        print(f"{host.name}$ {' '.join(words)}\n{done.stdout}", flush=True)
        require(done.returncode == 0, f"`{' '.join(words)}` ended with {done.returncode}: {done.stdout[-2000:]}")
        return done.stdout

    def request(
        self, host: Host, path: str, body: Body | None = None, headers: dict[str, str] | None = None, status: int = 200
    ) -> Answer:
        """Sends a GET, or a POST if there is a body."""
        method = "POST" if body else "GET"
        # The name stays the same on every host, since applications store it.
        headers = {"Host": f"{self.name}.example.org", **(headers or {})}
        if body:
            headers["Content-Type"] = body.kind
        connection = http.client.HTTPConnection(host.uplink.address, self.port, timeout=120)
        try:
            if self.tls:
                plain = socket.create_connection((host.uplink.address, 443), connection.timeout)
                connection.sock = self.tls.wrap_socket(plain, server_hostname=headers["Host"])
            connection.request(method, path, body.content if body else None, headers)
            response = connection.getresponse()
            content = response.read()
        except (OSError, http.client.HTTPException) as error:
            raise Failure(f"{method} {path} at {host.name}: {error!r}") from None
        finally:
            connection.close()
        require(response.status == status, f"{method} {path} at {host.name}: {response.status} {content[-600:]!r}")
        return Answer(response.headers, content)

    def find(self, host: Host, path: str) -> dict[str, Any]:
        """The document at this path, which is empty if the application has none."""
        try:
            return self.request(host, path).json()
        except Failure:
            self.request(host, path, status=404)
            return {}

    def write(self, host: Host, size: int = UPLOAD_BYTES) -> Record:
        """Writes to the database and uploads `size` bytes, without a retry. Threads may call it at the same time."""
        title, upload = f"note-{secrets.token_hex(6)}", secrets.token_hex(size // 2 + 1)[:size].encode()
        record = Record(self.store(host, title, upload), title, upload)
        self.acknowledged.append(record)
        return record

    def check(self, host: Host) -> None:
        """Requires that every acknowledged write is whole, and names all that are not."""
        require(self.acknowledged, "nothing has been written yet")
        lost = self.lost(host)
        require(not lost, f"{len(lost)} of {len(self.acknowledged)} writes are lost or damaged: {lost}")

    def lost(self, host: Host) -> dict[Record, str]:
        """The acknowledged writes that cannot be read back, each with the reason."""
        reasons = {}
        for record in list(self.acknowledged):
            try:
                require(self.fetch(host, record) == record.upload, "the upload differs")
            except Failure as failure:
                reasons[record] = str(failure)
        return reasons

    def wait(self, host: Host) -> None:
        """Waits until the installed application answers from its database."""
        until(f"{self.name} answers at {host.name}", lambda: self.probe(host), 180)

    @abstractmethod
    def install(self, host: Host) -> None:
        """Does what an owner does after the first start, and returns when the application takes writes."""

    @abstractmethod
    def probe(self, host: Host) -> Answer:
        """Makes a cheap request that needs the database."""

    @abstractmethod
    def is_listed(self, host: Host, record: Record) -> bool:
        """Whether the database has the last row of this write. Its files must then be there too."""

    @abstractmethod
    def store(self, host: Host, title: str, upload: bytes) -> str:
        """Returns the record's key."""

    @abstractmethod
    def fetch(self, host: Host, record: Record) -> bytes:
        """Checks the rest of the record, and returns its upload."""

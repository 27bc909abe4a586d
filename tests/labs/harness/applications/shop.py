"""A Django shop, built from its Dockerfile. A write is an order with an upload, which a Celery worker completes."""

import hashlib

from harness.applications import catalog
from harness.applications.application import Answer, Application, Record, attachment
from harness.checks import require, until
from harness.hosts import Host


class Shop(Application):
    name = "shop"
    port = 8000
    images = [catalog.PYTHON, catalog.POSTGRES, catalog.REDIS]

    def install(self, host: Host) -> None:
        # The service `migrate` makes the tables.
        self.wait(host)

    def probe(self, host: Host) -> Answer:
        return self.request(host, "/")

    def is_listed(self, host: Host, record: Record) -> bool:
        return bool(self.find(host, f"/orders/{record.key}"))

    def store(self, host: Host, title: str, upload: bytes) -> str:
        order = self.request(host, f"/orders?title={title}", attachment("artwork", f"{title}.txt", upload), status=201)
        return str(order.json()["id"])

    def fetch(self, host: Host, record: Record) -> bytes:
        """The shop acknowledges an order once it is queued, so this waits for the worker."""
        path = f"/orders/{record.key}"
        require(self.request(host, path).json()["title"] == record.title, "the order has another title")
        # Celery looks for the tasks of a lost worker only every 100 s.
        until("the worker completes the order", lambda: self.request(host, path).json()["completed"], 150)
        receipt = self.request(host, f"{path}/receipt").content.decode()
        require(hashlib.sha256(record.upload).hexdigest() in receipt, f"the receipt is {receipt!r}")
        return self.request(host, f"{path}/artwork").content

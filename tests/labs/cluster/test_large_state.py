"""Desired state at the limit of its size."""

import json
import os
import subprocess

import pytest

from harness.checks import until
from harness.hosts import Host, all_alive, cluster, output, public
from harness.leaves import join
from harness.options import OPTIONS


def store(host: Host, most: int) -> str:
    """Stores secrets of 30 kB until one is refused. Returns the refusal."""
    for number in range(most):
        (value := OPTIONS.work / f"{host.name}.value").write_bytes(os.urandom(30_000))
        words = [str(host.binary), "--host", host.api, "secret", "create", f"vault/{host.name}{number}", str(value)]
        if (done := subprocess.run(words, capture_output=True, text=True)).returncode:
            return done.stderr
    return ""


def secrets(host: Host) -> int:
    return len(json.loads(host.ask("secret", "ls", "--json")))


def problems(host: Host) -> dict[str, str]:
    status = json.loads(output(host, "status", "--json"))
    return {one["name"]: one["next"] for one in status["incidents"] + status.get("risks", [])}


@pytest.mark.long
@pytest.mark.alone
def test_full_sides() -> None:
    """two sides of a partition fill the state and merge; a removal then reaches all, and a node and a leaf join"""
    a, b = public("a"), public("b")
    ticket = cluster(a, b)
    a.ask("token", "create", "ci", "--role", "operator")
    a.deploy("hello")
    b.uplink.cut()
    for host in a, b:
        refusal = store(host, 1_000)
        assert "limit of 16 MiB" in refusal and "the secrets of vault" in refusal, refusal
    both = secrets(a) + secrets(b)
    until("the size is a risk", lambda: "secrets of vault" in problems(a)["state-large/cluster"])

    b.uplink.cut(False)
    until("the sides have merged", lambda: min(secrets(a), secrets(b)) >= both - 1, 180)
    a.ask("token", "rm", "ci")
    until("the removal has arrived", lambda: "ci" not in b.ask("token", "ls").split())
    b.ask("scale", "hello=2")

    (new := public("new")).start("--join", ticket)
    until("the new node has the state", lambda: secrets(new) == secrets(a), 180)
    all_alive(a, b, new)
    join(a, public("leaf"), "shop")
    assert float(a.ask("metrics").split("\ndunlin_document_bytes ")[1].split()[0]) > 30e6

"""Containers are paused and thawed."""

import json
import time

import pytest

from harness.checks import report, run
from harness.hosts import public
from harness.images import IMAGE, form
from harness.options import OPTIONS


@pytest.mark.long
@pytest.mark.docker
@pytest.mark.also("data")
def test_frozen_exec() -> None:
    """a container is thawed after each pause, although commands keep entering it"""
    form([host := public("one")], [host])
    host.docker("run", "--detach", "--name", "busy", IMAGE, "sleep", "999")
    for _ in range(3):
        host.spawn("exec", "sh", "-c", f"while :; do docker --host {host.engine} exec busy sleep 0; done")
    target = {"container": {"engine": host.engine.removeprefix("unix://"), "name": "busy"}}
    order = json.dumps({"targets": [target], "limit_ms": 10_000, "record": str(OPTIONS.work / "frozen")})
    pauses, until_then = [], time.monotonic() + 60
    while (begun := time.monotonic()) < until_then:
        run(OPTIONS.binary, "__supervise", "--freeze", stdin=order + "\n")
        pauses.append(time.monotonic() - begun)
        host.docker("exec", "busy", "sleep", "0")
    report("pauses, the longest", f"{len(pauses)}, {max(pauses):.1f} s")

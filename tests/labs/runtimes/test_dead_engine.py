"""A container outlives its engine, but not its lease, as long as it needs one."""

import json
import os
import signal
import time
from pathlib import Path

import pytest

from harness.checks import until
from harness.hosts import public
from harness.images import IMAGE, form
from harness.options import OPTIONS


@pytest.mark.long
@pytest.mark.docker
@pytest.mark.also("data")
def test_dead_engine() -> None:
    """a strict singleton ends although its daemon and its engine have died"""
    hosts = [first := public("one"), public("two"), public("three")]
    form(hosts, [first])
    voters = [node["id"] for node in first.nodes().values()]
    service = {"image": IMAGE, "command": ["sleep", "999"], "x-dunlin": {"singleton": {"voters": voters}}}
    service["deploy"] = {"placement": {"constraints": ["node.hostname == one"]}}
    first.compose(json.dumps({"services": {"db": service}}))
    pid = first.docker("inspect", "--format", "{{.State.Pid}}", first.docker("ps", "--quiet").strip()).strip()

    os.kill(int((OPTIONS.work / "one-engine.pid").read_text()), signal.SIGKILL)
    first.daemon.kill()
    until("the container ends", lambda: not Path(f"/proc/{pid}").exists())


@pytest.mark.long
@pytest.mark.docker
@pytest.mark.also("data")
def test_lifted_lease() -> None:
    """replicas that are no longer strict singletons outlive their last lease, and can be fenced again"""
    hosts = [first := public("one"), public("two"), public("three")]
    form(hosts, [first])
    strict = {"singleton": {"voters": [node["id"] for node in first.nodes().values()]}}

    def deploy(settings: dict[str, object]) -> None:
        container = {"image": IMAGE, "command": ["sleep", "999"], "init": True, "x-dunlin": settings}
        process = {"command": ["sleep", "999"], "x-dunlin": settings | {"runtime": "process"}}
        first.compose(json.dumps({"services": {"container": container, "process": process}}))

    deploy(dict(strict))
    deploy({})
    assert len(before := first.replicas()) == 2
    # A lease lasts 10.5 s.
    time.sleep(12)
    assert first.replicas() == before
    assert all("signal 9" not in host.log() for host in hosts)

    deploy(dict(strict))
    until("it has restarted for its lease", lambda: "must never run twice" in first.log())
    until("it runs", lambda: len(first.replicas()) == 2 and first.docker("ps", "--quiet"))
    first.daemon.kill()
    until("the container ends", lambda: not first.docker("ps", "--quiet"))

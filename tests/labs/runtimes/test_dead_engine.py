"""A container outlives its engine, but not its lease."""

import json
import os
import signal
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

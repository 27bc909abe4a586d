"""Containers are paused and thawed."""

import json
import subprocess
import time

import pytest

from harness.checks import report, require, run, until
from harness.docker_client import front
from harness.hosts import Host, public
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
        # A late event of the pause makes Docker take the container for paused once more, for a moment.
        until("the container is thawed", lambda: host.docker("exec", "busy", "sleep", "0") == "", 10)
    report("pauses, the longest", f"{len(pauses)}, {max(pauses):.1f} s")


@pytest.mark.long
@pytest.mark.docker
@pytest.mark.also("data")
def test_exec_in_pause(host: Host) -> None:
    """a command waits for the end of a pause, from the command line and through Docker's API"""
    host.compose(json.dumps({"services": {"db": {"image": IMAGE, "command": ["sleep", "999"]}}}))
    name = host.docker("ps", "--quiet").strip()
    for words in ["--host", host.api, "exec", "p/db", "--"], ["--host", front(host), "exec", name]:
        host.docker("pause", name)
        program = "docker" if name in words else OPTIONS.binary
        client = subprocess.Popen([program, *words, "sh", "-c", "echo entered"], stdout=subprocess.PIPE, text=True)
        with pytest.raises(subprocess.TimeoutExpired):
            client.wait(2)
        host.docker("unpause", name)
        require(client.communicate(timeout=60)[0] == "entered\n", f"{program} has not run the command")

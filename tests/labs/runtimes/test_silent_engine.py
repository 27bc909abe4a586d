"""An engine that says nothing, or has not begun yet, is no reason to end anything."""

import json
import os
import signal
import time

import pytest

from harness.checks import require, until
from harness.hosts import Host
from harness.images import IMAGE
from harness.options import OPTIONS
from harness.services import replicas

pytestmark = [pytest.mark.long, pytest.mark.docker]


def test_hung_engine(host: Host) -> None:
    """a replica with a command check serves on while its engine hangs, and the check counts again afterwards"""
    web = {"image": IMAGE, "init": True, "command": ["sh", "-c", "touch /well /index.html; httpd -f -h /"]}
    check = {"test": ["CMD", "cat", "/well"], "interval": "1s", "timeout": "1s", "retries": 2}
    host.compose(json.dumps({"services": {"web": web | {"ports": ["8101:80"], "healthcheck": check}}}))
    before, engine = replicas(host)["web"], int((OPTIONS.work / "a-engine.pid").read_text())
    os.kill(engine, signal.SIGSTOP)
    for _ in range(25):
        host.sh("curl --silent --fail --max-time 3 127.0.0.1:8101")
        time.sleep(1)
    host.refuses("engine", "exec", "p/web", "--", "sleep", "0")
    os.kill(engine, signal.SIGCONT)
    until("commands run again", lambda: not host.ask("exec", "p/web", "--", "sleep", "0"))
    after = replicas(host)["web"]
    require(after["ready"] and after["restarts"] == before["restarts"], f"the replica is {after}")
    host.docker("exec", after["workload"], "/bin/busybox", "rm", "/well")
    until("a real failure restarts it", lambda: replicas(host)["web"]["restarts"] > before["restarts"])


def test_following_logs(host: Host) -> None:
    """`logs -f` goes on after each restart of a container"""
    talk = "r=$$(($$(cat /n) + 1)); echo $$r >/n; while :; do echo run $$r; sleep 0.2; done"
    service = {"image": IMAGE, "command": ["sh", "-c", talk], "deploy": {"restart_policy": {"delay": "100ms"}}}
    host.compose(json.dumps({"services": {"talk": service}}))
    host.spawn("follower", OPTIONS.binary, "--host", host.api, "logs", "--follow", "p/talk")

    def hears(run: int) -> None:
        until(f"the follower prints run {run}", lambda: f"run {run}" in (OPTIONS.work / "follower.log").read_text())

    for run in range(1, 7):
        hears(run)
        host.docker("kill", host.docker("ps", "--quiet").strip())

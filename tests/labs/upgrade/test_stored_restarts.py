"""A restart that release 0.4.0 has stored is no version either."""

import json

import pytest

from harness.checks import run, until
from harness.hosts import public
from harness.options import OPTIONS

pytestmark = [pytest.mark.long, pytest.mark.also("deploy")]


def test_stored_restarts(outdated: str) -> None:
    """after the upgrade, a rollback goes past the restarts of release 0.4.0"""
    host = public("a")
    host.binary = outdated
    host.start()
    until("the node answers", host.nodes)

    def dunlin(*words: str) -> str:
        return run(host.binary, "--host", host.api, *words)

    def version() -> str:
        return dunlin("exec", "p/web", "printenv", "VERSION").strip()

    file = OPTIONS.work / "compose.yaml"
    for name in "old", "good", "bad":
        web = {"command": ["sleep", "9999"], "environment": {"VERSION": name}, "x-dunlin": {"runtime": "process"}}
        file.write_text(json.dumps({"name": "p", "services": {"web": web}}))
        dunlin("deploy", "--file", str(file))
    for _ in range(2):
        dunlin("restart", "p/web")

    host.binary = OPTIONS.binary
    host.restart()
    until("the new daemon has the replica", lambda: version() == "bad")
    dunlin("rollback", "p/web")
    assert version() == "good"

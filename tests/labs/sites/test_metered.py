"""Data waits for the night on a metered link."""

import json
import struct
import time

import pytest

from harness.checks import report, require, run, until
from harness.hosts import all_alive, beside, found, home, public
from harness.options import OPTIONS

METERED = """
services:
  db:
    command: [sh, -c, 'cd $$DUNLIN_VOLUME_P_DATA; date >log; exec sleep 1000']
    volumes: ['data:/data']
    x-dunlin: {runtime: process}
volumes:
  data:
    x-dunlin: {standby: {every: 5s, copies: 2}}
"""


def set_hour(hour: int) -> None:
    """Gives all hosts a time zone in which this hour begins now."""
    offset = (hour * 3600 - int(time.time()) + 43200) % 86400 - 43200
    file = OPTIONS.work / "localtime"
    is_new = not file.exists()
    file.write_bytes(b"TZif" + bytes(16) + struct.pack(">6iiBB", 0, 0, 0, 0, 1, 4, offset, 0, 0) + b"LAB\0")
    if is_new:
        run("mount", "--bind", str(file), "/etc/localtime")


@pytest.mark.long
@pytest.mark.also("data")
def test_metered() -> None:
    """a standby copy crosses a metered link only at night"""
    set_hour(12)
    hub, van = public("hub"), home("van", "carrier")
    hosts = hub, van, spare = hub, van, beside(van, "spare")
    ticket = found(hub)
    for host in van, spare:
        host.start("--join", ticket, "--metered")
    all_alive(*hosts)
    for host in hub, spare:
        van.ask("cordon", host.name)
    van.compose(METERED)
    for host in hub, spare:
        van.ask("uncordon", host.name)

    def copies() -> dict[str, int]:
        standbys = json.loads(van.ask("volume", "ls", "--json"))[0].get("standbys", [])
        return {copy["node_name"]: copy["at"] for copy in standbys}

    for _ in range(3):
        last = copies().get("spare")
        until("the copy at the same site is updated", lambda last=last: copies().get("spare") != last)
    require("hub" not in copies(), "a copy crossed the metered link by day")
    set_hour(2)
    report("night falls until the public host has a copy", f"{until('it has one', lambda: 'hub' in copies()):.2f} s")

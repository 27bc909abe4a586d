"""Wall clocks of daemons that differ from the machine's, through libfaketime. Monotonic time stays true."""

import glob
import time
from email.utils import parsedate_to_datetime

from harness.checks import run, until
from harness.hosts import Host
from harness.options import OPTIONS

DAY = 86_400


class Clock:
    def __init__(self, name: str) -> None:
        self.file = OPTIONS.work / f"{name}.clock"
        self.set(0)

    def start(self, host: Host, *flags: str) -> None:
        host.environment = [
            f"LD_PRELOAD={glob.glob('/usr/lib/*/faketime/libfaketimeMT.so.1')[0]}",
            f"FAKETIME_TIMESTAMP_FILE={self.file}",
            "FAKETIME_CACHE_DURATION=1",
            "FAKETIME_DONT_FAKE_MONOTONIC=1",
            "NO_FAKE_STAT=1",
        ]
        host.start(*flags)
        until(f"{host.name} answers", host.nodes)

    def set(self, day: float, *hosts: Host) -> None:
        """Sets the clock this many days ahead, and waits until the daemons of these hosts show that time."""
        (following := self.file.with_suffix(".next")).write_text(f"{round(day * DAY):+}")
        following.replace(self.file)
        for host in hosts:
            until(f"it is day {day} on {host.name}", lambda: abs(ahead(host) - day * DAY) < 60)  # noqa: B023


def ahead(host: Host) -> float:
    """Seconds by which the daemon's clock is ahead. The server's cached date never goes back."""
    socket = host.api.removeprefix("unix://")
    date = run("curl", "-so", "/dev/null", "-w", "%header{date}", "--unix-socket", socket, "http://node/v1/node")
    return parsedate_to_datetime(date).timestamp() - time.time()

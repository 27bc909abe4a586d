"""Measures calls by name on one host, beside Docker Compose."""

import json
import statistics

import pytest

from harness.checks import report, until
from harness.hosts import Host, public
from harness.images import IMAGE, form
from harness.options import OPTIONS

SERVER = "busybox truncate -s 500M /big; httpd -h /; exec redis-server --protected-mode no --save ''"
# The name is looked up once, so that new connections do not measure the two DNS servers.
ADDRESS = "$(curl -so /dev/null -w %{{remote_ip}} server)"
REDIS = f"redis-benchmark -h {ADDRESS} -t get --csv {{}} | busybox tail -1 | busybox cut -d'\"' -f4"
LOADS = {
    "Redis, 1 client (requests/s)": REDIS.format("-c 1 -n 30000"),
    "Redis, 50 clients (requests/s)": REDIS.format("-c 50 -n 100000"),
    # All rounds stay below half of the ephemeral ports, from where the kernel's search for a free one dominates.
    "Redis, new connections (1/s)": REDIS.format("-c 10 -n 1900 -k 0"),
    "download (MB/s)": "echo $(($(curl -so /dev/null -w %{speed_download} server/big) / 1000000))",
}


@pytest.mark.long
@pytest.mark.docker
@pytest.mark.packages("docker-compose:docker-compose", "redis-server:redis-server")
def test_same_host() -> None:
    """four loads between two containers run under Dunlin and under Docker Compose, in turns"""
    ours, theirs = public("ours"), public("theirs")
    form([ours], [ours, theirs], "redis-server", "redis-benchmark", "curl")
    server = {"image": IMAGE, "command": ["sh", "-c", SERVER], "expose": ["80", "6379"]}
    client = {"image": IMAGE, "command": ["sleep", "9999"], "labels": {"role": "client"}}
    ours.compose(json.dumps({"services": {"server": server, "client": client}}))
    theirs.sh(f"docker-compose --host {theirs.engine} --project-name p --file {OPTIONS.work}/compose.yaml up --detach")
    until("the kernel takes the calls", lambda: ours.ask("routes", "p/server").count("by name: kernel") == 2)

    def measure(host: Host, load: str) -> float:
        container = host.docker("ps", "--quiet", "--filter", "label=role=client").strip()
        return float(host.docker("exec", container, "sh", "-c", load))

    for name, load in LOADS.items():
        rounds = [[measure(host, load) for host in (ours, theirs)] for _ in range(7)]
        dunlin, compose = map(statistics.median, zip(*rounds, strict=True))
        report(name, f"{dunlin:.0f}, Compose {compose:.0f}: {dunlin / compose:.2f}")

"""Gangs and queues, with the examples of Open MPI and Spark."""

import json
import os
import re
from pathlib import Path

import pytest

from harness import machine
from harness.checks import require, run
from harness.hosts import Host
from harness.images import PACKAGES_IMAGE, form_with_packages
from harness.options import EXAMPLES, OPTIONS
from harness.services import job_output, running, wait

FILLER = """
services:
  filler:
    image: local/batch
    command: sleep infinity
    stop_grace_period: 0s
    deploy: {placement: {constraints: [node.hostname==c]}, resources: {reservations: {cpus: "$CPUS"}}}
"""


def is_held_back(host: Host) -> bool:
    """Whether the host's plan has a run for which it finds no room."""
    queues = json.loads(host.ask("queue", "ls", "--json"))
    return any("no node takes it" in place["reason"] for queue in queues for place in queue["places"])


@pytest.mark.long
@pytest.mark.docker
@pytest.mark.packages(
    "mpirun:openmpi-bin", "sshd:openssh-server", "/usr/lib/python3/dist-packages/mpi4py:python3-mpi4py"
)
def test_mpi() -> None:
    """the example of Open MPI waits for room on three hosts, and restarts as a whole when a member is killed"""
    hosts = form_with_packages("abc", "openmpi-bin", "openssh-server", "python3-mpi4py")
    first = hosts[0]
    run("ssh-keygen", "-t", "ed25519", "-N", "", "-f", key := str(OPTIONS.work / "key"))
    first.ask("-n", "mpi", "secret", "create", "ssh_key", key)
    os.environ |= {"MPI_IMAGE": PACKAGES_IMAGE, "CPUS": str(first.nodes()["c"]["facts"]["cpus"])}
    first.ask("deploy", str(EXAMPLES / "mpi/compose.yaml"))

    first.compose(FILLER)
    first.ask("job", "run", "--detach", "mpi/pi", "-e", "ROUNDS=15")
    wait("all nodes hold the gang back", lambda: all(is_held_back(host) for host in hosts))
    require(not any(host.docker("ps", "--all", "--quiet") for host in hosts[:2]), "a part of the gang has started")
    first.ask("stop", "p/filler")

    def computes(restarts: int) -> bool:
        return f"pi is 3.14159265 on 3 hosts, restarts: {restarts}" in first.ask("job", "logs", "mpi/pi")

    wait("the gang computes, once the third host has room", lambda: computes(0))
    before = running(first, "mpi/pi")
    require(len({each["node"] for each in before}) == 3, "members share a host")
    victim = next(each for each in before if each["slot"] == {"replica": 2})
    next(host for host in hosts if host.name == victim["node_name"]).docker("kill", victim["workload"])
    wait("it computes again, after a member was killed", lambda: computes(1))
    started = {each["started_at"] for each in running(first, "mpi/pi")}
    require(started and started.isdisjoint(each["started_at"] for each in before), "a member has not restarted")
    require(
        "round 15: pi is 3.14159265 on 3 hosts, restarts: 1" in job_output(first, "mpi/pi"), "the result is missing"
    )


@pytest.fixture(scope="session")
def spark() -> Path:
    return Path(os.environ.get("SPARK_HOME") or machine.pypi("pyspark==4.*") / "pyspark")


@pytest.mark.long
@pytest.mark.docker
@pytest.mark.packages("/usr/lib/jvm/java-17-openjdk-*:openjdk-17-jre-headless")
def test_spark(spark: Path) -> None:
    """the example of Spark gives half of its workers to another queue during a computation"""
    first, _ = form_with_packages("ab", "openjdk-17-jre-headless", spark_home=spark)
    cpus, odd = divmod(first.nodes()["a"]["facts"]["cpus"], 2)
    require(not odd, "the scenario needs an even number of CPUs")
    os.environ |= {"SPARK_IMAGE": PACKAGES_IMAGE, "WORKERS": "4", "CPUS": str(cpus)}
    for queue in "spark", "reports":
        first.ask("queue", "set", queue)
    first.ask("deploy", "--detach", str(EXAMPLES / "spark/compose.yaml"))

    def shares() -> tuple[int, int]:
        return len(running(first, "spark/worker")), len(running(first, "spark/report"))

    def registered() -> int:
        return first.ask("logs", "spark/master").count("Registering worker")

    def executors() -> set[str]:
        return set(re.findall(r"Finished task .*\(executor (\d+)\)", first.ask("job", "logs", "spark/sum")))

    wait("four workers fill the cluster", lambda: shares() == (4, 0) and registered() >= 4)
    first.ask("job", "run", "--detach", "spark/sum", "-e", f"TASKS={60 * cpus}")
    wait("each worker has finished a task", lambda: len(executors()) == 4)
    first.ask("job", "run", "--detach", "spark/report", "-e", "DURATION=3600", "--matrix", "MONTH=1,2,3,4")
    wait("two of four reports run in place of two workers", lambda: shares() == (2, 2))
    log = job_output(first, "spark/sum")
    require("the sum is 4999950000" in log, "the sum is wrong")
    require("Lost executor" in log, "the computation has ended before the eviction")
    require(shares() == (2, 2), f"{shares()} workers and reports run")

    before = registered()
    first.ask("stop", "--detach", "spark/report")
    wait("the workers return, after the reports were stopped", lambda: shares() == (4, 0))
    wait("they have registered with the master", lambda: registered() >= before + 2)

"""Small services, and the replicas that a node lists."""

import itertools
import json
import time
from collections.abc import Callable
from typing import Any

from harness.checks import report, require, until
from harness.hosts import Host

READER = """services:
  reader: {command: [sleep, "9999"], secrets: [password], x-dunlin: {runtime: process}}
secrets: {password: {external: true}}
"""


def replicas(host: Host) -> dict[str, Any]:
    return {each["service"].split("/")[-1]: each for each in json.loads(host.ask("ps", "--json"))}


def address(replica: dict[str, Any]) -> str:
    return str(next(iter(replica["addresses"].values())))


def running(host: Host, service: str) -> list[Any]:
    """The running replicas of a service, or of all runs of a job."""
    replicas = json.loads(host.ask("ps", "--json"))
    return [each for each in replicas if each["service"].split("--")[0] == service and each["phase"] == "running"]


def nodes_of(host: Host, service: str) -> dict[int, str]:
    return {each["slot"]["replica"]: each["node_name"] for each in running(host, service)}


def pinned(*hosts: Host) -> dict[Host, int]:
    return {host: hosts[0].deploy(f"on-{host.name}", on=host) for host in hosts}


def all_answer(ports: dict[Host, int]) -> float:
    def wait(caller: Host, host: Host) -> float:
        return until(f"{host.name}'s service answers at {caller.name}", lambda: caller.whoami(ports[host]) == host.name)

    return sum(wait(caller, host) for caller, host in itertools.product(ports, ports))


def wait(what: str, holds: Callable[[], object]) -> None:
    """Reports the time until a condition holds. It polls slowly, to leave the cores to the workloads."""

    def poll() -> object:
        time.sleep(0.5)
        return holds()

    report(f"until {what}", f"{until(what, poll, 300):.1f} s")


def job_output(host: Host, job: str) -> str:
    """Waits until the only run of a job has succeeded, and returns its log."""

    def state() -> dict[str, Any]:
        return dict(json.loads(host.ask("job", "ls", job, "--json"))[0]["runs"][0])

    wait(f"{job} ends", lambda: state()["outcome"])
    log = host.ask("job", "logs", job)
    require(state()["outcome"] == "succeeded", f"the run is {state()}:\n{log[-4000:]}")
    return log

"""The scenarios of `scripts/sites` for gangs and queues: the examples of Open MPI and Spark."""

import hashlib
import io
import json
import os
import re
import tarfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from clustered import EXAMPLES
from internet import OPTIONS, Host, cluster, public, report, require, run, until

IMAGE = "local/batch"
USERS = b"root:*:0:0::/root:/bin/sh\nsshd:*:100:65534::/run/sshd:/bin/false\n"
UNUSED = re.compile(r"^/usr/share/(doc|man|locale)/|/jars/(rocksdb|kubernetes|hive|spark-connect)")
ENVIRONMENT = [
    "SPARK_HOME=/opt/spark",
    # All hosts share this machine's cores, so the programs must neither spin nor compile much.
    "OMPI_MCA_mpi_yield_when_idle=1",
    "JAVA_TOOL_OPTIONS=-XX:TieredStopAtLevel=1 -XX:+UseSerialGC",
]

FILLER = """
services:
  filler:
    image: local/batch
    command: sleep infinity
    stop_grace_period: 0s
    deploy: {placement: {constraints: [node.hostname==c]}, resources: {reservations: {cpus: "$CPUS"}}}
"""


def installed_files(*packages: str) -> set[Path]:
    """The files of these Debian packages of this machine and of their dependencies."""
    listed = run("dpkg-query", "--show", "--showformat", "${Package} ${Pre-Depends},${Depends}\n").splitlines()
    needs = {name: re.findall(r"[a-z][\w.+-]+", rest) for name, rest in (line.split(" ", 1) for line in listed)}
    found = list(packages)
    for name in found:
        found += (needs.keys() & needs.get(name, [])) - set(found)
    paths = [Path(line) for line in run("dpkg-query", "--listfiles", *found).splitlines() if line.startswith("/")]
    return {path.parent.resolve() / path.name for path in paths if path.name and path.exists()}


def add(archive: tarfile.TarFile, name: str, content: bytes) -> None:
    entry = tarfile.TarInfo(name)
    entry.size = len(content)
    archive.addfile(entry, io.BytesIO(content))


def form(names: str, *packages: str, spark_home: Path | None = None) -> list[Host]:
    """Starts a cluster whose engines have an image of these packages."""
    files = installed_files("bash", "coreutils", "dash", "grep", "python3", *packages)
    # No package lists the links of `update-alternatives`.
    links = [path for pattern in ("etc/alternatives/*", "usr/bin/*", "usr/lib/*/*") for path in Path("/").glob(pattern)]
    files |= {link for link in links if link.is_symlink() and link.resolve() in files}
    members = {path: path for path in (*files, Path("/tmp"))}
    if spark_home:
        parts = [path for part in ("bin", "jars", "python/lib") for path in (spark_home / part).iterdir()]
        members |= {"/opt/spark" / path.relative_to(spark_home): path for path in parts}
    with tarfile.open(layer := OPTIONS.work / "layer.tar", "w") as archive:
        for name, path in sorted(members.items()):
            if not UNUSED.search(str(name)):
                archive.add(path, name, recursive=False)
        add(archive, "etc/passwd", USERS)
    # An archive as `docker save` writes it spares the engines two copies of a large image.
    with layer.open("rb") as file:
        rootfs = {"type": "layers", "diff_ids": [f"sha256:{hashlib.file_digest(file, 'sha256').hexdigest()}"]}
    architecture = run("dpkg", "--print-architecture").strip()
    config = {"os": "linux", "architecture": architecture, "rootfs": rootfs, "config": {"Env": ENVIRONMENT}}
    manifest = [{"Config": "config.json", "RepoTags": [f"{IMAGE}:latest"], "Layers": [layer.name]}]
    with tarfile.open(image := OPTIONS.work / "image.tar", "w") as archive:
        archive.add(layer, layer.name)
        add(archive, "config.json", json.dumps(config).encode())
        add(archive, "manifest.json", json.dumps(manifest).encode())
    layer.unlink()
    hosts = [public(name) for name in names]
    for host in hosts:
        host.start_engine()
    loads = [host.spawn("load", "docker", "--host", host.engine, "load", "--input", str(image)) for host in hosts]
    require(all(load.wait() == 0 for load in loads), "an engine has not loaded the image")
    image.unlink()
    cluster(*hosts)
    return hosts


def running(host: Host, service: str) -> list[Any]:
    """The running replicas of a service, or of all runs of a job."""
    replicas = json.loads(host.ask("ps", "--json"))
    return [each for each in replicas if each["service"].split("--")[0] == service and each["phase"] == "running"]


def wait(what: str, holds: Callable[[], object]) -> None:
    """Reports the time until a condition holds. It polls slowly, to leave the cores to the workloads."""

    def poll() -> object:
        time.sleep(0.5)
        return holds()

    report(f"until {what}", f"{until(what, poll, 300):.1f} s")


def output(host: Host, job: str) -> str:
    """Waits until the only run of a job has succeeded, and returns its log."""

    def state() -> dict[str, Any]:
        return dict(json.loads(host.ask("job", "ls", job, "--json"))[0]["runs"][0])

    wait(f"{job} ends", lambda: state()["outcome"])
    log = host.ask("job", "logs", job)
    require(state()["outcome"] == "succeeded", f"the run is {state()}:\n{log[-4000:]}")
    return log


def is_held_back(host: Host) -> bool:
    """Whether the host's plan has a run for which it finds no room."""
    queues = json.loads(host.ask("queue", "ls", "--json"))
    return any("no node takes it" in place["reason"] for queue in queues for place in queue["places"])


def mpi() -> None:
    """the example of Open MPI waits for room on three hosts, and restarts as a whole when a member is killed"""
    hosts = form("abc", "openmpi-bin", "openssh-server", "python3-mpi4py")
    first = hosts[0]
    run("ssh-keygen", "-t", "ed25519", "-N", "", "-f", key := str(OPTIONS.work / "key"))
    first.ask("-n", "mpi", "secret", "create", "ssh_key", key)
    os.environ |= {"MPI_IMAGE": IMAGE, "CPUS": str(first.nodes()["c"]["facts"]["cpus"])}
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
    require("round 15: pi is 3.14159265 on 3 hosts, restarts: 1" in output(first, "mpi/pi"), "the result is missing")


def spark() -> None:
    """the example of Spark gives half of its workers to another queue during a computation; needs SPARK_HOME"""
    if not (home := os.environ.get("SPARK_HOME")):
        print("  skipped: set SPARK_HOME to the folder of Spark 4, or of the Python package pyspark")
        return
    first, _ = form("ab", "openjdk-17-jre-headless", spark_home=Path(home))
    cpus, odd = divmod(first.nodes()["a"]["facts"]["cpus"], 2)
    require(not odd, "the scenario needs an even number of CPUs")
    os.environ |= {"SPARK_IMAGE": IMAGE, "WORKERS": "4", "CPUS": str(cpus)}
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
    log = output(first, "spark/sum")
    require("the sum is 4999950000" in log, "the sum is wrong")
    require("Lost executor" in log, "the computation has ended before the eviction")
    require(shares() == (2, 2), f"{shares()} workers and reports run")

    before = registered()
    first.ask("stop", "--detach", "spark/report")
    wait("the workers return, after the reports were stopped", lambda: shares() == (4, 0))
    wait("they have registered with the master", lambda: registered() >= before + 2)

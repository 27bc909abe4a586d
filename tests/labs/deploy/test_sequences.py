"""Drawn sequences of commands run on real daemons."""

import subprocess

import pytest

from harness.checks import require, run
from harness.docker_client import front
from harness.hosts import Host
from harness.images import IMAGE
from harness.options import OPTIONS, seeds
from harness.scenarios import built


@pytest.mark.long
@pytest.mark.docker
@pytest.mark.also("docker")
def test_sequences(hosts: list[Host]) -> None:
    """the sequences of tests/sequences, with real daemons, engines and command lines"""
    hosts[0].ask("backup", "target", "add", "store", "node:a")
    lab = ["--lab", str(OPTIONS.work), "--binary", OPTIONS.binary, "--image", IMAGE]
    for seed in seeds(*range(1, 5)):
        done = subprocess.run([built("sequences"), *lab, "--seed", str(seed)])
        require(done.returncode == 0, f"the sequence {seed} fails")
        run("docker", "--host", front(hosts[0]), "stack", "rm", f"p{seed}")


@pytest.mark.long
@pytest.mark.docker
@pytest.mark.usefixtures("hosts")
def test_sequences_of_releases() -> None:
    """the sequences of releases, with real daemons and engines"""
    drawn = seeds(*range(1, 7))
    lab = ["--lab", str(OPTIONS.work), "--binary", OPTIONS.binary, "--image", IMAGE]
    chosen = ["--releases", "--seed", str(drawn[0]), "--count", str(len(drawn)), "--jobs", "3"]
    require(subprocess.run([built("sequences"), *lab, *chosen]).returncode == 0, "a sequence fails")

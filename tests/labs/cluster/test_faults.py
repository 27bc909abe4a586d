"""Hosts lose power or their network, and the cluster heals."""

import os

import pytest

from harness.options import OPTIONS, seeds
from harness.scenarios import scenario


@pytest.mark.quick
def test_kill() -> None:
    """a host loses power or its network cable, and its replicas move"""
    scenario("kill")


@pytest.mark.quick
def test_partition() -> None:
    """both sides of a partition take edits, and merge"""
    scenario("partition")


@pytest.mark.long
def test_isolated() -> None:
    """a host reboots while it is cut off"""
    scenario("isolated")


@pytest.mark.long
def test_blackout() -> None:
    """all hosts lose power"""
    scenario("blackout")


@pytest.mark.long
def test_rough() -> None:
    """daemons restart one by one, power is lost in an update, and a clock is wrong"""
    scenario("rough")


@pytest.mark.long
@pytest.mark.docker
def test_docker_kill() -> None:
    """a host with containers is lost"""
    scenario("docker-kill")


@pytest.mark.long
@pytest.mark.docker
@pytest.mark.also("core")
def test_torture() -> None:
    """a seeded mix of faults and changes on five hosts, judged from outside"""
    os.environ.setdefault("DUNLIN_REQUIRE_FAULTS", "1")
    for seed in seeds(1):
        scenario("torture", "--hosts=5", f"--seconds={OPTIONS.seconds or 120}", f"--seed={seed}")

"""Services and projects are deployed on three hosts."""

import pytest

from harness import engines
from harness.scenarios import scenario


# An auction for a service without preferences leaves out a host that bids 150 ms later than the others.
@pytest.mark.alone
def test_processes() -> None:
    """processes are placed on all hosts"""
    scenario("deploy")


@pytest.mark.long
@pytest.mark.docker
def test_docker_deploy() -> None:
    """containers are placed on all hosts"""
    scenario("docker-deploy")


@pytest.mark.long
@engines.each("docker", "containerd", "podman")
def test_docker_stack(engine: str) -> None:
    """a project with databases meets each failure of a container and a host"""
    scenario("docker-stack")

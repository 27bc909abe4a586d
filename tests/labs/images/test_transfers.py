"""Images travel between nodes."""

import pytest

from harness import engines
from harness.scenarios import scenario


@engines.each("docker", "containerd", "podman")
def test_docker_images(engine: str) -> None:
    """nodes share the layers of an image, also without its registry"""
    scenario("docker-images")


@pytest.mark.long
@pytest.mark.docker
def test_small_disk() -> None:
    """updates bring more images than a disk holds"""
    scenario("small-disk")

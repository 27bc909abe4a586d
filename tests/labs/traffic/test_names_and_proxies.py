"""Names, certificates and requests through the proxies."""

import pytest

from harness import engines
from harness.scenarios import scenario


@pytest.mark.quick
def test_names() -> None:
    """names follow changes, and come back after a host has lost its network"""
    scenario("names")


@pytest.mark.long
@pytest.mark.packages("pebble:pebble")
def test_certificates() -> None:
    """the node that orders a certificate is killed in the middle of the order"""
    scenario("certificates")


@pytest.mark.long
def test_load() -> None:
    """no request fails while a service is updated and a host is drained"""
    scenario("load")


@pytest.mark.long
@pytest.mark.packages("pebble:pebble")
def test_https() -> None:
    """steady HTTPS load while a host dies and a daemon restarts"""
    scenario("https")


@engines.each("docker", "containerd", "podman")
def test_docker_names(engine: str) -> None:
    """containers call each other by their short names, across hosts and networks"""
    scenario("docker-names")


@pytest.mark.long
@engines.each("docker", "containerd", "podman")
def test_docker_clients(engine: str) -> None:
    """UDP programs in containers see their clients' addresses"""
    scenario("docker-clients")

"""Other container engines than the machine's own Docker. The script `engine` describes them."""

import os
import subprocess
from pathlib import Path

import pytest

from harness.options import CACHE, OPTIONS

HERE = Path(__file__).parent

# The newest Docker and the newest Podman. Both come with the newest nft.
NEWEST = "containerd", "newest-podman"


def each(*names: str) -> pytest.MarkDecorator:
    """Repeats a lab that has the fixture `engine`. The runs on other engines than the machine's are nightly."""
    runs = [pytest.param(name, marks=[pytest.mark.docker, *marks(name)]) for name in names]
    return pytest.mark.parametrize("engine", runs, indirect=True)


def marks(name: str) -> list[pytest.MarkDecorator]:
    if name == "docker":
        return []
    return [pytest.mark.nightly, pytest.mark.debian, pytest.mark.also("newest" if name in NEWEST else "runtimes")]


def use(name: str) -> None:
    subprocess.run([HERE / "engine", "get", name], check=True)
    os.environ["PATH"] = f"{CACHE}/engines/{name}/bin:{os.environ['PATH']}"
    if name != "docker":
        os.environ["DUNLIN_LAB_ENGINE"] = str(HERE / f"start-{name}")
    if name == "containerd":
        # With this plugin, `docker build` uses BuildKit.
        (client := OPTIONS.work / "docker-client").mkdir()
        (client / "cli-plugins").symlink_to(CACHE / "engines/containerd/root/usr/libexec/docker/cli-plugins")
        os.environ["DOCKER_CONFIG"] = str(client)

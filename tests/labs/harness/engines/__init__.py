"""Other container engines than the machine's own Docker. The script `engine` describes them."""

import os
import subprocess
from pathlib import Path

import pytest

from harness.options import CACHE, OPTIONS

HERE = Path(__file__).parent


def each(*names: str) -> pytest.MarkDecorator:
    """Repeats a lab that has the fixture `engine`. The runs on other engines than the machine's are nightly."""
    others = [pytest.mark.nightly, pytest.mark.debian, pytest.mark.also("runtimes")]
    runs = [pytest.param(name, marks=[pytest.mark.docker, *(others if name != "docker" else [])]) for name in names]
    return pytest.mark.parametrize("engine", runs, indirect=True)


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

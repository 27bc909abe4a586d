"""Puts another container engine in the place of the machine's own. Benchmarks use it too, so it needs no pytest."""

import os
import subprocess
from pathlib import Path

from harness.options import CACHE, OPTIONS

SCRIPTS = Path(__file__).parent / "engines"


def use_engine(name: str) -> None:
    subprocess.run([SCRIPTS / "engine", "get", name], check=True)
    os.environ["PATH"] = f"{CACHE}/engines/{name}/bin:{os.environ['PATH']}"
    if name != "docker":
        os.environ["DUNLIN_LAB_ENGINE"] = str(SCRIPTS / f"start-{name}")
    if name == "containerd":
        # With this plugin, `docker build` uses BuildKit.
        (client := OPTIONS.work / "docker-client").mkdir()
        (client / "cli-plugins").symlink_to(CACHE / "engines/containerd/root/usr/libexec/docker/cli-plugins")
        os.environ["DOCKER_CONFIG"] = str(client)

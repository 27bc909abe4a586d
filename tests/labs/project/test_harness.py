"""The harness reports what a lab has done, and leaves nothing of it behind."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from harness.options import OPTIONS, TOP

LABS = """
import os, subprocess, pytest
from harness import machine
from harness.checks import require, run
from harness.hosts import found, public
from harness.options import OPTIONS

def test_litters():
    found(public("a"))
    run("mount", "-t", "tmpfs", "litter", "/mnt")
    print("work:", OPTIONS.work)

def test_fails():
    (OPTIONS.work / "a.log").write_text("last words")
    require(False, "the reason")

def test_dies():
    os.kill(os.getpid(), 9)

@pytest.mark.packages("no-such-program:dash")
def test_lacks():
    pass
"""


def test_outcomes() -> None:
    """a failure, a crash and a missing program are told apart, and no process, mount or file outlives its lab"""
    (folder := OPTIONS.work / "subject").mkdir()
    (folder / "test_labs.py").write_text(LABS)
    # This lab has no network, so it must not ask for Debian's list of packages.
    (OPTIONS.work / "apt-get").symlink_to("/bin/true")
    paths = [str(TOP / "tests/labs"), str(Path(pytest.__file__).parents[1])]
    environment = os.environ | {"PYTHONPATH": ":".join(paths), "PATH": f"{OPTIONS.work}:{os.environ['PATH']}"}
    plugins = "-p", "harness.plugin", "-p", "harness.fixtures"
    command = [sys.executable, "-m", "pytest", "-qs", *plugins, f"--binary={OPTIONS.binary}"]
    done = subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True)

    assert done.returncode == 1, done.stdout + done.stderr
    for expected in "2 failed, 1 passed, 1 skipped", "the reason", "last words", "has died", "skipped: needs no-such":
        assert expected in done.stdout
    work = done.stdout.partition("work: ")[2].split()[0]
    assert not Path(work).exists()
    assert "litter" not in Path("/proc/mounts").read_text()
    assert not [file for file in Path("/proc").glob("*/cmdline") if work in file.read_text()]

"""Runs the scenarios of `tests/src/lab`, which are written in Rust because they use Dunlin's own types."""

import os
import subprocess
from pathlib import Path
from unittest import SkipTest

from harness.checks import require
from harness.options import OPTIONS


def built(name: str) -> Path:
    """A program of the tests: the one that `scripts/test` names, or else from the build of the program under test."""
    program = Path(os.environ.get(name.upper()) or Path(OPTIONS.binary).with_name(name))
    require(program.exists(), f"there is no {program}; build it with `cargo build --workspace`")
    return program


def scenario(name: str, *flags: str) -> None:
    command = [str(built("lab")), name, "--binary", OPTIONS.binary, *flags]
    lab = subprocess.Popen(command, env=os.environ | {"TMPDIR": str(OPTIONS.work)}, stdout=subprocess.PIPE, text=True)
    assert lab.stdout
    for line in lab.stdout:
        if line.startswith("skipped: "):
            raise SkipTest(line.removeprefix("skipped: ").strip())
        print(line, end="")
    require(lab.wait() == 0, f"`lab {name}` has failed")

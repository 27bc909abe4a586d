"""Asks pytest for the labs, and makes a part of each."""

import json
import os
import shlex
import subprocess
import sys
import tempfile
from pathlib import Path

from parts import Part, Problem, When

LABS = Path("tests/labs")
SUBJECTS = tuple(sorted({file.parent.name for file in LABS.glob("*/test_*.py")}))
# Stands for all labs where pytest cannot list them.
UNLISTED = Part("labs", SUBJECTS, When.QUICK, ("lab",), (), "")


def collect(optimized: bool) -> list[Part]:
    program = "$OPTIMIZED/dunlin" if optimized else "$DUNLIN"
    if not UNLISTED.subjects:
        return []
    installed = subprocess.run(["scripts/install", "pypi", "pytest>=8.4"], stdout=subprocess.PIPE, text=True)
    if installed.returncode and os.geteuid():
        return [UNLISTED]
    if installed.returncode:
        raise Problem("pip cannot install pytest, which runs the labs")
    # In the environment, the path would also reach the programs that the labs start.
    start = f"import sys; sys.path.insert(0, {installed.stdout.strip()!r}); import pytest; sys.exit(pytest.main())"
    pytest = [sys.executable, "-c", start, "--quiet", "--capture=no"]
    with tempfile.NamedTemporaryFile("r") as file:
        done = subprocess.run([*pytest, "--collect-only", f"--describe={file.name}"], capture_output=True, text=True)
        if done.returncode:
            raise Problem(f"pytest cannot read the labs:\n{done.stdout[-4000:]}{done.stderr}")
        labs = json.load(file)
    names = [lab["name"] for lab in labs]
    if twice := {name for name in names if names.count(name) > 1}:
        raise Problem(f"two labs are named {twice.pop()}; rename one")
    return [
        Part(
            lab["name"],
            tuple(dict.fromkeys([lab["name"].partition("/")[0], *lab["also"]])),
            next((when for when in reversed(When) if when in lab["markers"]), When.CI),
            ("lab", "alone") if "alone" in lab["markers"] else ("lab",),
            (),
            f"{shlex.join([*pytest, lab['id']])} --binary={program}",
        )
        for lab in labs
    ]

"""Installs what a lab needs, or skips the lab. These functions use the machine's network, so a lab cannot call them
itself: they belong in fixtures with `scope="session"`."""

import glob
import os
import shutil
import subprocess
import sys
from pathlib import Path
from unittest import SkipTest

from harness.options import CACHE, TOP

BASICS = "ip:iproute2", "nft:nftables", "curl:curl", "git:git", "openssl:openssl"


def skip_unless(line: str, reason: str) -> None:
    """Skips the lab unless this line of sh succeeds."""
    if subprocess.run(line, shell=True, capture_output=True).returncode:
        raise SkipTest(reason)


def install(*pairs: str) -> None:
    """Installs each PROGRAM:PACKAGE, or skips the lab."""
    subprocess.run([TOP / "scripts/install", *pairs], check=True)
    for program, _, package in (pair.partition(":") for pair in pairs):
        if package and not (glob.glob(program) if "/" in program else shutil.which(program)):
            raise SkipTest(f"needs {program}, from Debian's package {package}")


def pypi(*packages: str) -> Path:
    """Returns the folder that has these packages."""
    done = subprocess.run([TOP / "scripts/install", "pypi", *packages], stdout=subprocess.PIPE, text=True)
    if done.returncode:
        raise SkipTest(f"needs {', '.join(packages)} from PyPI")
    return Path(done.stdout.strip())


def make_importable(*packages: str) -> None:
    sys.path.append(str(pypi(*packages)))


def conda(program: str, package: str) -> None:
    """Puts a program of conda-forge on the PATH, unless the machine has its own."""
    if not shutil.which(program):
        os.environ["PATH"] += f":{conda_program(program, package).parent}"


def conda_program(program: str, package: str) -> Path:
    """Returns the path of a program of conda-forge."""
    home = CACHE / "tools" / package
    if not (path := home / "bin" / program).exists():
        skip_unless("command -v micromamba", f"needs micromamba, to install {package} from conda-forge")
        subprocess.run(["micromamba", "create", "-qy", "-p", home, "-c", "conda-forge", package], check=True)
    return path


def build(*words: str) -> str:
    """Returns the path of the program that `scripts/build` makes."""
    return subprocess.check_output([TOP / "scripts/build", *words], text=True).strip()


def release(name: str) -> str:
    """Returns the path of a released program."""
    said = subprocess.check_output([Path(__file__).with_name("build-release"), name], text=True).strip()
    if said.startswith("skipped: "):
        raise SkipTest(said.removeprefix("skipped: "))
    return said

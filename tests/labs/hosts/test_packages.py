"""The files of a release are made, and installed in a clean Debian."""

import subprocess
from pathlib import Path

import pytest

from harness.options import OPTIONS, TOP

HERE = Path(__file__).parent
pytestmark = pytest.mark.debian


@pytest.fixture(scope="session")
def clean_debian(request: pytest.FixtureRequest) -> str:
    # The licence notices come from the crates.
    subprocess.run(["cargo", "fetch", "--locked", "--quiet"], cwd=TOP, check=True)
    variant = getattr(request, "param", "")
    return subprocess.check_output([TOP / "scripts/packaging/clean-debian", variant], text=True).strip()


def test_package(clean_debian: str) -> None:
    """the package runs the demo and a service; two hosts are added over ssh, and go on without the first"""
    subprocess.run([HERE / "package.sh", OPTIONS.binary, clean_debian], check=True)


@pytest.mark.long
@pytest.mark.also("upgrade")
@pytest.mark.parametrize("clean_debian", ["cloud-init"], indirect=True)
def test_package_upgrade(clean_debian: str) -> None:
    """in addition, a fourth host joins by cloud-init, and all are upgraded from a package"""
    subprocess.run([HERE / "package.sh", OPTIONS.binary, clean_debian, "--long"], check=True)


@pytest.mark.long
@pytest.mark.docker
@pytest.mark.also("project")
def test_release(clean_debian: str) -> None:
    """scripts/release and scripts/publish refuse what is wrong, and then make a whole version"""
    subprocess.run([HERE / "release.sh", OPTIONS.binary], check=True)

"""The fixtures `wordpress`, `gitea` and `shop`. Each is an `Application` that has not been started."""

import pytest

from harness import machine
from harness.applications import images
from harness.applications.gitea import Gitea
from harness.applications.shop import Shop
from harness.applications.wordpress import WordPress
from harness.options import OPTIONS


def build(wanted: list[images.Image]) -> None:
    """Only fixtures of the session have the network for this."""
    for image in images.layers(wanted):
        if not image.cached.exists():
            machine.skip_unless("grep -x ID=debian /etc/os-release", "needs Debian")
            if image.conda:
                machine.skip_unless(
                    "command -v micromamba", f"needs micromamba, to take {image.conda} from conda-forge"
                )
    images.build(wanted)


@pytest.fixture(scope="session")
def wordpress_images() -> None:
    build(WordPress.images)


@pytest.fixture(scope="session")
def gitea_images() -> None:
    build(Gitea.images)


@pytest.fixture(scope="session")
def shop_images() -> None:
    build(Shop.images)


@pytest.fixture
def wordpress(wordpress_images: None) -> WordPress:
    return WordPress(OPTIONS.work / "projects")


@pytest.fixture
def gitea(gitea_images: None) -> Gitea:
    return Gitea(OPTIONS.work / "projects")


@pytest.fixture
def shop(shop_images: None) -> Shop:
    return Shop(OPTIONS.work / "projects")

"""Other container engines than the machine's own Docker. The script `engine` describes them."""

import pytest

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

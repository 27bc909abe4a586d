"""The spare copy of an image."""

import json

import pytest

from harness.checks import require, until
from harness.hosts import public, speed_up
from harness.images import IMAGE, form


@pytest.mark.long
@pytest.mark.docker
def test_pruned_spare() -> None:
    """the copy of an image that no registry has returns after `docker image prune`"""
    speed_up(10)
    one, two = public("one"), public("two")
    form([one, two], [one, two])
    two.docker("rmi", IMAGE)
    web = {"image": IMAGE, "command": ["sleep", "999"], "stop_grace_period": "0s"}
    one.ask("cordon", "two")
    one.compose(json.dumps({"services": {"web": web}}))
    one.ask("uncordon", "two")

    def has_copy() -> bool:
        return bool(two.docker("images", "--all", "--quiet").strip())

    until("the second host has a copy", has_copy, 180)
    copy = two.docker("images", "--all", "--quiet", "--no-trunc").split()[0]
    require(copy in two.docker("image", "prune", "--all", "--force"), "the prune has spared the copy")
    until("the copy is back", has_copy, 180)

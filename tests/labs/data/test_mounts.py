"""Docker Compose is the judge of mounts: containers see the same bytes under Dunlin, or a command has failed and named
a step that works. A drain, failover or restore may also be refused, if the containers then still see the same bytes.

`DUNLIN_SEEDS=7` or `DUNLIN_SEEDS=0..20` replaces the seeds.
"""

import pytest

from harness import engines
from harness.mounts.judge import judge
from harness.options import seeds

pytestmark = [pytest.mark.docker, pytest.mark.packages("docker-compose:docker-compose")]

SEEDS, BATCH = seeds(*range(100)), 20


@engines.each("docker", "containerd")
def test_mounts(engine: str) -> None:
    """a few drawn projects see the same files as under Docker Compose"""
    # These draw edits from both other checkouts, a new service, a drain, a restore and a failover.
    judge(seeds(4, 5, 12))


@pytest.mark.nightly
@pytest.mark.parametrize("first", SEEDS[::BATCH])
def test_many_mounts(first: int) -> None:
    """twenty of them, on one cluster"""
    judge([seed for seed in SEEDS if first <= seed < first + BATCH])

"""Docker Compose is the judge of daily work: after each edit, build, pull, `up`, `run` and `exec`, the same code serves
with the same schema, and the same bytes and exit code arrive; or Dunlin's command has failed and changed nothing.

`DUNLIN_SEEDS=7` or `DUNLIN_SEEDS=0..200` replaces the seeds.
"""

import pytest

from harness import engines, machine
from harness.daily.judge import judge
from harness.options import seeds

pytestmark = [pytest.mark.docker, pytest.mark.also("images", "jobs")]

SEEDS, BATCH = seeds(*range(200)), 50


@pytest.fixture(scope="session")
def compose() -> str:
    """Debian's Compose is some releases behind."""
    return str(machine.conda_program("docker-compose", "docker-compose"))


@engines.each("docker", "containerd")
def test_daily_work(engine: str, compose: str) -> None:
    """a few drawn days of work give the same results as under Docker Compose"""
    # Together these draw each kind of step, edit and service, each flag of `up`, a laptop, and a run on the other node.
    judge(seeds(12, 26, 117, 163, 170), compose)


@pytest.mark.nightly
@pytest.mark.parametrize("first", SEEDS[::BATCH])
def test_much_daily_work(first: int, compose: str) -> None:
    """fifty of them, on one cluster"""
    judge([seed for seed in SEEDS if first <= seed < first + BATCH], compose)

"""Seeded sequences of users' commands and faults on three real daemons, after which a service must have the right data.

Even seeds use `failover: ask`, odd ones `auto`. A seed repeats the steps, but neither their timing nor Dunlin's choice
of nodes.
"""

import os
import subprocess

import pytest

from harness.checks import Failure
from harness.copies.cluster import VOLUMES
from harness.copies.steps import Sequence, plan
from harness.hosts import output
from harness.options import OPTIONS, seeds

# Together, these draw each step with both kinds of failover. In 65, two voters leave within seconds.
SEEDS = 4, 6, 17, 23, 30, 32, 38, 43, 65, 81
# The gate of a release runs each lab once.
FIRST, *FURTHER = seeds(*SEEDS)


def play(seed: int, steps: list[str]) -> None:
    os.chdir(OPTIONS.work)
    sequence = Sequence(seed)
    try:
        sequence.play(steps)
    except (Failure, subprocess.TimeoutExpired):
        histories = (f"volume history {volume}" for volume in VOLUMES)
        for command in "ps", "volume ls", f"volume inspect {VOLUMES[0]}", *histories:
            print(output(sequence.entry, *command.split()))
        raise


@pytest.mark.parametrize("seed", [4, 5])
def test_choice_of_copy(seed: int) -> None:
    """the steps that make another copy the active one"""
    play(seed, ["remove", "force", "restore", "lose"])


@pytest.mark.long
@pytest.mark.parametrize("seed", [FIRST, *(pytest.param(seed, marks=pytest.mark.nightly) for seed in FURTHER)])
def test_copies(seed: int) -> None:
    """ten drawn steps"""
    play(seed, plan(seed, 10))

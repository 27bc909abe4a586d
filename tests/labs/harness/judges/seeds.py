"""Plays seeds, prints the story of each that fails, and counts the refusals."""

import subprocess
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from typing import TypeVar

from harness.checks import Failure, report

# The share of refusals says little about fewer commands.
FEWEST_COUNTED = 15

A = TypeVar("A")
B = TypeVar("B")


def at_once(first: Callable[[], A], second: Callable[[], B]) -> tuple[A, B]:
    with ThreadPoolExecutor() as pool:
        pending, result = pool.submit(first), second()
        return pending.result(), result


@dataclass
class Record:
    """What has happened in one seed. Steps are counted by their kind."""

    seed: int
    transcript: list[str] = field(default_factory=list)
    taken: Counter[str] = field(default_factory=Counter)
    refused: Counter[str] = field(default_factory=Counter)
    place: str = "before the first step"
    problem: str = ""

    def begin(self, number: int, step: object) -> None:
        self.place = f"step {number} ({step})"
        self.transcript.append(f"# {number}. {step}")

    def refuse(self, kind: str, said: str) -> None:
        self.refused[kind] += 1
        print(f"seed {self.seed}, {self.place} was refused:\n{said}", flush=True)


def play_one(seed: int, play: Callable[[Record], None]) -> Record:
    record = Record(seed)
    begun = time.monotonic()
    try:
        play(record)
    except (AssertionError, Failure, subprocess.TimeoutExpired) as error:
        problem = f"seed {seed}, {record.place}: {error}"
        # One write keeps the story apart from those of other threads.
        print("\n".join([f"\n=== DUNLIN_SEEDS={seed}", *record.transcript, problem]), flush=True)
        record.problem = problem.splitlines()[0]
    report(f"seed {seed} {'failed' if record.problem else 'passed'}", f"{time.monotonic() - begun:.1f} s")
    return record


def play_all(seeds: list[int], play: Callable[[Record], None], *, most_refused: float, at_a_time: int = 1) -> None:
    """Fails after the last seed if one has failed, or if Dunlin has refused more than this share of the steps."""
    with ThreadPoolExecutor(at_a_time) as pool:
        records = list(pool.map(lambda seed: play_one(seed, play), seeds))
    problems = [record.problem for record in records if record.problem]
    taken = sum((record.taken for record in records), Counter[str]())
    refused = sum((record.refused for record in records), Counter[str]())
    report("failed seeds", f"{len(problems)} of {len(seeds)}")
    for kind in sorted(taken):
        report(f"refusals of {kind}", f"{refused[kind]} of {taken[kind]}")
    if taken.total() >= FEWEST_COUNTED and refused.total() > most_refused * taken.total():
        problems.append(f"Dunlin refused {refused.total()} of {taken.total()} steps")
    assert not problems, "\n".join(problems)

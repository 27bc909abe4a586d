"""Plays scenarios on both sides, compares them after each step, and counts the refusals."""

import subprocess
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import TypeVar

from harness.checks import Failure, report

from .compose import Compose
from .draw import Action, Scenario, Step, draw
from .dunlin import Dunlin
from .hosts import Hosts

MOST_REFUSED = 1 / 3
# The share of refusals says little about fewer commands.
FEWEST_COUNTED = 15

A = TypeVar("A")
B = TypeVar("B")


def at_once(first: Callable[[], A], second: Callable[[], B]) -> tuple[A, B]:
    with ThreadPoolExecutor() as pool:
        pending, result = pool.submit(first), second()
        return pending.result(), result


def restore(step: Step, text: str, compose: Compose, dunlin: Dunlin) -> bool:
    """A restore must undo a write, so Compose's side gets that write only after a refusal."""
    if dunlin.attempt(f"backup run {dunlin.project}"):
        return False
    dunlin.write(saved := dunlin.saved(step.services), text)
    dunlin.follow(f"stop {dunlin.project}")
    if refusal := dunlin.attempt(f"backup restore {dunlin.project}"):
        compose.write(saved, text)
    dunlin.follow(f"start {dunlin.project}")
    return not refusal


def take(step: Step, text: str, compose: Compose, dunlin: Dunlin) -> bool:
    """Returns whether Dunlin took the step without a refusal."""
    match step.action:
        case "write":
            at_once(lambda: compose.write(step.services, text), lambda: dunlin.write(step.services, text))
            return True
        case "drain":
            return dunlin.drain(step.services)
        case "failover":
            return dunlin.fail_over(step.services)
        case "restore":
            return restore(step, text, compose, dunlin)
        case "up" | "restart" | "add" | "down":
            return at_once(lambda: compose.apply(step, text), lambda: dunlin.apply(step, text))[1]


def may_be_refused(scenario: Scenario, number: int) -> bool:
    """Dunlin has no reason to refuse a deploy beside the data, or to save and move a project's plain files."""
    step, earlier = scenario.steps[number], scenario.steps[:number]
    has_moved = any(each.action in ("drain", "failover") for each in earlier)
    if step.action in ("drain", "failover", "restore"):
        # The first move leaves files behind, which may be in the way of the second.
        is_return = has_moved and step.action != "restore"
        return is_return or not all(mount.source.is_in_project for own in step.services.values() for mount in own)
    return has_moved or step.checkout != "home" or step.action == "restart" and step.edited is not None


def compare(step: Step, compose: Compose, dunlin: Dunlin) -> None:
    expected, seen = at_once(lambda: compose.read(step.services), lambda: dunlin.read(step.services))
    assert any(" = " in line for line in expected), "Compose's containers see no file"
    lines = [f"  {'Dunlin ' if line in seen else 'Compose'} {line}" for line in sorted(expected ^ seen)]
    assert not lines, "\n".join(["the containers see different bytes", *lines])


def play(seed: int, hosts: Hosts, taken: Counter[Action], refused: Counter[Action]) -> str:
    """Returns a line about the first violation, if there is one."""
    scenario = draw(seed)
    compose, dunlin = Compose(scenario, hosts.judge), Dunlin(scenario, hosts)
    try:
        for number, step in enumerate(scenario.steps):
            dunlin.transcript.append(f"# {number}. {step}")
            if not take(step, f"step{number}", compose, dunlin):
                refused[step.action] += 1
                print(f"seed {seed}, step {number} ({step}) was refused:", dunlin.refusal, sep="\n")
                assert may_be_refused(scenario, number), "Dunlin refused a step that has to work"
            taken[step.action] += step.action != "write"
            compare(step, compose, dunlin)
    except (AssertionError, Failure, subprocess.TimeoutExpired) as error:
        problem = f"seed {seed}, step {number} ({step}): {error}"
        print(f"\n=== DUNLIN_SEEDS={seed}", scenario, *dunlin.transcript, problem, sep="\n", flush=True)
        return problem.splitlines()[0]
    finally:
        at_once(compose.remove, dunlin.remove)
    return ""


def judge(seeds: list[int]) -> None:
    hosts, problems, taken, refused = Hosts(), [], Counter[Action](), Counter[Action]()
    for seed in seeds:
        begun = time.monotonic()
        if problem := play(seed, hosts, taken, refused):
            problems.append(problem)
        report(f"seed {seed} {'failed' if problem else 'passed'}", f"{time.monotonic() - begun:.1f} s")
    for action in sorted(+taken):
        report(f"refusals of {action}", f"{refused[action]} of {taken[action]}")
    if taken.total() >= FEWEST_COUNTED and refused.total() > MOST_REFUSED * taken.total():
        problems.append(f"Dunlin refused {refused.total()} of {taken.total()} steps")
    assert not problems, "\n".join(problems)

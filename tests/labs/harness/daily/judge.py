"""Plays scenarios on both sides, and compares them after each step."""

import contextlib
from dataclasses import replace

from harness.checks import Failure, until
from harness.judges.hosts import Hosts
from harness.judges.seeds import Record, at_once, play_all
from harness.network import enter
from harness.registry import Registry

from .draw import Step, draw
from .project import BASE, REGISTRY, REGISTRY_PORT
from .sides import Answers, Compose, Dunlin, Result, has_failed
from .streams import difference, marked

MOST_REFUSED = 1 / 20
AT_A_TIME = 5
# The seconds in which a started program listens, and every node's proxy knows of it.
PATIENCE = 15


def start_registry(hosts: Hosts) -> Registry:
    """Every host reaches the same images at its own loopback address."""
    registries = []
    for host in *hosts.nodes, hosts.judge, hosts.laptop:
        enter(host.name)
        registries.append(Registry(port=REGISTRY_PORT))
    enter("internet")
    for other in registries[1:]:
        other.blobs = registries[0].blobs
        other.tags = registries[0].tags
    registries[0].push(BASE, "0")
    return registries[0]


def comparable(answers: Answers, started: set[str]) -> Answers:
    """The sides may restart unchanged code at different times, so only new code must have found the same schema."""
    return {
        address: replace(answer, schema_at_start=None) if answer and address not in started else answer
        for address, answer in answers.items()
    }


def with_new_code(before: Answers, after: Answers) -> set[str]:
    codes = {address: answer.code for address, answer in before.items() if answer}
    return {address for address, answer in after.items() if answer and answer.code != codes.get(address)}


def require_answers(problem: str, dunlin: Dunlin, step: Step, expected: Answers, started: set[str]) -> None:
    expected = comparable(expected, started)
    lines: list[str] = []

    def are_equal() -> bool:
        lines.clear()
        for node in dunlin.nodes:
            for address, seen in comparable(dunlin.answers(step.project, node), started).items():
                if seen != expected.get(address):
                    lines.append(
                        f"  {address} of {node.name}\n    expected {expected.get(address)}\n    seen     {seen}"
                    )
        return not lines

    with contextlib.suppress(Failure):
        until("the answers are equal", are_equal, PATIENCE)
    assert not lines, "\n".join([problem, *lines])


def require_same_result(step: Step, expected: Result, seen: Result) -> None:
    codes = f"exit code {seen.returncode}, and under Compose {expected.returncode}"
    if not step.program:
        assert not expected.returncode, codes
        return
    # Compose prints a build's progress to standard output, but Dunlin's must hold only the program's bytes.
    output = marked(expected.stdout)
    assert seen.stdout == output, f"the output differs\n{difference(output, seen.stdout)}"
    errors = marked(expected.stderr)
    assert marked(seen.stderr) == errors, f"standard error differs\n{difference(errors, marked(seen.stderr))}"
    assert seen.returncode == expected.returncode, codes


def take(step: Step, before: Answers, compose: Compose, dunlin: Dunlin, record: Record) -> Answers | None:
    """Returns what serves after the step, or `None` if the sides have parted because Dunlin has changed nothing."""
    revisions = dunlin.revisions()
    expected, seen = at_once(lambda: compose.take(step), lambda: dunlin.take(step))
    record.transcript += [f"--- Compose\n{compose.said}", f"--- Dunlin\n{dunlin.said}"]
    record.taken[f"{step.kind} that fails under Compose" if has_failed(expected) else step.kind] += 1
    after = compose.answers(step.project)
    if has_failed(seen):
        problem = "the command failed after it had changed something"
        assert dunlin.revisions() == revisions, f"{problem}\n  from {revisions}\n  to   {dunlin.revisions()}"
        require_answers(problem, dunlin, step, before, set())
        if has_failed(expected):
            assert before, "the project does not start under Compose"
            return after if after == before else None
        record.refuse(step.kind, dunlin.said)
        assert before, "Dunlin refused a project's first `up`"
        return None
    require_same_result(step, expected, seen)
    require_answers("other code or another schema serves", dunlin, step, after, with_new_code(before, after))
    return after


def play(record: Record, hosts: Hosts, registry: Registry, program: str) -> None:
    scenario = draw(record.seed)
    record.transcript.append(str(scenario))
    for repository in scenario.published:
        registry.push(repository, "pushed=0", dated=scenario.is_dated)
        if scenario.is_on_laptop:
            # This copy will be outdated, and must never count.
            hosts.laptop.docker("pull", f"{REGISTRY}/{repository}")
    compose = Compose(scenario, hosts, program)
    dunlin = Dunlin(scenario, hosts)
    answers: Answers = {}
    try:
        for number, step in enumerate(scenario.steps):
            record.begin(number, step)
            if step.pushed:
                registry.push(step.pushed, f"pushed={number}", dated=scenario.is_dated)
            if (after := take(step, answers, compose, dunlin, record)) is None:
                return
            answers = after
    finally:
        at_once(compose.remove, dunlin.remove)


def judge(seeds: list[int], program: str) -> None:
    """`program` is the path of Docker Compose."""
    hosts = Hosts()
    hosts.laptop.start_engine()
    registry = start_registry(hosts)
    play_all(
        seeds, lambda record: play(record, hosts, registry, program), most_refused=MOST_REFUSED, at_a_time=AT_A_TIME
    )

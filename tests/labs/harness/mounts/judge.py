"""Plays scenarios on both sides, and compares them after each step."""

from harness.judges.hosts import Hosts
from harness.judges.seeds import Record, at_once, play_all
from harness.options import OPTIONS

from .compose import Compose
from .draw import Scenario, Step, draw
from .dunlin import Dunlin

MOST_REFUSED = 1 / 3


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


def play(record: Record, hosts: Hosts) -> None:
    scenario = draw(record.seed)
    record.transcript.append(str(scenario))
    compose, dunlin = Compose(scenario, hosts.judge), Dunlin(scenario, hosts, record.transcript)
    try:
        for number, step in enumerate(scenario.steps):
            record.begin(number, step)
            if not take(step, f"step{number}", compose, dunlin):
                record.refuse(step.action, dunlin.refusal)
                assert may_be_refused(scenario, number), "Dunlin refused a step that has to work"
            record.taken[step.action] += step.action != "write"
            compare(step, compose, dunlin)
    finally:
        at_once(compose.remove, dunlin.remove)


def judge(seeds: list[int]) -> None:
    hosts = Hosts()
    hosts.home.ask("setup", "--backups", f"{OPTIONS.work}/store", "--recovery-file", f"{OPTIONS.work}/recovery.json")
    play_all(seeds, lambda record: play(record, hosts), most_refused=MOST_REFUSED)

"""Runs parts, and records their results."""

import asyncio
import contextlib
import os
import random
import re
import signal
import time
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path

import results
from history import UNKNOWN, History, Record, revision
from machine import TestProgram
from parts import Part
from results import Result

TIMEOUT = 3600
# The seconds in which a lab may remove its namespaces after SIGTERM.
GRACE = 30


def may_start(part: Part, running: Sequence[Part], jobs: int) -> bool:
    if "cpu" in part.needs:
        return not any("cpu" in other.needs for other in running)
    waiting = [other for other in running if "cpu" not in other.needs]
    if any("alone" in each.needs for each in (part, *waiting)):
        return not waiting
    # Rust tests share the host's engine and loopback.
    return len(waiting) < jobs and not (part.prefixes and any(other.prefixes for other in waiting))


async def execute(words: list[str], folder: Path, log: Path) -> tuple[str, int]:
    """Appends the output to the log, and returns it with the exit status. Ends the whole process group."""
    with log.open("a+b", buffering=0) as file:
        begin = file.tell()
        process = await asyncio.create_subprocess_exec(
            *words, cwd=folder, stdin=asyncio.subprocess.DEVNULL, stdout=file, stderr=file, process_group=0
        )
        try:
            status = await asyncio.wait_for(process.wait(), TIMEOUT)
        except TimeoutError:
            file.write(f"\nerror: timed out after {TIMEOUT} s\n".encode())
            status = 124
        finally:
            for sent in signal.SIGTERM, signal.SIGKILL:
                with contextlib.suppress(ProcessLookupError, TimeoutError):
                    os.killpg(process.pid, sent)
                    await asyncio.wait_for(process.wait(), GRACE)
        file.seek(begin)
        return file.read().decode(errors="replace"), status


@dataclass
class Runner:
    history: History
    revision: str
    programs: dict[str, TestProgram]
    tests: dict[Part, list[str]]
    finished: dict[Part, Record] = field(default_factory=dict)

    async def run_all(self, parts: list[Part], jobs: int) -> None:
        pending = list(parts)
        running: dict[asyncio.Task[None], Part] = {}
        async with asyncio.TaskGroup() as group:
            while pending:
                if part := next((each for each in pending if may_start(each, list(running.values()), jobs)), None):
                    pending.remove(part)
                    running[group.create_task(self.run(part))] = part
                else:
                    _, left = await asyncio.wait(running, return_when=asyncio.FIRST_COMPLETED)
                    running = {task: running[task] for task in left}

    async def result_of(self, part: Part, log: Path) -> Result:
        nice = ["nice", "-n", "19"] if "cpu" in part.needs else []
        by_program = defaultdict(list)
        for test in self.tests.get(part, []):
            name, _, path = test.partition("::")
            by_program[name].append(path)
        if part.command:
            # Without IFS, a space in the path of a program splits no word.
            words = [*nice, "sh", "-c", f"IFS= FRESH={random.randrange(1 << 40)}; exec {part.command}"]
            expected = [test for tests in by_program.values() for test in tests]
            return results.read(part.name, *await execute(words, Path(), log), expected)
        result = Result()
        for name, tests in by_program.items():
            words = [*nice, self.programs[name].path, "--show-output", "--color=never", "--exact", *tests]
            result.add(results.read(name, *await execute(words, self.programs[name].crate, log), tests))
        return result

    async def run(self, part: Part) -> None:
        log, begun = self.history.log(part.name), time.monotonic()
        log.write_text("")
        result = await self.result_of(part, log)
        if revision() != self.revision != UNKNOWN:
            print("note: the sources have changed, so further results are recorded without a commit")
            self.revision = UNKNOWN
        seconds = round(time.monotonic() - begun)
        self.finished[part] = record = Record(self.revision, seconds, result, part.is_optimized)
        self.history.put(part.name, record)
        counts = f"  ({result})" if part.prefixes else ""
        print(f"{part.name:<39} {result.outcome:<8}{record.seconds:>5} s{counts}")
        if result.failed:
            text = log.read_text(errors="replace")
            print(*(re.findall(r"(?ms)^failures:$.*?^test result:.*?$", text) or text.splitlines()[-250:]), sep="\n")

"""Reads what has passed from the output of a test program or lab.

A test that cannot run prints "skipped: REASON" and succeeds, since Rust's harness cannot skip a test at run time.
"""

import re
from collections.abc import Sequence
from dataclasses import dataclass, field

SKIPPED = re.compile(r"^ *skipped: (.+)$", re.MULTILINE)
# Children of tests write into the progress lines, so this reads the lists at the end of `--show-output`.
LISTED = re.compile(r"^(successes|failures):\n((?:    \S+\n)+)(?=\n(?:failures:|test result:))", re.MULTILINE)
CAPTURED = re.compile(r"^---- (\S+) stdout ----$", re.MULTILINE)


@dataclass
class Result:
    passed: int = 0
    failed: list[str] = field(default_factory=list)
    # The reason for each test.
    skipped: dict[str, str] = field(default_factory=dict)

    @property
    def outcome(self) -> str:
        return "failed" if self.failed else "skipped" if self.skipped or not self.passed else "passed"

    def add(self, other: "Result") -> None:
        self.passed += other.passed
        self.failed += other.failed
        self.skipped |= other.skipped

    def __str__(self) -> str:
        return f"{self.passed} passed, {len(self.failed)} failed, {len(self.skipped)} skipped"


def read(name: str, output: str, status: int, expected: Sequence[str] = ()) -> Result:
    """`expected` names the Rust tests that were started."""
    if expected or re.search(r"^test result: ", output, re.MULTILINE):
        return read_harness(name, output, status, expected)
    if status:
        return Result(failed=[name])
    reason = SKIPPED.search(output)
    return Result(skipped={name: reason[1]}) if reason else Result(passed=1)


def read_harness(program: str, output: str, status: int, expected: Sequence[str]) -> Result:
    verdicts = {test: verdict for verdict, tests in LISTED.findall(output) for test in tests.split()}
    _, *pieces = CAPTURED.split(output)
    printed = dict(zip(pieces[::2], pieces[1::2], strict=True))
    result = Result()
    for test in expected or verdicts:
        if verdicts.get(test) == "failures":
            result.failed.append(f"{program}::{test}")
        elif reason := SKIPPED.search(printed.get(test, "")):
            result.skipped[f"{program}::{test}"] = reason[1]
        elif test in verdicts:
            result.passed += 1
        else:
            result.skipped[f"{program}::{test}"] = "the test program gave no result"
    if (status or not verdicts) and not result.failed:
        result.failed.append(program)
    return result

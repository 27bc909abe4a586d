"""Reads tests/list.txt, and chooses parts from it."""

import shlex
from collections.abc import Iterable
from dataclasses import dataclass
from enum import StrEnum
from pathlib import Path

LIST = Path("tests/list.txt")
NEEDS = {"root", "cpu"}


class Problem(Exception):
    """Keeps a run from starting."""


class When(StrEnum):
    """The smallest run that has a part."""

    QUICK = "quick"
    CI = "ci"
    LONG = "long"
    NIGHTLY = "nightly"


@dataclass(frozen=True)
class Part:
    name: str
    subjects: tuple[str, ...]
    when: When
    needs: tuple[str, ...]
    # Of the Rust tests that belong to this part.
    prefixes: tuple[str, ...]
    # Empty if the runner starts those tests itself.
    command: str

    @property
    def is_optimized(self) -> bool:
        return "$OPTIMIZED/" in self.command


def parse(text: str) -> list[Part]:
    parts: list[Part] = []
    for number, line in enumerate(text.splitlines(), 1):
        if not line.strip() or line.startswith("#"):
            continue
        place = f"{LIST}, line {number}"
        match line.split(None, 4):
            case [name, subjects, when, needs, command] if when in set(When):
                needed = () if needs == "-" else tuple(needs.split(","))
            case _:
                raise Problem(f"{place}: expected a name, subjects, {' or '.join(When)}, needs and a command")
        if unknown := set(needed) - NEEDS:
            raise Problem(f"{place}: unknown need '{unknown.pop()}'; the needs are {', '.join(sorted(NEEDS))}")
        if any(part.name == name for part in parts):
            raise Problem(f"{place}: '{name}' is listed twice")
        tests, _, command = command.partition(" by ") if command.startswith("rust ") else ("", "", command)
        # The shell replaces itself with the first command, so a part would pass without running a second one.
        if {";", "&", "&&", "|", "||"} & set(shlex.shlex(command, posix=True, punctuation_chars=True)):
            raise Problem(f"{place}: expected one command; put several into `sh -ec '...'`")
        prefixes = tuple(tests.split()[1:])
        parts.append(Part(name, tuple(subjects.split(",")), When(when), needed, prefixes, command))
    return parts


def short_names(name: str) -> set[str]:
    """`git/pushes[podman]` may lack its folder, its parameter, or both."""
    return {form for whole in (name, name.partition("[")[0]) for form in (whole, whole.rpartition("/")[2])}


def select(parts: list[Part], words: list[str]) -> list[Part]:
    """The parts with these names or subjects, in the order of the words. A lab's name may be given in part."""
    chosen: list[Part] = []
    for word in words:
        found = [part for part in parts if word in (part.name, *part.subjects)]
        if not (found := found or [part for part in parts if word in short_names(part.name)]):
            subjects = ", ".join(sorted({subject for part in parts for subject in part.subjects}))
            raise Problem(f"no subject or part is named '{word}'; --list shows the parts. The subjects: {subjects}")
        chosen += found
    return list(dict.fromkeys(chosen))


def assign(parts: list[Part], tests: Iterable[str]) -> dict[Part, list[str]]:
    """Gives each Rust test to the part with the longest matching prefix."""
    owners = {prefix: part for part in parts for prefix in part.prefixes}
    assigned: dict[Part, list[str]] = {part: [] for part in parts if part.prefixes}
    used = set()
    for test in tests:
        prefix = test
        while prefix and prefix not in owners:
            prefix = prefix.rpartition("::")[0]
        if not prefix:
            raise Problem(f"the test {test} is in no part of {LIST}; add its program to a `rust` line")
        assigned[owners[prefix]].append(test)
        used.add(prefix)
    # A crate may be listed before it has tests.
    if stale := [prefix for prefix in owners if "::" in prefix and prefix not in used]:
        raise Problem(f"no test matches {', '.join(stale)}; correct {LIST}")
    return assigned

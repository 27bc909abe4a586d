"""Checks that tests/list.txt names every lab. `scripts/test runner` sets the variables."""

import os
import re
import subprocess
import unittest
from pathlib import Path

from parts import LIST, Problem, parse

NOT_TESTS = {
    "measures, and is run for the benchmarks": "bench bench-dns bench-docker bench-http bench-jobs bench-logs "
    "bench-fleet bench-proxy coverage rebuild-times soak",
    "needs Compose projects from elsewhere": "apps",
    "builds and starts a program that the list runs itself": "faults fuzz torture",
    "is run by scripts/packaging/test-release": "publish release",
    "is a tool": "advisories guests install manual package test",
}
COMMANDS = "\n".join(f"{part.command} " for part in parse(LIST.read_text()))


def output(*words: str) -> str:
    return subprocess.check_output(words, text=True)


class ListIsComplete(unittest.TestCase):
    def assert_listed(self, before: str, names: list[str]) -> None:
        self.assertTrue(names)
        commands = COMMANDS.replace('"$(scripts/build release)"', "$DUNLIN")
        listed = set(re.findall(rf"{re.escape(before)} (\S+)", commands))
        self.assertEqual(set(names), listed, f"the scenarios differ from the lines with `{before}` in {LIST}")

    def test_a_second_command_is_refused(self) -> None:
        for command in "true && false", "true; false", "false | true":
            with self.assertRaisesRegex(Problem, "line 1: expected one command"):
                parse(f"part subject ci 1 - {command}")

    def test_labs_in_rust(self) -> None:
        self.assert_listed("$LAB", output(os.environ["LAB"], "--list").split())

    def test_scenarios_of_the_simulator(self) -> None:
        self.assert_listed("--scenario", output(os.environ["SIM"], "--list").split())

    def test_labs_of_sites(self) -> None:
        epilog = output("scripts/sites", "--help").rpartition("\n\n")[2]
        self.assert_listed("scripts/sites $DUNLIN", [line.split()[0] for line in epilog.splitlines()])

    def test_scripts(self) -> None:
        scripts = {path.name for path in Path("scripts").iterdir() if path.is_file() and os.access(path, os.X_OK)}
        listed = scripts & set(re.findall(r"scripts/([\w.-]+)", COMMANDS))
        excused = set(" ".join(NOT_TESTS.values()).split())
        self.assertEqual(scripts, listed | excused, f"a script belongs in {LIST}, or in NOT_TESTS with a reason")

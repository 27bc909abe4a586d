"""Checks that `scripts/test` leaves nothing out. `scripts/test runner` sets the variables."""

import ast
import os
import re
import subprocess
import sys
import tomllib
import unittest
from pathlib import Path

from labs import LABS, SUBJECTS
from parts import LIST, Problem, parse

BENCHMARKS = {"idle", "images", "spread"}
LAB_FILES = sorted(LABS.glob("*/test_*.py"))


def scenarios(program: str) -> set[str]:
    return set(subprocess.check_output([os.environ[program], "--list"], text=True).split())


class ListIsComplete(unittest.TestCase):
    def test_a_second_command_is_refused(self) -> None:
        for command in "true && false", "true; false", "false | true":
            with self.assertRaisesRegex(Problem, "line 1: expected one command"):
                parse(f"part subject ci - {command}")

    def test_each_scenario_in_rust_has_a_lab(self) -> None:
        named = re.findall(r'scenario\("([\w-]+)"', "".join(file.read_text() for file in LAB_FILES))
        self.assertEqual(scenarios("LAB") - BENCHMARKS, set(named))

    def test_each_scenario_of_the_simulator_is_listed(self) -> None:
        self.assertEqual(scenarios("SIM"), set(re.findall(r"--scenario (\S+)", LIST.read_text())))

    def test_each_subject_has_a_nightly_job(self) -> None:
        listed = {subject for part in parse(LIST.read_text()) for subject in part.subjects}
        jobs = re.findall(r"(?m)^ +- (\w+)$", Path(".github/workflows/nightly.yml").read_text())
        self.assertEqual(jobs, sorted({*listed, *SUBJECTS}))

    def test_labs_import_only_the_harness(self) -> None:
        allowed = {*sys.stdlib_module_names, "pytest", "harness"}
        for file in LAB_FILES:
            nodes = list(ast.walk(ast.parse(file.read_text())))
            modules = [alias.name for node in nodes if isinstance(node, ast.Import) for alias in node.names]
            modules += ["." * node.level + (node.module or "") for node in nodes if isinstance(node, ast.ImportFrom)]
            self.assertEqual([name for name in modules if name.partition(".")[0] not in allowed], [], file)

    def test_ruff_reads_each_python_program(self) -> None:
        programs = subprocess.check_output(
            ["git", "grep", "-lE", "^#!.*python3$", ":!*.py", ":!*.md", ":!*.rs"], text=True
        )
        settings = tomllib.loads(Path("pyproject.toml").read_text())
        self.assertEqual(programs.split(), settings["tool"]["ruff"]["extend-include"])

    def test_each_benchmark_can_be_imported(self) -> None:
        for script in Path("tests/bench/scripts").iterdir():
            if script.is_file() and script.read_text().startswith("#!/usr/bin/env python3"):
                subprocess.run(
                    [sys.executable, "-c", "import runpy, sys; runpy.run_path(sys.argv[1])", script], check=True
                )

"""Runs scripts/test in a small repository, whose parts are lines of sh."""

import os
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

from history import History, Record
from parts import When, parse
from results import Result

MAIN = [sys.executable, str(Path(__file__).resolve().with_name("main.py"))]
LIST = """
first  one quick -    sh -c 'echo first >>target/ran'
second two long  -    sh -c 'echo second >>target/ran; . target/second'
lab    one long  root false
"""


class Runs(unittest.TestCase):
    def setUp(self) -> None:
        self.top = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.environment = {"PATH": f"{self.top}/scripts:{os.environ['PATH']}"}
        self.sh("mkdir scripts tests target; echo target >.gitignore; touch target/second; git init")
        # The repository has nothing to build or install.
        self.sh("for name in cargo docker install; do echo '#!/bin/sh' >scripts/$name; chmod +x scripts/$name; done")
        (self.top / "tests/list.txt").write_text(LIST)
        self.first = self.commit()

    def sh(self, line: str) -> str:
        words = ["sh", "-ec", line]
        return subprocess.check_output(words, cwd=self.top, env=self.environment, text=True, stderr=subprocess.STDOUT)

    def commit(self) -> str:
        self.sh("git add .; git -c user.name=a -c user.email=a@example.org commit --allow-empty -m change")
        return self.sh("git rev-parse --short=10 HEAD").strip()

    def expect(self, words: str, status: int, ran: str) -> str:
        (self.top / "target/ran").write_text("")
        command = [*MAIN, *words.split(), *([] if words == "--list" else ["--no-lab", "--jobs=1"])]
        done = subprocess.run(command, cwd=self.top, env=self.environment, capture_output=True, text=True, timeout=120)
        said = done.stdout + done.stderr
        self.assertEqual((done.returncode, self.sh("cat target/ran").split()), (status, ran.split()), said)
        return said

    def test_a_subject_runs_its_long_parts_each_time(self) -> None:
        self.expect("", 0, "first")
        self.expect("two", 0, "second")
        self.expect("two", 0, "second")
        self.assertIn("one, two", self.expect("three", 2, ""))

    def test_each_size_has_its_parts(self) -> None:
        lines = (f"{when} one {when} - sh -c 'echo {when} >>target/ran'\n" for when in When)
        (self.top / "tests/list.txt").write_text("".join(lines))
        sizes = {"": "quick", "--ci": "ci", "--gate": "quick ci long", "--all": "quick ci long nightly"}
        for size, parts in sizes.items():
            self.commit()
            self.expect(size, 0, parts)
        self.assertIn("none of these parts", self.expect("--gate nightly", 2, ""))

    def test_a_skipped_part_fails_the_gate(self) -> None:
        self.assertIn("may skip nothing", self.expect("--gate", 1, "first second"))
        self.expect("--gate", 1, "")
        self.expect("one", 0, "first")
        self.expect("one --no-skip", 1, "first")

    def test_a_pass_of_the_debug_program_does_not_count_for_the_optimized_one(self) -> None:
        history = History(self.top / "target")
        history.put("lab", Record("commit", 1, Result(passed=1)))
        [debug], [optimized] = (parse(f"lab one ci - {program}") for program in ("$DUNLIN", "$OPTIMIZED/dunlin"))
        self.assertIsNotNone(history.passed_on(debug, {"commit"}))
        self.assertIsNone(history.passed_on(optimized, {"commit"}))

    def test_each_run_draws_a_fresh_seed(self) -> None:
        self.sh("echo 'drawn three nightly - mkdir target/seed-$FRESH' >>tests/list.txt")
        for _ in range(2):
            self.expect("drawn", 0, "")
        self.assertEqual(len(list(self.top.glob("target/seed-[0-9]*"))), 2)

    def test_a_stopped_run_ends_its_part_and_continues_with_it(self) -> None:
        self.sh("echo 'echo $$ >target/pid; kill $PPID; exec sleep 600' >target/second")
        self.assertIn("not run: second", self.expect("--all", 130, "first second"))
        self.assertRaises(ProcessLookupError, os.kill, int(self.sh("cat target/pid")), 0)
        self.sh(": >target/second")
        self.assertIn(f"2 of 3 parts passed on {self.first}", self.expect("--all", 0, "second"))

    def test_failed_and_skipped_parts_run_again(self) -> None:
        self.sh("echo 'exit 1' >target/second")
        self.assertIn("failed: second", self.expect("--all", 1, "first second"))
        self.sh("echo 'echo skipped: needs luck' >target/second")
        self.assertIn("1 passed, 0 failed, 2 skipped", self.expect("--all", 0, "second"))
        self.expect("--all", 0, "second")
        self.assertIn("0 passed, 0 failed, 1 skipped", self.expect("lab", 1, ""))

    def test_a_result_holds_only_for_its_sources(self) -> None:
        self.expect("--all", 0, "first second")
        for change in "echo 1 >new", "echo 2 >new", "echo other >>.gitignore":
            self.sh(change)
            self.expect("--all", 0, "first second")
        self.expect("--all", 0, "")

    def test_a_change_during_a_part_voids_its_result(self) -> None:
        self.sh("echo 'touch new' >target/second")
        self.expect("--all", 0, "first second")
        self.sh("rm new")
        self.expect("--all", 0, "second")

    def test_only_the_chosen_parts_get_an_optimized_build(self) -> None:
        self.sh("""echo 'echo "$@" >>target/cargo' >>scripts/cargo; mkdir target/release
            ln -s /bin/true target/release/sim; echo 'third three long cpu $OPTIMIZED/sim' >>tests/list.txt""")
        self.expect("", 0, "first")
        self.assertNotIn("--release", self.sh("cat target/cargo"))
        self.expect("three", 0, "")
        self.assertIn("build --release --locked --workspace --bin=sim\n", self.sh("cat target/cargo"))

    def test_a_run_can_span_commits(self) -> None:
        self.expect("", 0, "first")
        later = self.commit()
        self.expect(f"--since {self.first}", 0, "second")
        self.assertRegex(self.expect("--list", 0, ""), f"first .* passed on {self.first}.*\nsecond .* on {later}")
        self.expect("--all", 0, "first")
        self.expect("--since nowhere", 2, "")

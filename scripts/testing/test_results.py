"""Checks that no failed, skipped or unlisted test counts as passed."""

import unittest
from dataclasses import replace

from parts import Problem, assign, parse, select
from results import Result, read
from runner import may_start

HARNESS = """test works ... ok

successes:

---- mounts stdout ----
skipped: needs root

---- works stdout ----
    indented

successes:
    mounts
    works

failures:

---- breaks stdout ----
skipped: only in part

failures:
    breaks

test result: FAILED. 2 passed; 1 failed
"""
ONE = "successes:\n    works\n\ntest result: ok\n"


class Reading(unittest.TestCase):
    def test_every_outcome_is_counted(self) -> None:
        for output, status, expected in [
            (HARNESS, 101, Result(1, ["x::breaks"], {"x::mounts": "needs root"})),
            (ONE + "signal: 11\n", -11, Result(1, ["x"])),
            ("test result: ok. 0 passed\n", 0, Result(0, ["x"])),
            ("", 0, Result(1)),
            ("", 124, Result(0, ["x"])),
            ("spark: …\n  skipped: needs Spark\n", 0, Result(skipped={"x": "needs Spark"})),
            ("skipped: a step\n", 1, Result(0, ["x"])),
        ]:
            self.assertEqual(read("x", output, status), expected, output)

    def test_a_test_without_a_result_has_not_passed(self) -> None:
        self.assertEqual(list(read("x", ONE, 0, ["works", "ignored"]).skipped), ["x::ignored"])
        self.assertEqual(read("x", "running 1 test\n", 0, ["exits"]).outcome, "failed")


class Listing(unittest.TestCase):
    def test_each_rust_test_has_one_part(self) -> None:
        parts = quick, slow = parse("quick s ci - rust lb\nslow s long - rust lb::long")
        tests = ["lb::longer::a", "lb::long::b"]
        self.assertEqual(assign(parts, tests), {quick: tests[:1], slow: tests[1:]})
        self.assertRaisesRegex(Problem, "dns::c is in no part", assign, parts, [*tests, "dns::c"])
        self.assertRaisesRegex(Problem, "no test matches lb::long", assign, parts, tests[:1])

    def test_a_bad_line_is_named(self) -> None:
        for line in "b s ci -", "b s often - true", "b s ci gpu true", "a s ci - true":
            self.assertRaisesRegex(Problem, "line 2", parse, f"a s ci - true\n{line}")

    def test_parts_that_would_disturb_each_other_take_turns(self) -> None:
        rust, script, computing = parse("a s ci - rust a\nb s ci - script\nc s ci cpu $SIM")
        self.assertEqual([may_start(part, [rust], 1) for part in (script, computing)], [False, True])
        self.assertEqual([may_start(p, [rust, computing], 2) for p in (rust, script, computing)], [False, True, False])
        greedy = replace(script, needs=("lab", "alone"))
        self.assertEqual([may_start(greedy, [other], 2) for other in (rust, computing)], [False, True])
        self.assertFalse(may_start(rust, [greedy], 2))

    def test_a_subject_comes_before_the_short_name_of_a_lab(self) -> None:
        parts = one, two, three = parse("a/b[x] a ci - true\na/b[y] a ci - true\nc/a c ci - true")
        for word, chosen in (
            ("a", [one, two]),
            ("b", [one, two]),
            ("a/b", [one, two]),
            ("b[y]", [two]),
            ("c/a", [three]),
        ):
            self.assertEqual(select(parts, [word]), chosen, word)

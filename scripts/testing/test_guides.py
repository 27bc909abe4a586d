"""Checks the runner of the manual's labs, and that a lab follows each page that needs one."""

import sys
import unittest
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "tests/labs"))

from harness.guides import blocks, matches, patched
from harness.options import TOP


class Guides(unittest.TestCase):
    def test_each_page_with_blocks_for_a_lab_has_one(self) -> None:
        pages = [page for page in (TOP / "docs").rglob("*.md") if blocks(page.read_text())]
        self.assertGreater(len(pages), 10)
        labs = "".join(file.read_text() for file in (TOP / "tests/labs").glob("*/test_*.py"))
        for page in pages:
            path = str(page.relative_to(TOP / "docs"))
            names = path, path.removeprefix("guides/")
            self.assertTrue(any(f'"{name}"' in labs for name in names), f"no lab follows {page}")

    def test_files_and_output_belong_to_their_commands(self) -> None:
        page = "```diff file x\n a\n-b\n+c\n```\n```sh lab a reads\ncat x\n```\n```text output\nc\n```\n"
        [block] = blocks(page + "```sh on a\nls\n```\n```text output\nx\n```\n")
        self.assertEqual((block.host, block.kind, block.text, block.output), ("a", "reads", "cat x\n", "c\n"))
        self.assertEqual(patched("a\nb\nb\n", block.files[0][2]), "a\nc\nb\n")

    def test_ids_times_and_ports_may_differ(self) -> None:
        shown = "web.0  ready  1s  127.0.0.1:24190  933348dfc97b  (139 ms)"
        self.assertTrue(matches(shown, "web.0 ready   1m2s  127.9.0.11:31000  abcdefabcdef  (1.35 s)\n", True))

    def test_words_counts_and_chosen_ports_may_not_differ(self) -> None:
        shown = "web replaced 2 of 2 on :8081"
        self.assertTrue(matches(shown, shown, True))
        for old, new in ("replaced", "restored"), ("2 of", "1 of"), ("8081", "8082"):
            self.assertFalse(matches(shown, shown.replace(old, new), False), new)

    def test_further_lines_need_an_ellipsis_or_a_command_that_changes_something(self) -> None:
        self.assertFalse(matches("a\nc", "a\nb\nc\n", True))
        self.assertTrue(matches("a\n…\nc…", "a\nb\ncd\n", True))
        self.assertTrue(matches("a\nc", "a\nb\nc\nd", False))
        self.assertFalse(matches("c\na", "a\nb\nc\n", False))

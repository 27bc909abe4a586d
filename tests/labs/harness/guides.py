"""Runs the blocks of a page that are marked `sh lab HOST`, and compares their output with the page's.

The notation is that of `cli/tests/documented.rs`, which runs the blocks that need neither root nor containers.
"""

import os
import re
import shutil
import subprocess
import tempfile
import time
from collections import defaultdict
from dataclasses import dataclass
from pathlib import Path

from harness.checks import Failure, require, run
from harness.hosts import Host
from harness.options import OPTIONS, TOP

PATIENCE = 240
# The exit code of `timeout`.
TIMED_OUT = 124

FENCE = re.compile(r"^```([^\n]*)\n(.*?)^```$", re.MULTILINE | re.DOTALL)
# Both runners let the same values differ, so the patterns are read from the other's source.
*VARYING, ID = re.findall(
    r'(?:^ +|ID: &str = )r"(.*)"[,;]$', (TOP / "cli/tests/documented/output.rs").read_text(), re.M
)

# A daemon that a page starts gets its host's name and engine. The next command waits for its socket.
STAND_IN = """#!/bin/sh
if [ "$1" = up ]; then
  shift
  exec "$REAL" up --name "$NODE" --runtime "$RUNTIME" "$@" >>"$DUNLIN_DATA_DIR.log" 2>&1
fi
case $DUNLIN_HOST in unix://*) until "$REAL" nodes >/dev/null 2>&1; do sleep 0.1; done ;; esac
exec "$REAL" "$@"
"""


@dataclass
class Block:
    position: int
    host: str
    kind: str
    text: str
    # The language, name and text of the files that the page writes or changes before the commands.
    files: list[tuple[str, str, str]]
    output: str | None = None


def blocks(page: str) -> list[Block]:
    found: list[Block] = []
    files: list[tuple[str, str, str]] = []
    last = None
    for fence in FENCE.finditer(page):
        match fence[1].split():
            case ["sh", "lab", host, *kind]:
                found.append(last := Block(fence.start(), host, "".join(kind), fence[2], files))
                files = []
            case ["sh", *_]:
                last, files = None, []
            case [language, "file", name]:
                files.append((language, name, fence[2]))
            case ["text", "output"] if last:
                last.output = fence[2]
    return found


def patched(text: str, diff: str) -> str:
    old, new = ("".join(f"{line[1:]}\n" for line in diff.splitlines() if line[:1] != mark) for mark in "+-")
    require(text.count(old) == 1, f"this does not apply once:\n{diff}")
    return text.replace(old, new)


def line_pattern(line: str) -> str:
    def literal(text: str) -> str:
        return re.escape(text).replace("…", ".*")

    built, done = "", 0
    for found in re.finditer("|".join(f"({each})" for each in (*VARYING, ID)), line):
        kind = [*VARYING, ID][(found.lastindex or 0) - 1]
        if kind != ID or re.search(r"\d", found[0]):
            built += literal(line[done : found.start()]) + kind
            done = found.end()
    return f"{built}{literal(line[done:])} *\n"


def matches(shown: str, printed: str, whole: bool) -> bool:
    """Whether the output has the shown lines in their order. With `whole` it has no others, except where one is `…`."""
    any_lines = "(?:.*\n)*"
    between = "" if whole else any_lines
    lines = between.join(any_lines if line == "…" else line_pattern(line) for line in shown.splitlines())
    return bool(re.fullmatch(between + lines + between, printed.rstrip() + "\n"))


class Guide:
    """A page that is being followed. All its hosts share one working folder."""

    def __init__(self, name: str, *hosts: Host) -> None:
        self.page = (TOP / "docs" / name).read_text()
        self.left = blocks(self.page)
        self.hosts = {host.name: host for host in hosts}
        self.variables: dict[str, dict[str, str]] = defaultdict(dict)
        self.printed = ""
        self.folder: Path = OPTIONS.work / "page"
        self.folder.mkdir(exist_ok=True)
        (stand_in := OPTIONS.work / "bin/dunlin").parent.mkdir(exist_ok=True)
        stand_in.write_text(STAND_IN)
        stand_in.chmod(0o755)

    def substitute(self, example: str, real: str) -> None:
        """Replaces a placeholder in the page's commands, such as the address of a bucket."""
        require(any(example in block.text for block in self.left), f"no command has '{example}'")
        for block in self.left:
            block.text = block.text.replace(example, real)

    def follow(self, until: str = "") -> None:
        """Runs the blocks before this text of the page, or all that are left."""
        require(not until or self.page.count(until) == 1, f"the page does not say '{until}' once")
        end = self.page.index(until) if until else len(self.page)
        require(self.left and self.left[0].position < end, f"there is nothing to run before '{until}'")
        while self.left and self.left[0].position < end:
            block = self.left.pop(0)
            for language, name, text in block.files:
                file = self.folder / name
                file.write_text(patched(file.read_text(), text) if language == "diff" else text)
            self.check(block)

    def check(self, block: Block) -> None:
        begun, reads = time.monotonic(), block.kind == "reads"
        while True:
            code = self.run(block.host, block.text)
            has_ended_well = code != TIMED_OUT and (code != 0) == (block.kind == "fails")
            if has_ended_well and (block.output is None or matches(block.output, self.printed, reads)):
                print(f"{block.host}$ {block.text}{self.printed}", flush=True)
                return
            if not reads or time.monotonic() - begun > PATIENCE:
                shown = f"--- the page shows\n{block.output or ''}--- printed, with code {code}\n{self.printed}"
                raise Failure(f"on {block.host}:\n{block.text}{shown}")
            time.sleep(0.5)

    def run(self, name: str, script: str) -> int:
        host = self.hosts[name]
        (home := OPTIONS.work / f"{name}-home").mkdir(exist_ok=True)
        variables = {key: value for key, value in os.environ.items() if not key.startswith("XDG_")} | {
            "PATH": f"{OPTIONS.work}/bin:{os.environ['PATH']}",
            "HOME": str(home),
            "REAL": host.binary,
            "NODE": name,
            "RUNTIME": "docker" if host.engine else "process",
            "DOCKER_HOST": host.engine or f"unix://{home}/no-engine.sock",
            "DUNLIN_DATA_DIR": str(OPTIONS.work / name),
            "DUNLIN_HOST": host.api,
            "no_proxy": "*",
        }
        variables = {key: value for key, value in (variables | self.variables[name]).items() if value}
        command = [*host.inside, "timeout", "--foreground", str(PATIENCE), "sh", "-euc", script]
        # A pipe would stay open as long as a daemon that the block has started.
        with tempfile.TemporaryFile("w+") as file:
            done = subprocess.run(
                command, cwd=self.folder, env=variables, stdin=subprocess.DEVNULL, stdout=file, stderr=file
            )
            file.seek(0)
            self.printed = file.read()
        return done.returncode


def recipe(page: str, example: str, *hosts: Host) -> Guide:
    """A guide whose commands run in a copy of its example."""
    guide = Guide(f"guides/{page}", *hosts)
    shutil.copytree(TOP / "examples" / example, guide.folder, dirs_exist_ok=True)
    for words, shown in FENCE.findall(guide.page):
        if name := words.partition(" from ")[2]:
            require(shown in (TOP / name).read_text(), f"{page} differs from {name}")
    return guide


def curl(host: Host, *words: str) -> str:
    return run(*host.inside, "curl", "--noproxy", "*", "--silent", "--show-error", "--fail", "--max-time", "50", *words)

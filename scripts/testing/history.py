"""Remembers the last result of each part, with the sources that it ran on."""

import hashlib
import json
import os
import subprocess
from dataclasses import asdict, dataclass
from pathlib import Path

from parts import Part, Problem
from results import Result

# The revision of sources outside git, or that changed during the run. No later run relies on such a result.
UNKNOWN = "unknown"
DIGITS = 10


def git(*words: str) -> str:
    return os.fsdecode(subprocess.run(["git", *words], capture_output=True, check=True).stdout)


def revision() -> str:
    """The commit, followed by a digest of any uncommitted changes."""
    try:
        commit = git("rev-parse", "HEAD")[:DIGITS]
        changes = git("--no-optional-locks", "diff", "--binary", "--no-ext-diff", "HEAD")
        for name in git("ls-files", "-z", "--others", "--exclude-standard").split("\0"):
            if Path(name).is_file():
                changes += name + git("hash-object", "--", name)
    except (subprocess.CalledProcessError, FileNotFoundError):
        return UNKNOWN
    return f"{commit}+{hashlib.sha256(os.fsencode(changes)).hexdigest()[:6]}" if changes else commit


def commits_since(first: str) -> set[str]:
    """That commit, and those between it and HEAD."""
    try:
        first = git("rev-parse", "--verify", "--end-of-options", f"{first}^{{commit}}").strip()
        git("merge-base", "--is-ancestor", first, "HEAD")
    except subprocess.CalledProcessError:
        raise Problem(f"--since: '{first}' is not a commit in the history of HEAD") from None
    return {commit[:DIGITS] for commit in (first, *git("rev-list", "--ancestry-path", f"{first}..HEAD").split())}


@dataclass
class Record:
    revision: str
    seconds: int
    result: Result
    is_optimized: bool = False


@dataclass
class History:
    folder: Path

    def file(self, name: str, suffix: str) -> Path:
        return self.folder / f"{name.replace('/', '.')}.{suffix}"

    def log(self, name: str) -> Path:
        return self.file(name, "log")

    def get(self, name: str) -> Record | None:
        try:
            stored = json.loads(self.file(name, "json").read_text())
            return Record(stored["revision"], stored["seconds"], Result(**stored["result"]), stored["is_optimized"])
        except (FileNotFoundError, ValueError, KeyError, TypeError):
            # A record that a power cut has torn only makes its part run again.
            return None

    def put(self, name: str, record: Record) -> None:
        self.file(name, "json").write_text(json.dumps(asdict(record)))

    def passed_on(self, part: Part, revisions: set[str]) -> Record | None:
        record = self.get(part.name)
        # A lab that has passed with the debug program has not tested the optimized one.
        if not record or record.is_optimized != part.is_optimized:
            return None
        counts = record.result.outcome == "passed" and record.revision in revisions - {UNKNOWN}
        return record if counts else None

"""The settings of a run, and the folders that the labs use."""

import argparse
import os
from pathlib import Path

TOP = Path(__file__).resolve().parents[3]
EXAMPLES = TOP / "examples"
CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "dunlin")


class Options(argparse.Namespace):
    # The program under test.
    binary: str
    # The running lab's own folder, which is removed when the lab ends.
    work: Path
    # Where the running lab's logs and pictures are kept.
    keep: Path | None = None
    # These replace a lab's own number of rounds, and its duration.
    times: int | None = None
    seconds: int | None = None


OPTIONS = Options()


def seeds(*usual: int) -> list[int]:
    """The seeds of `DUNLIN_SEEDS=A..B`, without B, or else the usual ones."""
    first, dots, end = os.environ.get("DUNLIN_SEEDS", "").partition("..")
    return list(range(int(first), int(end) if dots else int(first) + 1) if first else usual)

"""Runs the parts of tests/list.txt and the labs, and ends with a summary: passed, failed, skipped and why.

  scripts/test             the Rust tests, and a few labs that show the main job
  scripts/test --ci        the further parts that CI runs
  scripts/test --gate      what a release must pass: all but the nightly parts, with the optimized program and no skips
  scripts/test --all       also fresh seeds, planted faults, further engines and emulated machines
  scripts/test data pods   all parts of these subjects; a name selects one part or lab
  scripts/test --list      the parts and their subjects, and what has passed on which commit in what time

As root on Debian, it installs missing packages and starts a Docker engine for the run. A test that lacks root, an
engine or a program is skipped. --gate and --all leave out what has passed on these sources, so they continue a stopped
run. Logs and results are in target/test-logs; delete that folder to start anew.
The exit code is 1 if a test failed or none passed, 2 if the run could not start, and 130 if it was stopped.
"""

import argparse
import asyncio
import fcntl
import os
import signal
import subprocess
import sys
import time
from pathlib import Path

import labs
import machine
import report
from history import History, Record, commits_since, revision
from parts import LIST, Part, Problem, When, assign, parse, select
from results import Result
from runner import Runner


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser("scripts/test", description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("words", nargs="*", metavar="SUBJECT")
    size = parser.add_mutually_exclusive_group()
    for flag in "--ci", "--gate", "--all":
        size.add_argument(flag, action="store_true", help="see above; with subjects, only their parts")
    parser.add_argument("--no-skip", action="store_true", help="fail if a test is skipped, as --gate does")
    parser.add_argument(
        "--since", metavar="COMMIT", help="keep what passed from this commit on; alone, it implies --all"
    )
    parser.add_argument("--list", action="store_true", help="run nothing")
    # A lab mostly waits, but takes a core while its daemons and containers start.
    jobs = max(2, len(os.sched_getaffinity(0)) // 2)
    parser.add_argument(
        "--jobs", type=int, default=jobs, metavar="N", help="parts at once [default: half the cores, at least 2]"
    )
    parser.add_argument("--no-lab", action="store_true", help="skip the labs, which create network namespaces")
    # Accepted for older callers: every run includes the tests of the benchmark program.
    parser.add_argument("--bench", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_intermixed_args()
    if options.jobs < 1:
        parser.error("--jobs must be at least 1")
    if options.list and (options.no_lab or options.since is not None):
        parser.error("--list takes only subjects and a size")
    options.all |= options.since is not None and not (options.ci or options.gate)
    options.resumes = options.gate or options.all or options.since is not None
    options.no_skip |= options.gate
    return options


def choose(listed: list[Part], options: argparse.Namespace) -> list[Part]:
    if options.ci:
        wanted = {When.CI}
    elif options.gate:
        wanted = set(When) - {When.NIGHTLY}
    else:
        wanted = set(When) if options.all or options.list or options.words else {When.QUICK}
    if not (chosen := [part for part in select(listed, options.words) or listed if part.when in wanted]):
        raise Problem("this size of the suite has none of these parts; --list shows when each part runs")
    return chosen


def reason_to_skip(part: Part, options: argparse.Namespace) -> str:
    if options.no_lab and {"lab", "root"} & set(part.needs):
        return "--no-lab was given"
    return next(filter(None, map(machine.lacks, part.needs)), "")


def lock(folder: Path) -> None:
    """Keeps other runs from the logs until this process ends."""
    folder.mkdir(parents=True, exist_ok=True)
    descriptor = os.open(folder, os.O_RDONLY)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        print("waiting for another scripts/test in this folder")
        fcntl.flock(descriptor, fcntl.LOCK_EX)


def run(listed: list[Part], chosen: list[Part], history: History, options: argparse.Namespace) -> bool:
    earlier = set() if options.since is None else commits_since(options.since)
    lock(history.folder)
    now = revision()
    valid = {now, *earlier} if options.resumes else set()
    records = {part: record for part in chosen if (record := history.passed_on(part, valid))}
    if len(records) == len(chosen):
        print("all parts have passed before")
        return report.summary(chosen, records, history, may_skip=not options.no_skip)
    machine.install(long=any(part.when == When.LONG and part.prefixes for part in chosen))
    programs = machine.build()
    machine.build_optimized([part.command for part in chosen if part not in records])
    tests = assign(listed, (f"{name}::{test}" for name in sorted(programs) for test in programs[name].tests()))
    with machine.engine(history.log("dockerd")):
        print(f"==> testing {now}: {len(chosen) - len(records)} of {len(listed)} parts")
        for part in chosen:
            if part not in records and (reason := reason_to_skip(part, options)):
                records[part] = Record(now, 0, Result(skipped={part.name: reason}))
                # What the part did when it last ran says more.
                if not history.get(part.name):
                    history.put(part.name, records[part])
        runner = Runner(history, now, programs, tests, records)
        begun = time.monotonic()
        try:
            asyncio.run(runner.run_all([part for part in chosen if part not in records], options.jobs))
        finally:
            succeeded = report.summary(chosen, records, history, may_skip=not options.no_skip)
            print(f"the run took {time.monotonic() - begun:.0f} s after its build")
    return succeeded


def main() -> int:
    options = arguments()
    # A shell ignores SIGINT for what it starts in the background. asyncio ends its tasks in order only on that signal.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    for other in signal.SIGTERM, signal.SIGHUP:
        if signal.getsignal(other) != signal.SIG_IGN:
            signal.signal(other, lambda *_: signal.raise_signal(signal.SIGINT))
    history = History(Path(os.environ.get("CARGO_TARGET_DIR", "target"), "test-logs"))
    os.environ["PYTHONUNBUFFERED"] = "1"
    try:
        listed = parse(LIST.read_text()) + labs.collect(optimized=options.gate or options.all)
        chosen = choose(listed, options)
        if options.list:
            signal.signal(signal.SIGPIPE, signal.SIG_DFL)
            report.listing(chosen, history)
            return 0
        return 0 if run(listed, chosen, history, options) else 1
    except (Problem, OSError, subprocess.CalledProcessError) as error:
        print(f"error: {error}", file=sys.stderr)
        return 2
    except KeyboardInterrupt:
        print("stopped; the same command continues" if options.resumes else "stopped", file=sys.stderr)
        return 130


if __name__ == "__main__":
    sys.exit(main())

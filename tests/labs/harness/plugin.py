"""Makes pytest run each lab in namespaces of its own, after installing what its markers require."""

import json
import os
import shutil
import tempfile
from collections.abc import Generator
from pathlib import Path
from unittest import SkipTest

import pytest
from _pytest.runner import runtestprotocol

from harness import isolation, machine
from harness.options import OPTIONS, TOP


def pytest_addoption(parser: pytest.Parser) -> None:
    built = TOP / os.environ.get("CARGO_TARGET_DIR", "target") / "debug/dunlin"
    add = parser.getgroup("labs").addoption
    add("--binary", type=os.path.abspath, default=str(built), help="the program under test [target/debug/dunlin]")
    add("--keep", type=os.path.abspath, metavar="FOLDER", help="keep each lab's logs and pictures there")
    add("--times", type=int, help="rounds of a lab that has rounds")
    add("--seconds", type=int, help="length of a lab that has one")
    add("--describe", metavar="FILE", help="with --collect-only, list the labs there for scripts/test")


def pytest_configure(config: pytest.Config) -> None:
    for name in "binary", "times", "seconds":
        setattr(OPTIONS, name, config.getoption(name))
    if not config.getoption("collectonly") and not os.access(OPTIONS.binary, os.X_OK):
        raise pytest.UsageError(f"cannot run {OPTIONS.binary}; build it with `cargo build`, or give --binary")


def name_of(lab: pytest.Item) -> str:
    return f"{lab.path.parent.name}/{lab.name.removeprefix('test_')}"


def marker_args(lab: pytest.Item, marker: str) -> list[str]:
    return [word for mark in lab.iter_markers(marker) for word in mark.args]


def pytest_collection_finish(session: pytest.Session) -> None:
    if file := session.config.getoption("describe"):
        labs = [
            {
                "name": name_of(lab),
                "id": lab.nodeid,
                "also": marker_args(lab, "also"),
                "markers": [mark.name for mark in lab.iter_markers()],
            }
            for lab in session.items
        ]
        Path(file).write_text(json.dumps(labs))


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_protocol(item: pytest.Item) -> bool | None:
    """Runs the lab with all its fixtures in a child process, and passes its reports on."""
    try:
        isolation.prepare_machine()
    except SkipTest as lack:
        item.add_marker(pytest.mark.skip(reason=str(lack)))
        return None
    config, hook = item.config, item.ihook
    OPTIONS.keep = Path(keep, name_of(item)) if (keep := config.getoption("keep")) else None
    hook.pytest_runtest_logstart(nodeid=item.nodeid, location=item.location)
    with tempfile.TemporaryFile("w+") as file:

        def run() -> int:
            reports = runtestprotocol(item, log=False)
            keep_logs()
            json.dump([hook.pytest_report_to_serializable(config=config, report=each) for each in reports], file)
            file.flush()
            return 0

        if isolation.isolated(run, machine_pids=bool(item.get_closest_marker("machine_pids"))):
            file.seek(0)
            reports = [hook.pytest_report_from_serializable(config=config, data=each) for each in json.load(file)]
        else:
            reports = [
                pytest.TestReport(item.nodeid, item.location, {}, "failed", "the lab's process has died", "call")
            ]
    for report in reports:
        hook.pytest_runtest_logreport(report=report)
    hook.pytest_runtest_logfinish(nodeid=item.nodeid, location=item.location)
    return True


def pytest_runtest_setup(item: pytest.Item) -> None:
    if item.get_closest_marker("debian"):
        machine.skip_unless("grep -x ID=debian /etc/os-release", "needs Debian")
    if item.get_closest_marker("machine_pids"):
        # The kernel gives the first namespace a fixed number.
        machine.skip_unless("readlink /proc/self/ns/pid | grep -F 4026531836", "needs the first PID namespace")
    if item.get_closest_marker("docker"):
        machine.install("labs")
        # In CI, a broken engine must not turn the container labs into skipped ones.
        if "DUNLIN_REQUIRE_DOCKER" not in os.environ:
            machine.skip_unless("command -v dockerd && command -v docker", "needs Docker")
            machine.skip_unless('path=$(command -v busybox) && ! ldd "$path"', "needs a static busybox")
    machine.install(*marker_args(item, "packages"))


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    if report.failed:
        report.sections += isolation.ends_of_logs().items()
    return report


def keep_logs() -> None:
    if OPTIONS.keep:
        OPTIONS.keep.mkdir(parents=True, exist_ok=True)
        for log in OPTIONS.work.glob("*.log"):
            shutil.copy(log, OPTIONS.keep)


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """Names the skipped labs' reasons in the form that all of Dunlin's tests use."""
    for reason in dict.fromkeys(report.longrepr[2] for report in terminalreporter.stats.get("skipped", [])):
        terminalreporter.write_line(f"skipped: {reason.removeprefix('Skipped: ')}")

"""Conditions, waits and commands. Each raises `Failure` with what it has seen."""

import contextlib
import subprocess
import threading
import time
from collections.abc import Callable, Iterator

# A command that takes this many seconds has hung. The backup of an image by a debug build takes a minute.
HUNG = 180


class Failure(Exception):
    pass


def require(holds: object, problem: str) -> None:
    if not holds:
        raise Failure(problem)


def until(what: str, holds: Callable[[], object], seconds: float = 60) -> float:
    """Returns the seconds it waited."""
    begun, first, error = time.monotonic(), "", ""
    while (asked := time.monotonic()) - begun < seconds:
        try:
            if holds():
                return time.monotonic() - begun
            error = ""
        except (Failure, OSError) as problem:
            error = f": {problem}"
            first = first or error
        # A check that starts a command would otherwise take a whole core from the daemons.
        time.sleep(min(max(2 * (time.monotonic() - asked), 0.05), 0.5))
    # A command that fails after it has acted makes every later attempt fail for another reason.
    earlier = f"\nthe first error was{first}" if first != error else ""
    raise Failure(f"timed out after {seconds} s waiting until {what}{error}{earlier}")


def run(*words: str, stdin: str = "") -> str:
    try:
        done = subprocess.run(words, input=stdin, capture_output=True, text=True, timeout=HUNG)
    except subprocess.TimeoutExpired as error:
        raise Failure(str(error)) from None
    require(done.returncode == 0, f"`{' '.join(words)}` failed: {done.stderr.strip()}")
    return done.stdout


def report(what: str, figure: str) -> None:
    print(f"  {what:<66} {figure}", flush=True)


@contextlib.contextmanager
def repeating(action: Callable[[], object], pause: float) -> Iterator[None]:
    """Repeats the action in the background. Its first error ends that, and is raised after the block."""
    done, errors = threading.Event(), []

    def repeat() -> None:
        try:
            while not done.wait(pause):
                action()
        except (Failure, OSError) as error:
            errors.append(error)

    thread = threading.Thread(target=repeat, daemon=True)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join(5)
        if errors:
            raise Failure(f"{action.__name__}: {errors[0]}")

"""The guide to functions, with the files of its example."""

import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness.checks import report, require, until
from harness.guides import curl, recipe
from harness.hosts import cluster, public
from harness.images import engines, installed_files, with_libraries


@pytest.mark.long
@pytest.mark.docker
@pytest.mark.also("manual")
def test_function() -> None:
    """the example of a function falls asleep, and wakes for one request and for a burst at both nodes"""
    hosts = public("a"), public("b")
    files = {path for path in installed_files("python3") if not str(path).startswith("/usr/share/")}
    engines(*hosts, image="python:3.13-slim", files=files | with_libraries("/usr/bin/python3"))
    cluster(*hosts)
    guide = recipe("functions.md", "function", *hosts)

    def is_asleep() -> bool:
        return all("asleep" in host.ask("ps") and not host.docker("ps", "--quiet") for host in hosts)

    def greet(number: int) -> bool:
        answer = curl(hosts[number % 2], "-H", "Host: greet.internal", "-d", str(number), "http://127.0.0.1/")
        return answer == f"Hello, {number}!\n"

    guide.follow("## Call it")
    until("no container runs", is_asleep)
    guide.follow()
    until("the function sleeps again", is_asleep)
    with ThreadPoolExecutor(40) as pool:
        require(all(pool.map(greet, range(40))), "a request of the burst has got a wrong answer")
    until("the function sleeps again", is_asleep)
    begun = time.monotonic()
    require(greet(0), "the answer is wrong")
    report("a request to the sleeping function takes", f"{time.monotonic() - begun:.2f} s")

"""A cluster through years of time, and under a wrong clock."""

import json
import re
import shlex
from pathlib import Path
from typing import Any

import pytest

from harness.checks import until
from harness.clocks import Clock
from harness.hosts import Host, all_alive, output, public
from harness.options import OPTIONS


def status(host: Host) -> dict[str, Any]:
    return dict(json.loads(output(host, "status", "--json")))


def endings(host: Host) -> list[Any]:
    return [risk for risk in status(host).get("risks", []) if risk["name"].startswith("access-ending/")]


def follow(host: Host, risk: dict[str, Any], key: Path) -> None:
    """Runs the commands of a risk's advice, as a person would."""
    commands = [shlex.split(text) for text in re.findall(r"`dunlin ([^`]+)`", risk["next"])]

    def has_ended() -> bool:
        return all(other["name"] != risk["name"] for other in endings(host))

    if commands[0][0] != "root":
        for words in commands:
            host.ask(*words)
        until(f"{risk['name']} has ended", has_ended)
        return
    assert [words[:2] for words in commands[:2]] == [["root", "import"], ["root", "export"]]
    root(host, "import", key)
    until("the admins are renewed", has_ended)
    key.unlink()
    root(host, "export", key)


def root(host: Host, verb: str, key: Path) -> None:
    (phrase := OPTIONS.work / "phrase").write_text("a long passphrase for the root")
    host.ask("root", verb, "--data-dir", str(OPTIONS.work / host.name), "--passphrase-file", str(phrase), str(key))


def start_cluster(clock: Clock, roles: dict[str, str]) -> list[Host]:
    hosts = [public(name) for name in ["first", *roles]]
    clock.start(hosts[0])
    for host in hosts[1:]:
        clock.start(host, "--join", hosts[0].ask("ticket", "--role", roles[host.name]).split()[-1])
    all_alive(*hosts)
    return hosts


@pytest.mark.long
@pytest.mark.also("security")
def test_eleven_years() -> None:
    """a cluster whose owner does only what `status` advises still takes changes after eleven years"""
    clock, key = Clock("all"), OPTIONS.work / "root-key"
    hosts = first, second, operator = start_cluster(clock, {"second": "admin", "operator": "operator"})
    first.ask("token", "create", "pipeline", "--role", "operator", "--ttl", "365d")
    first.ask("ticket", "--ttl", "2y", "--leaf", "--label", "zone=it's")
    root(first, "export", key)
    assert not endings(first)

    seen = set()
    # The owner looks more often than the shortest notice lasts, but the lab skips the years in which nothing ends.
    for day in [355, 715, *range(1_065, 3_300, 350), 3_400, 3_745, 4_020]:
        clock.set(day, *hosts)
        for risk in endings(first):
            seen.add(risk["name"].split("/")[1])
            assert "ticket" not in risk["name"] or "--leaf --label" in risk["next"]
            follow(first, risk, key)
        until(f"the operator can change something on day {day}", lambda: operator.ask("label", "first", f"day={day}"))  # noqa: B023
    assert seen == {"token", "ticket", "role", "admins"}

    for host in hosts:
        host.stop()
    for host in hosts:
        clock.start(host)
    all_alive(*hosts)
    clock.start(new := public("new"), "--join", second.ask("ticket").split()[-1])
    second.deploy("hello", on=new)
    until("the first host has the change", lambda: "hello" in first.ask("ls"))
    assert not endings(first) and not status(first)["incidents"]


@pytest.mark.long
@pytest.mark.also("monitoring")
def test_wrong_clock() -> None:
    """a host that is refused for its clock is an incident on both sides, which ends when the clock is set"""
    right, wrong = Clock("right"), Clock("wrong")
    first, second = start_cluster(right, {"second": "admin"})
    second.stop()
    wrong.set(1_100)
    wrong.start(second)

    def refusals(host: Host) -> list[Any]:
        return [one for one in status(host)["incidents"] if one["name"].startswith("node-refused/")]

    for host in first, second:
        until(f"{host.name} names the refusal", lambda: refusals(host), 120)  # noqa: B023
    assert "second" in refusals(first)[0]["title"] and "clocks" in refusals(first)[0]["next"]
    wrong.set(0)
    until("the incidents end", lambda: not status(first)["incidents"] and not status(second)["incidents"], 120)
    second.ask("label", "first", "clock=set")

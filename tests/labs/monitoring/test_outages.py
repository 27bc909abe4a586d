"""Breaks Debian's WordPress with MariaDB in 15 ways while a client calls it, each way in a project of its own.

Within two minutes of the client, status, explain, doctor, deploy and the panel must show the outage and its cause, and
later its end. Where status advises a command that mends it, nothing else is done. Each outage must send one
alert and one "solved"; a healthy site with updates and 404s sends none.
"""

import html
import http.client
import json
import os
import re
import signal
import socket
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from harness.certificates import certificate
from harness.checks import Failure, require, run
from harness.losses import advised
from harness.options import CACHE, OPTIONS
from harness.outages import FLAGS, IMAGE, PLUGINS, Lab, make_image

LIMIT = 120
# Seconds after the last "solved" in which no further message may come.
QUIET = 45


def wait(check: Callable[[], object], seconds: float) -> None:
    """Repeats a check until it no longer fails."""
    end = time.monotonic() + seconds
    while True:
        try:
            check()
            return
        except Failure:
            if time.monotonic() > end:
                raise
        time.sleep(2)


class Site:
    def __init__(self, lab: Lab, name: str) -> None:
        self.lab, self.name, self.key = lab, name, f"{name}/web"
        self.route: dict[str, Any] = {"host": f"{name}.example.org", "port": 80, "plain": False}
        self.variables = {"DB_HOST": "db", "DB_PASSWORD": "secret"}
        self.web = self.service(["sh", "-c", ". /etc/apache2/envvars; exec apache2 -DFOREGROUND"], 80)
        self.web |= {"environment": self.variables, "x-dunlin": {"http": [self.route]}}
        self.db = self.service(["mariadbd"], 3306)
        self.db["volumes"] = ["data:/var/lib/mysql"]
        # The time of each of the client's calls, and whether it got its page.
        self.calls: list[tuple[float, bool]] = []
        self.subject = f"/{name}[/.]"

    def service(self, command: list[str], port: int) -> dict[str, Any]:
        deploy = {"placement": {"constraints": ["node.hostname==entry"]}}
        return {"image": f"{IMAGE}:good", "command": command, "expose": [port], "restart": "always", "deploy": deploy}

    def deploy(self, *flags: str) -> subprocess.CompletedProcess[str]:
        project = {"name": self.name, "services": {"web": self.web, "db": self.db}, "volumes": {"data": {}}}
        (file := OPTIONS.work / f"{self.name}.yaml").write_text(json.dumps(project))
        return self.lab.ask("deploy", "--file", str(file), *flags, on=self.lab.entry)

    def apply(self) -> None:
        done = self.deploy("--detach", "--accept", "changed-password")
        require(done.returncode == 0, done.stderr)

    def dunlin(self, *words: str) -> str:
        return self.lab.observer.ask("--namespace", self.name, *words)

    @contextmanager
    def changed(self, part: dict[str, Any], **values: object) -> Iterator[None]:
        before = dict(part)
        part.update(values)
        self.apply()
        yield
        part.clear()
        part.update(before)
        self.apply()

    def get(self, path: str) -> int:
        """The status of a page, or 0 if a browser would get none."""
        connection = http.client.HTTPConnection(host := self.route["host"])
        try:
            plain = socket.create_connection((self.lab.entry.uplink.address, 443), timeout=10)
            connection.sock = self.lab.trust.wrap_socket(plain, server_hostname=host)
            connection.request("GET", path)
            (answer := connection.getresponse()).read()
            return answer.status
        except (OSError, http.client.HTTPException):
            return 0
        finally:
            connection.close()

    def call(self) -> None:
        while True:
            works = self.get("/wp-login.php") == 200
            self.calls.append((time.monotonic(), works))
            time.sleep(1)

    def start(self) -> None:
        self.apply()
        wait(lambda: require(self.get("/wp-login.php") == 200, f"{self.name} does not start"), 5 * LIMIT)
        threading.Thread(target=self.call, daemon=True).start()
        wait(lambda: self.agrees("ok", ""), LIMIT)

    def alerts(self) -> list[dict[str, Any]]:
        return [alert for alert in self.lab.alerts if re.search(self.subject, alert["name"])]

    def has_sent(self, *expected: str) -> None:
        require([alert["status"] for alert in self.alerts()] == list(expected), f"its alerts are {self.alerts()}")

    def follow_advice(self) -> bool:
        """Runs the commands of the incident's next step, in their order. Returns whether one changes something."""
        incidents = json.loads(self.lab.ask("status", "--json").stdout)["incidents"]
        commands = advised(next(each["next"] for each in incidents if re.search(self.subject, each["name"])))
        for words in commands:
            done = self.lab.ask(*words)
            require(done.returncode == 0, f"the advice {words} fails: {done.stdout}{done.stderr}")
        return any(words[0] not in ("logs", "explain") for words in commands)

    def agrees(self, level: str, cause: str) -> None:
        """Checks that every surface has this verdict, and shows the cause."""
        lab, is_wrong = self.lab, level != "ok"
        status = json.loads(lab.ask("status", "--json").stdout)
        verdict = next(each for each in status["services"] if each["service"] == self.key)
        require(verdict["level"] == level, f"status says {verdict}")
        incidents = [each for each in status["incidents"] if re.search(self.subject, each["name"])]
        require(len(incidents) == is_wrong, f"its incidents are {incidents}")
        shown = lab.ask("--namespace", self.name, "status")
        require(shown.returncode == is_wrong, f"status ends with {shown.returncode}: {shown.stdout}")
        explained = [self.dunlin("explain", service) for service in ("web", "db")]
        require(f"verdict: {level}" in explained[0], f"explain says {explained[0]}")
        checks = json.loads(lab.ask("doctor", "--json").stdout)
        rows = [row for row in checks if row["name"] == "incident" and re.search(f"{self.name}[/.]", row["detail"])]
        require(len(rows) == is_wrong, f"doctor says {rows}")
        paths = ["/", f"/services/{self.key}", f"/services/{self.name}/db"]
        overview, *pages = (html.unescape(lab.web.open(lab.panel + path).read().decode()) for path in paths)
        row = overview.split(f'<tr id="{self.key}">')[1].split("</tr>")[0]
        require(f">{level}<" in row, f"the panel says {row}")
        # Not the log, which the pages show too.
        reasons = "".join(re.findall('<p class="say">.*?</p>', "".join(pages), re.DOTALL))
        for surface, text in {"status": shown.stdout, "explain": "".join(explained), "the panel": reasons}.items():
            require(re.search(cause, text, re.IGNORECASE), f"{surface} does not name '{cause}': {text}")


# A way prepares its site and yields; breaks it, and yields the verdict and the cause; and mends it.
Way = Iterator[tuple[str, str] | None]


def wrong_password(site: Site) -> Way:
    yield None
    with site.changed(site.variables, DB_PASSWORD="wrong"):
        yield "down", "Access denied"


def wrong_database(site: Site) -> Way:
    yield None
    with site.changed(site.variables, DB_HOST="127.0.0.1"):
        yield "down", "Connection refused"


def wrong_port(site: Site) -> Way:
    yield None
    with site.changed(site.route, port=8080):
        yield "down", "on port 8080"


def bad_image(site: Site) -> Way:
    yield None
    with site.changed(site.web, image=f"{IMAGE}:bad"):
        yield "down", "Invalid command 'Colour'"


def bad_push(site: Site) -> Way:
    site.web["image"] = f"{IMAGE}:followed"
    site.web["x-dunlin"]["follow"] = "30s"
    site.web["deploy"]["update_config"] = {"failure_action": "pause"}
    yield None
    site.lab.entry.docker("tag", f"{IMAGE}:bad", f"{IMAGE}:followed")
    site.lab.entry.docker("push", f"{IMAGE}:followed")
    yield "down", "update failed"
    require("Invalid command" in site.alerts()[0]["text"], f"the alert lacks the last lines: {site.alerts()}")


def bad_option(site: Site) -> Way:
    yield None
    with site.changed(site.db, command=["mariadbd", "--colour=blue"]):
        yield "down", "unknown variable 'colour=blue'"


def little_memory(site: Site) -> Way:
    yield None
    with site.changed(site.db, mem_limit="12m", memswap_limit="12m"):
        yield "down", "memory limit"


def stopped_database(site: Site) -> Way:
    yield None
    site.dunlin("stop", "db")
    yield "down", "db, which is stopped"


def frozen_database(site: Site) -> Way:
    yield None
    container = json.loads(site.dunlin("ps", "db", "--json"))[0]["workload"]
    process = int(site.lab.entry.docker("inspect", "--format", "{{.State.Pid}}", container))
    os.kill(process, signal.SIGSTOP)
    yield "down", "got no answer"
    os.kill(process, signal.SIGCONT)


def full_disk(site: Site) -> Way:
    yield None
    site.dunlin("stop", "db")
    volume = str(OPTIONS.work / f"entry/volumes/{site.name}/{site.name}_data")
    fill = 'cd "$0"; mount -t tmpfs -o size=80m small "$0"; cp -a . "$0"; ! cat /dev/zero >"$0/filler"'
    run("sh", "-ec", fill, volume)
    site.dunlin("start", "--detach", "db")
    yield "down", "is full"
    run("mount", "-o", "remount,size=200m", volume)


def lost_host(site: Site) -> Way:
    site.db["deploy"]["placement"]["constraints"] = ["node.hostname==spare"]
    site.subject += "|^node-lost/"
    yield None
    site.lab.spare.uplink.cut()
    site.lab.spare.daemon.kill()
    yield "down", "spare(, which)? does not answer"
    replicas = json.loads(site.dunlin("ps", "db", "--json"))
    require(not any(replica.get("ready") for replica in replicas), "a replica on the lost host is ready")
    site.lab.spare.uplink.cut(False)
    site.lab.spare.start(*FLAGS)


def broken_plugin(site: Site) -> Way:
    yield None
    site.dunlin("exec", "web", "sh", "-c", f"echo '<?php }}' >{PLUGINS}/shop.php")
    yield "down", "shop.php"
    site.dunlin("exec", "web", "rm", f"{PLUGINS}/shop.php")


def own_certificate(site: Site, bad: Path, cause: str) -> Way:
    good = str(certificate(f"DNS:{site.route['host']}"))
    site.dunlin("secret", "create", "tls", good)
    site.route["certificate"] = "tls"
    yield None
    site.dunlin("secret", "update", "tls", str(bad))
    yield "down", cause
    site.dunlin("secret", "update", "tls", good)


def expired_certificate(site: Site) -> Way:
    return own_certificate(site, certificate(f"DNS:{site.route['host']}", days=0), "has expired")


def foreign_certificate(site: Site) -> Way:
    return own_certificate(site, certificate("DNS:other.example.org"), "another name")


def wrong_dns_record(site: Site) -> Way:
    yield None
    site.route["host"] = host = f"{site.name}.example.net"
    site.lab.misdirect(host, wrong=True)
    site.apply()
    yield "down", f"point {host} at"
    site.lab.misdirect(host, wrong=False)
    site.lab.observer.ask("https", "retry")


WAYS = {
    way.__name__.replace("_", "-"): way
    for way in [wrong_password, wrong_database, wrong_port, bad_image, bad_push, bad_option, little_memory]
    + [stopped_database, frozen_database, full_disk, lost_host, broken_plugin]
    + [expired_certificate, foreign_certificate, wrong_dns_record]
}


# The first step for these is no command of Dunlin's, or needs a file.
BY_HAND = {"frozen-database", "full-disk", "lost-host", "broken-plugin"}
BY_HAND |= {"expired-certificate", "foreign-certificate", "wrong-dns-record"}


def follow_client(site: Site, level: str, cause: str, *sent: str) -> float:
    """Waits for the client to see a change. Returns the seconds until the alerts and all surfaces agree with it."""
    first, works = len(site.calls), level == "ok"

    def seen() -> list[float]:
        return [at for at, worked in site.calls[first:] if worked == works]

    def has_changed() -> None:
        has_ended = len(site.alerts()) > 1
        if not seen() and has_ended:
            raise RuntimeError(f"the client still fails, and the alerts are {site.alerts()}")
        require(seen(), f"the client does not see that it is {level}")

    wait(has_changed, 3 * LIMIT)
    for check in lambda: site.has_sent(*sent), lambda: site.agrees(level, cause):
        wait(check, seen()[0] + LIMIT - time.monotonic())
    require(site.calls[-1][1] == works, "the client no longer agrees")
    took = time.monotonic() - seen()[0]
    require(took <= LIMIT, f"it took {took:.0f} s")
    return took


def outage(site: Site, way: Way) -> bool:
    try:
        level, cause = next(way) or ("", "")
        found = follow_client(site, level, cause, "firing")
        text = site.alerts()[0]["text"]
        require(re.search(cause, text) and "; next: " in text, f"the alert lacks the cause or the next step: {text}")
        # A deploy would start a stopped service.
        if site.name != "stopped-database":
            said = site.deploy("--timeout", "5s").stderr
            require(re.search(f"is down|{cause}", said) and "answers at" not in said, f"deploy says {said}")
        site.has_sent("firing")
        if site.name in BY_HAND:
            next(way, None)
        else:
            require(site.follow_advice(), f"no advised command mends it: {text}")
        solved = follow_client(site, "ok", "", "firing", "solved")
        next(way, None)
    except (Failure, OSError, RuntimeError) as error:
        print(f"error: {site.name}: {error}\n{site.lab.ask('--namespace', site.name, 'status').stdout}", flush=True)
        return False
    print(f"{site.name:<20} shown after {found:3.0f} s, solved after {solved:3.0f} s: {text}", flush=True)
    return True


def stay_healthy(site: Site) -> None:
    for edition in range(4):
        site.variables["EDITION"] = str(edition)
        if edition == 2:
            site.db["environment"] = {"EDITION": "2"}
        done = site.deploy()
        require(done.returncode == 0, f"a good update fails: {done.stderr}")
        require(all(site.get(f"/missing-{number}.png") == 404 for number in range(5)), "a missing file is no 404")
        wait(lambda: site.agrees("ok", ""), LIMIT)


@pytest.fixture(scope="session")
def image() -> Path:
    if not (archive := CACHE / "outages/wordpress.tar").exists():
        make_image(archive)
    return archive


@pytest.mark.long
@pytest.mark.docker
@pytest.mark.alone
@pytest.mark.debian
@pytest.mark.packages("debootstrap:debootstrap", "pebble:pebble")
def test_outages(image: Path) -> None:
    lab = Lab(image)
    healthy, *sites = (Site(lab, name) for name in ["healthy", *WAYS])
    ways = [WAYS[site.name](site) for site in sites]
    for way in ways:
        next(way)
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(Site.start, [healthy, *sites]))
    lab.subscribe()
    print(f"{len(sites) + 1} sites answer over HTTPS", flush=True)
    with ThreadPoolExecutor(len(sites)) as pool:
        outages = pool.map(outage, sites, ways)
        stay_healthy(healthy)
        passed = [site for site, has_passed in zip(sites, outages, strict=True) if has_passed]
    time.sleep(QUIET)
    healthy.has_sent()
    for site in passed:
        site.has_sent("firing", "solved")
    print(f"{len(passed)} of {len(sites)} outages were reported well; the healthy site sent no alert")
    require(
        passed == sites, f"these outages were reported badly: {[site.name for site in sites if site not in passed]}"
    )

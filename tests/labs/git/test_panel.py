"""Builds, previews and templates in the panel."""

import re

import pytest

from harness.browser import Browser, Tab
from harness.checks import require, run, until
from harness.forge import ADDRESS, MOUNTED, URL, Forge, serves
from harness.hosts import Host, public
from harness.images import IMAGE, form

NAMED = MOUNTED + "    x-dunlin: {http: 'site.test:80'}\n"
REDIS = f"""FROM {IMAGE}
RUN echo redis:x:999:999::/:/bin/sh >/etc/passwd; busybox mkdir /data; busybox chown 999 /data
"""
BOARD = f"""# A notice board <b>for the team</b>
services:
  web:
    image: {IMAGE}
    command: [sh, -c, 'echo "$$TEXT" >index.html; exec httpd -f']
    environment: {{TEXT: $NOTICE $BOARD_SECRET}}
    ports: ['8081:80']
"""


def follow_and_cancel(tab: Tab, forge: Forge, host: Host) -> None:
    forge.push("first", compose=NAMED)
    tab.open("/git")
    tab.fill({"name": "site", "url": URL, "every": "1", "previews": "try/*", "preview_domain": "preview.test"})
    tab.look("connect")
    tab.press("Connect and deploy")
    tab.shows("is up", "h1")
    until("the commit has proven to work", lambda: "deployed" in host.ask("git", "ls"))
    forge.push("slow", f"wget -qO- http://{ADDRESS}/gate; echo $((6 * 7)) tests pass; sleep 600")
    until("the build is halfway", forge.at_gate.is_set)
    tab.shows("Show slow", "#git")
    tab.look("building")
    tab.press("Log", within="#git")
    tab.lacks("42 tests")
    forge.gate.set()
    tab.shows("42 tests pass")
    tab.press("Cancel the deploy")
    tab.look("following")
    tab.press("Yes, cancel the deploy")
    tab.open("/projects/site/site")
    tab.shows("cancelled", "#git")
    serves(host, "first")


def open_preview(tab: Tab, forge: Forge, host: Host) -> None:
    host.ask("git", "update", "site", "--branch", "main", "--detach")
    forge.push("second", compose=NAMED)
    run("git", "-C", str(forge.folder), "switch", "-qc", "try/cart")
    forge.push("a new cart", compose=NAMED)
    tab.shows("deployed", "#previews")
    tab.look("previews")
    tab.press(re.findall(r"\S+\.preview\.test", tab.page.inner_text("#previews"))[0])
    tab.shows("a new cart", "body")
    serves(host, "second")
    run("git", "-C", str(forge.folder), "switch", "-q", "main")


def install(tab: Tab, template: str, values: dict[str, str]) -> str:
    """Returns the generated password."""
    tab.open("/templates")
    tab.press(template)
    tab.fill({"name": template, **values})
    tab.look(template)
    tab.press("Install")
    password = str(tab.page.input_value(".copy"))
    require(len(password) >= 32, f"the password is '{password}'")
    tab.look("installed")
    tab.press("See the project")
    tab.shows("is up", "h1")
    return password


def use_templates(tab: Tab, forge: Forge, host: Host) -> None:
    forge.commit({"board/compose.yaml": BOARD, "board/.env.example": "# What it says\nNOTICE=Hello\nBOARD_SECRET=\n"})
    host.ask("git", "catalogue", URL)
    tab.open("/templates")
    tab.shows("<b>for the team</b>")
    tab.look("templates")
    notice = "It's $5 #today"
    secret = install(tab, "board", {"variable:NOTICE": notice})
    until("it is served", lambda: run("curl", "-sf", f"http://{host.uplink.address}:8081/") == f"{notice} {secret}\n")

    run("docker", "--host", host.engine, "build", "--tag", "redis:8", "-", stdin=REDIS)
    host.ask("backup", "target", "add", "offsite", "node:one")
    password = install(tab, "redis", {})
    for given, answer in (password, "PONG"), ("wrong", "NOAUTH"):
        require(answer in host.ask("exec", "redis/db", "--", "redis-cli", "-a", given, "ping"), f"no {answer}")
    tab.shows("every day at 3:00 UTC", "#data")
    host.ask("down", "redis")
    tab.open("/templates/redis")
    tab.fill({"name": "redis"})
    tab.press("Install")
    tab.shows("has data of an earlier project")


@pytest.mark.long
@pytest.mark.docker
@pytest.mark.also("panel")
@pytest.mark.packages("redis-server:redis-server")
def test_git_panel(forge: Forge, browser: Browser) -> None:
    """in chromium, a user follows a build, cancels it, opens a preview and installs templates"""
    host = public("one")
    forge.is_public = True
    form([host], [host], "redis-server", "redis-cli")
    with browser.panel(host) as tab:
        for part in follow_and_cancel, open_preview, use_templates:
            part(tab, forge, host)

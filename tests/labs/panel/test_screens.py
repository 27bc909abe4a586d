"""Goes through the panel of three nodes with Debian's chromium."""

import json
import shutil
from pathlib import Path
from typing import Any

import pytest

from harness import machine
from harness.browser import Browser, Tab
from harness.checks import run, until
from harness.hosts import Host
from harness.network import enter
from harness.options import CACHE, OPTIONS
from harness.panel import open_shop

SITE = "https://panel.test:8443"
ISSUER = "http://127.0.0.1:9000"
LONG = "w" * 48

# What people and programs write has to stay text.
COMPOSE = """
name: shop
services:
  web:
    command: [PROGRAM, whoami]
    ports: ['8080']
    deploy: {replicas: 3}
    labels: {note: '"><script>document.title = "taken"</script>'}
    x-dunlin: {runtime: process}
  worker:
    command:
      - sh
      - -c
      - |
        trap exit TERM
        printf '\\033[31m<b id="taken">GET</b>\\033[0m /cart 200\\n'
        while :; do sleep 0.2; done
    deploy: {replicas: 2}
    x-dunlin: {runtime: process}
  mailer:
    command: [sh, -c, 'echo "SMTP_HOST is not set" >&2; exit 1']
    x-dunlin: {runtime: process}
  db:
    command: [sh, -c, 'cd $$DUNLIN_VOLUME_SHOP_DATA; trap exit TERM; while :; do date >> log; sleep 1; done']
    volumes: ['data:/data']
    deploy: {placement: {constraints: ['node.hostname != web2']}}
    x-dunlin: {runtime: process}
volumes:
  data:
    x-dunlin: {standby: {every: 5s}}
"""

TYPED = """name: blog
# Ours since the beginning
services:
  ghost:
    command: [PROGRAM, whoami]
    x-dunlin: {runtime: process}
"""


SCREENS = {
    "overview": "/",
    "service": "/services/shop/worker",
    "broken": "/services/shop/mailer",
    "long": f"/services/{LONG}/{LONG}",
    "project": f"/projects/{LONG}/{LONG}",
    "nodes": "/nodes?node=web1",
    "updates": "/updates",
    "volumes": "/volumes",
    "events": "/events",
}


def open_live(tab: Tab, path: str) -> None:
    tab.open(path)
    # The first answer to the script has what takes other nodes their time.
    with tab.page.expect_response(lambda answer: "dunlin-live" in answer.request.headers):
        pass


def inspect(tab: Tab, name: str) -> None:
    tab.look(name, (360, 1600), ("light", "dark"))


def check(tab: Tab, node: Host) -> None:
    # No page may grow with a long word.
    file = OPTIONS.work / "long.yaml"
    service = {"command": ["sh", "-c", LONG], "volumes": ["v:/v"], "x-dunlin": {"runtime": "process"}}
    file.write_text(json.dumps({"name": LONG, "services": {LONG: service}, "volumes": {"v": {}}}))
    node.ask("deploy", "--detach", str(file))
    for name, path in SCREENS.items():
        open_live(tab, path)
        inspect(tab, name)
        tab.expect(tab.page.locator("script:not([src]), #taken").count() == 0, "text has become a part of the page")
    node.ask("down", "--volumes", "--yes", LONG)
    open_live(tab, "/services/shop/worker")
    tab.expect('<b id="taken">GET</b> /cart 200' in tab.page.locator(".log").inner_text(), "the log line is not shown")
    open_live(tab, "/services/shop/mailer")
    tab.expect("SMTP_HOST is not set" in tab.page.locator("main").inner_text(), "why it fails is not shown")

    deploy(tab)

    tab.open("/services/shop/worker/shell?slot=0")
    tab.page.wait_for_selector("main >> text=It runs on")
    tab.page.keyboard.type("echo $((6 * 7))\n")
    tab.page.wait_for_selector("main >> text=/^42/")


def logins(tab: Tab, node: Host, provider: Path) -> None:
    """Logs in to the published panel with a ticket, and at a real provider."""
    page = tab.page
    node.ask("panel", "publish", "panel.test")
    curl = ["curl", "-skf", "--resolve", f"panel.test:8443:{node.uplink.address}", f"{SITE}/login"]
    until("the panel is published", lambda: run(*curl))
    page.goto(SITE)
    inspect(tab, "login")
    page.fill("[name=ticket]", node.ask("user", "add", LONG, "--role", "operator").strip())
    page.click("button")
    page.wait_for_selector(f".me >> text={LONG}")
    inspect(tab, "logged in")
    page.click("text=Log out")
    page.wait_for_url("**/login")

    node.spawn("provider", "node", str(provider), "127.0.0.1", "9000", f"{SITE}/login/return")
    until("the provider listens", lambda: "listening\n" in (OPTIONS.work / "provider.log").read_text())
    openid(tab, node)


def openid(tab: Tab, node: Host) -> None:
    page, secret = tab.page, OPTIONS.work / "secret"
    secret.write_text("s3cret +/:")

    def allow(client: str, *rule: str) -> None:
        node.ask("panel", "login", ISSUER, "--client", client, "--secret", str(secret), "--allow", *rule)

    def shows(text: str) -> None:
        page.wait_for_selector(".brand")
        shown = page.locator("body").inner_text()
        tab.expect(text in shown, f"no '{text}' in: {shown[:300]}")

    def enter(name: str, outcome: str) -> None:
        page.context.clear_cookies()
        page.goto(f"{SITE}/login")
        page.click("text=Continue with")
        page.fill("[name=login]", name)
        page.fill("[name=password]", "any")
        page.click("text=Sign-in >> nth=-1")
        page.click("button >> text=Continue")
        shows(outcome)

    allow("basic", "@example.org=viewer")
    enter("eve", "does not say that it has verified")
    enter("ann", "ann@example.org (viewer)")
    allow("basic", "ann@example.org=operator")
    page.reload()
    shows("ann@example.org (operator)")
    # An open page would reload by itself when its session ends, and abort the lab's own request.
    page.goto("about:blank")
    allow("post", "group:ops=operator:shop")
    page.goto(SITE)
    shows("With a ticket")
    enter("ben", "ben@example.org (operator:shop)")
    tab.expect("ben@example.org" in node.ask("user", "ls"), "the user is not listed")
    allow("basic", "@example.org=viewer", "--trust-email")
    enter("eve", "eve@example.org (viewer)")
    page.goto(f"{SITE}/login/return?state=other&code=any")
    shows("another window")


def deploy(tab: Tab) -> None:
    """Types a file, and later changes a line of it."""
    page = tab.page
    tab.open("/deploy")
    page.fill("[name=compose]", TYPED.replace("PROGRAM", OPTIONS.binary))
    page.click("button[value=plan]")
    tab.expect("ghost is new" in page.locator(".steps").inner_text(), "the plan does not show the new service")
    page.click("button[value=deploy]")
    page.wait_for_selector("main >> text=blog is up")
    tab.open("/services/blog/ghost")
    page.wait_for_selector("main >> text=It is ready")
    page.fill("#n", "2")
    page.click("button[value=scale]")
    page.wait_for_selector("main >> text=All 2 replicas are ready")

    page.click("summary >> text=Stop")
    tab.expect("All 2 replicas are ready" in page.locator("main").inner_text(), "Stop does not ask first")
    page.click("text=Yes, stop")
    page.click("button[value=start]")

    page.click("a.button >> text=Edit")
    kept = page.input_value("[name=compose]")
    tab.expect("# Ours since the beginning" in kept, "the file is not shown as it was deployed")
    page.click("button[value=plan]")
    tab.expect("ghost stay" in page.locator(".steps").inner_text(), "the same file would change something")
    page.fill("[name=compose]", kept + "    environment: {MOOD: calm}\n")
    page.click("button[value=plan]")
    tab.expect("MOOD" in page.locator(".files .diff").inner_text(), "the plan does not show the changed line")
    page.click("button[value=deploy]")
    page.wait_for_selector("main >> text=blog is up")

    # A file from a folder, with all its services.
    tab.open("/deploy?namespace=shop&project=shop")
    page.click("button[value=plan]")
    tab.expect("stay as they are" in page.locator(".steps").inner_text(), "the deployed file would change something")
    inspect(tab, "deploy")


def volumes(tab: Tab, node: Host, hosts: dict[str, Host]) -> None:
    """Saves a volume, restores it, and goes on with a copy when its node is lost."""
    page = tab.page
    open_live(tab, "/volumes")
    page.click("button[value=backup]")
    page.wait_for_selector(".log >> text=Done")

    def is_listed() -> bool:
        open_live(tab, "/volumes")
        return page.locator("#b option").count() > 0

    until("the backup is listed", is_listed)
    page.select_option("#b", index=1)
    page.fill("#as", "shop/older")
    page.click("button[value=restore]")
    page.wait_for_selector(".log >> text=Done")
    tab.expect("shop/older" in node.ask("volume", "ls"), "the restored volume is not there")

    until("a standby copy", lambda: "standby copy" in node.ask("volume", "ls"))
    node.ask("stop", "shop/db")
    tab.open("/volumes/shop/shop_data")
    node.ask("start", "shop/db")
    tab.press("Restore", "Yes, restore", within="tr:has-text('standby')")
    tab.shows("have changed meanwhile")
    # The console reports the status of the refusal.
    assert "409 (Conflict)" in tab.faults.pop()
    tab.expect("older copy" not in node.ask("volume", "ls"), "an old page has replaced the data in use")

    holder = next(line for line in node.ask("ps").splitlines() if "db.0" in line)
    lost = next(name for name in hosts if name in holder.split())
    hosts[lost].power_off()
    until(f"{lost} is lost", lambda: "down" in node.ask("nodes"))
    open_live(tab, "/")
    page.click("text=Recover shop")
    page.click("text=Yes, recover")
    tab.expect("did not work" not in page.locator("main").inner_text(), page.locator("main").inner_text())
    tab.open("/services/shop/db")
    page.wait_for_selector("td .ok >> text=ready")


@pytest.fixture(scope="session")
def provider() -> Path:
    """A script that starts a real OpenID provider."""
    machine.install("npm:npm")
    home = CACHE / "tools/oidc-provider"
    if not (home / "node_modules/oidc-provider").exists():
        machine.skip_unless(f"npm install --silent --prefix '{home}' oidc-provider@9", "needs oidc-provider from npm")
    return Path(shutil.copy(Path(__file__).with_name("openid-provider.mjs"), home))


def test_screens(browser: Browser, provider: Path) -> None:
    """every screen is usable; a user deploys a file, opens a shell, recovers a volume, and logs in by OpenID"""
    hosts = open_shop(COMPOSE)
    node = hosts["web2"]
    # The browser and the node must reach the provider at one address, and plain HTTP is allowed only on loopback.
    enter(node.name)
    with browser.panel(node) as tab:

        def heard(message: Any) -> None:  # noqa: ANN401
            tab.expect(message.type not in ("error", "warning"), message.text)

        tab.page.on("console", heard)
        check(tab, node)
        # It ends a node.
        volumes(tab, node, hosts)
        # Refused logins are errors in the console.
        tab.page.remove_listener("console", heard)
        logins(tab, node, provider)

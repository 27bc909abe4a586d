"""A team uses only the panel."""

import re

import pytest

from harness.browser import Browser, Tab
from harness.checks import require, run, until
from harness.forge import ADDRESS, TOKEN, URL, Forge
from harness.hosts import Host, beside, boot, home
from harness.images import form

PROJECT = "/projects/guestbook/guestbook"

COMPOSE = """services:
  web:
    image: local/tools
    command: [sh, /start.sh]
    environment: {GREETING: $GREETING, DB_PASSWORD: $DB_PASSWORD}
    volumes: ['./start.sh:/start.sh']
    secrets: [mail]
    depends_on: [db]
    stop_grace_period: 0s
    deploy: {update_config: {failure_action: pause}}
  db:
    image: local/tools
    command: [redis-server, --dir, /data, --appendonly, 'yes', --appendfsync, always, --requirepass, '${DB_PASSWORD:?}']
    volumes: ['data:/data']  # All visits
    deploy: {placement: {constraints: [node.hostname != one]}}
volumes:
  data:
secrets:
  mail: {environment: MAIL_KEY}
"""
VARIABLES = "# For the database\nDB_PASSWORD=correct-horse\nGREETING=Hello\nMAIL_KEY=first-mail-key\n"
START = """busybox mkdir -p /www/cgi-bin; cd /www/cgi-bin
echo '#!/bin/sh' >index.cgi
cat >>index.cgi <<'END'
echo; echo "$GREETING $(REDISCLI_AUTH=$DB_PASSWORD redis-cli -h db $QUERY_STRING visits) $(cat /run/secrets/mail)"
END
busybox chmod +x index.cgi
echo the guestbook is open
exec httpd -f -h /www
"""
JOBS = """name: reports
x-job: &job {image: local/tools, command: [sh, -c, 'exit $${CODE:-0}'], x-dunlin: {job: {manual: true, retries: 0}}}
x-done: &done {condition: service_completed_successfully}
services:
  orders: *job
  visits: {<<: *job, secrets: [key]}
  summary: {<<: *job, depends_on: {orders: *done, visits: *done}}
secrets: {key: {external: true}}
"""
MANIFESTS = """apiVersion: apps/v1
kind: StatefulSet
metadata: {name: notes}
spec:
  selector: {matchLabels: {app: notes}}
  volumeClaimTemplates: [{metadata: {name: data}}]
  template:
    metadata: {labels: {app: notes}}
    spec:
      terminationGracePeriodSeconds: 0
      containers:
      - name: notes
        image: local/tools
        imagePullPolicy: IfNotPresent
        command: [sh, -c, 'echo "first has ${#KEY} letters"; exec httpd -f']
        envFrom: [{secretRef: {name: key}}]
        volumeMounts: [{name: data, mountPath: /data}]
        resources: {limits: {memory: 64Mi}}
"""
SECRET = "---\napiVersion: v1\nkind: Secret\nmetadata: {name: key}\nstringData: {KEY: %s}\n"


def visit(host: Host, expected: str, command: str = "get") -> None:
    curl = [*host.inside, "curl", "-skL", "-m5", "--connect-to", "::127.0.0.1", f"http://guestbook.test/?{command}"]
    until(f"the site answers '{expected}'", lambda: run(*curl).strip() == expected)


def install(tab: Tab, host: Host) -> None:
    tab.open("/projects/guestbook")
    tab.shows("no such page")
    tab.open("/deploy")
    tab.look("new")
    tab.fill({"compose": COMPOSE})
    tab.press("Plan")
    tab.shows("needs a name", "#plan")
    tab.fill({"name": "guestbook"})
    tab.press("Plan")
    tab.shows("DB_PASSWORD is required", "#plan")
    tab.lacks("archive", "/srv/dunlin", "request")
    tab.look("error")
    tab.fill({"file:.env": VARIABLES})
    tab.press("Plan", "Add start.sh")
    tab.fill({"file:start.sh": START})
    tab.deploy()
    tab.shows("the guestbook is open", ".log")

    tab.press("Set a host name")
    tab.lacks("first-mail-key")
    tab.fill({"host_service": "web", "host": "guestbook.test", "host_port": "80", "secret:MAIL_KEY": "second-key"})
    tab.look("editor")
    tab.press("Plan")
    tab.shows("guestbook.test", ".files ins")
    tab.replace("file:.env", "Hello", "Welcome")
    tab.press("Deploy")
    tab.shows("changed since the last plan", "#plan")
    tab.look("plan")
    tab.deploy()
    visit(host, "Welcome  second-key")
    visit(host, "Welcome 1 second-key", "incr")
    tab.open("/events")
    tab.shows("guestbook/web")
    tab.lacks("o certificate for")


def back_up(tab: Tab) -> None:
    require(tab.add("backups", {"name": "offsite", "address": "node:one"}), "no passphrase")
    tab.open(PROJECT)
    tab.press("Schedule backups")
    tab.fill({"backup_volume": "*"})
    tab.deploy()
    tab.shows("every day at 3:00 UTC, to offsite", "#data")
    tab.look("project")
    tab.press("guestbook_data", "Back up now")
    tab.shows("Done", ".log")
    tab.press("Back")
    tab.shows("offsite", "#history")
    tab.look("volume")


def invite(tab: Tab, host: Host) -> None:
    tab.open("/settings/domains")
    tab.fill({"host": "panel.test"})
    tab.press("Publish")
    tab.fill({"email": "team@example.org", "directory": f"https://{ADDRESS}/acme"})
    tab.press("Turn on")
    tab.shows("guestbook.test", "#all")
    tab.look("domains")
    tab.press("Turn off", "Yes, turn off")
    tab.shows("They are off")
    ticket = tab.add("people", {"name": "colleague", "role": "operator", "only": "guestbook"})
    curl = [*host.inside, "curl", "-sk", "--connect-to", "::127.0.0.1"]
    until("the panel is published", lambda: "Log in" in run(*curl, "https://panel.test/login"))
    other = Tab(tab.page.context.browser, "https://panel.test/login")
    other.fill({"ticket": ticket})
    other.press("Log in")
    other.open("/settings/people")
    other.shows("may not")
    other.open(PROJECT)
    other.press("Edit")
    other.replace("file:start.sh", "exec httpd", "exec httpdd")
    other.press("Plan")
    other.shows("exec httpdd", ".files ins")
    other.press("Deploy")
    other.lacks("is up</h1>")
    other.page.close()

    bearer = ["-H", "Authorization: Bearer " + tab.add("tokens", {"name": "pipeline"}, "Create")]
    require("guestbook" in run(*curl, *bearer, "https://panel.test/v1/projects"), "the token does not work")
    tab.press("Remove", "Yes, remove")
    require("forbidden" in run(*curl, *bearer, "https://panel.test/v1/projects"), "the removed token works")


def roll_back(tab: Tab, host: Host) -> None:
    tab.open(PROJECT)
    tab.shows("by colleague", ".lead")
    tab.shows("httpdd: not found", "#wrong")
    tab.shows("httpdd: not found", ".log")
    require(not tab.page.locator("#wrong p code").count(), "a hint names a command")
    tab.press("Roll back")
    tab.look("broken")
    tab.press("Yes, roll back")
    tab.shows("is up", "h1")
    visit(host, "Welcome 1 second-key")
    tab.press("Edit", "Plan")
    tab.lacks("httpdd")
    tab.shows("0 new, 0 changed, 2 as before", ".lead")


def run_jobs(tab: Tab, host: Host) -> None:
    tab.open("/deploy")
    tab.fill({"compose": JOBS})
    tab.press("Plan", "Deploy")
    tab.fill({"value": "a key"})
    tab.press("Save the secret")
    tab.open("/jobs/reports/summary")
    tab.shows("after orders and visits", ".graph > li:nth-child(2)")
    tab.page.press("[name=dependencies]", "Space")
    tab.press("Run now")
    tab.shows("succeeded", "#runs")
    tab.shows("succeeded", ".graph > li:nth-child(2)")
    tab.fill({"variables": "CODE=3"})
    tab.press("Run now")
    tab.shows("failed", "#runs")
    tab.look("job")
    tab.press("Retry")
    tab.page.locator("#runs tbody tr").nth(2).wait_for()
    url, secret = tab.add("webhooks", {"subject": "reports/summary"}, "Create").split()
    said = run(*host.inside, "curl", "-sk", "--connect-to", "::127.0.0.1", "-d{}", f"{url}?secret={secret}")
    require("runs" in said, f"the webhook answers {said}")


def paste_manifests(tab: Tab) -> None:
    tab.open("/deploy")
    tab.fill({"name": "notes", "compose": MANIFESTS + SECRET % "opensesame"})
    tab.deploy()
    tab.shows("first has 10 letters", ".log")
    tab.press("Edit")
    tab.lacks("opensesame", "Variables")
    tab.replace("compose", "64Mi", "96Mi")
    tab.press("Plan")
    tab.shows("is resized on", "#plan")
    tab.fill({"compose": MANIFESTS.replace("first", "second") + SECRET % "abc"})
    tab.press("Plan", "Store the new values")
    tab.look("manifests")
    tab.press("Deploy")
    tab.shows("second has 3 letters", ".log")
    tab.shows("Secrets go back where that is safe", "#actions")
    tab.press("Roll back", "Yes, roll back")
    tab.shows("secret default/key keeps its present value")
    tab.press("Continue")
    tab.shows("first has 3 letters", ".log")
    tab.press("Remove")
    tab.page.press("[name=volumes]", "Space")
    tab.press("Yes, remove")


def connect(tab: Tab, forge: Forge) -> None:
    tab.add("receivers", {"name": "team", "address": f"http://{ADDRESS}/alerts"})
    tab.press("Test")
    require(forge.messages, "the receiver has got no message")
    tab.add("registries", {"registry": ADDRESS, "user": "team", "password": TOKEN})
    tab.shows("accepts the login")
    tab.lacks(TOKEN)
    forge.push("a first page", "echo $((6 * 7)) tests pass")
    tab.open("/git")
    tab.fill({"name": "site", "url": URL, "access_token": TOKEN, "every": "1", "variables": "A=1"})
    tab.look("git")
    tab.press("Connect and deploy")
    tab.shows("is up", "h1")
    tab.press("Log")
    tab.shows("42 tests pass")
    tab.look("build-log")
    tab.press("site", "Git settings", "Create a webhook")
    tab.lacks(TOKEN)
    tab.look("git-settings")
    tab.press("site", "Remove", "Yes, remove")
    forge.push("a second page")
    tab.press("Approve")
    tab.look("approval")
    tab.press("Yes, approve")
    tab.shows("is up", "h1")
    tab.shows("approved", "#git")
    tab.lacks("needs approval")
    tab.look("from-git")


def recover(tab: Tab, hosts: list[Host]) -> None:
    visit(hosts[0], "Welcome 2 second-key", "incr")
    tab.open(PROJECT)
    name = tab.page.inner_text("[data-l='Data on']")
    next(host for host in hosts if host.name == name).power_off()
    tab.open("/")
    tab.shows("Recover guestbook")
    until(
        "the lost host is one item",
        lambda: tab.page.locator(".todo > li", has_text=re.compile(f"guestbook|{name}")).count() == 1,
    )
    tab.press("Recover guestbook")
    tab.shows("You lose what was written since", ".todo")
    tab.look("lost")
    tab.press("Yes, recover")
    tab.shows("Done", ".log")
    tab.look("recovered")
    visit(hosts[0], "Welcome 1 second-key")
    tab.open("/nodes")
    tab.press("Remove", "Yes, remove")
    tab.shows("All 2 nodes are up", "h1")

    visit(hosts[0], "Welcome 2 second-key", "incr")
    tab.open(PROJECT)
    tab.press("Stop", "Yes, stop", "guestbook_data")
    tab.press("Restore", "Yes, restore", within="tr:has-text('offsite')")
    tab.shows("Done", ".log")
    tab.open(PROJECT)
    tab.press("Start")
    visit(hosts[0], "Welcome 1 second-key")


def remove(tab: Tab, host: Host) -> None:
    tab.press("Remove")
    tab.page.press("[name=volumes]", "Space")
    tab.press("Yes, remove")
    tab.shows("which was removed from the cluster")
    tab.press("Continue")
    tab.shows("is removed", "h1")
    tab.look("removed")
    tab.open("/volumes")
    tab.shows("Old copies of 1 removed volume are left", "h1")
    tab.shows("(lost)", "[data-l='Data on']")
    tab.lacks("healthy")
    tab.open(PROJECT)
    tab.press("Undo the removal")
    visit(host, "Welcome 1 second-key")
    tab.press("Edit")
    tab.shows("# All visits", "textarea")


def admit(tab: Tab, host: Host) -> None:
    host.daemon.terminate()
    host.daemon.wait()
    boot(host)
    boot(beside(host, "four"), "--join", "auto")
    until("the node is back", host.nodes)
    tab.open("/settings/hosts")
    tab.press("Admit")
    tab.look("hosts")
    tab.press("Yes, admit")
    tab.shows("four", ".nodes")


@pytest.mark.long
@pytest.mark.docker
@pytest.mark.packages("redis-server:redis-server")
def test_week(forge: Forge, browser: Browser) -> None:
    """a team installs, names, backs up, breaks, rolls back, recovers and removes an application in chromium"""
    first = home("one", "port-restricted")
    hosts = [first, beside(first, "two"), beside(first, "three")]
    form(hosts, hosts, "redis-server", "redis-cli")
    first.router.nft(f"add rule inet filter prerouting iifname wan tcp dport 443 dnat ip to {first.router.network}.10")
    with browser.panel(first) as tab:
        install(tab, first)
        back_up(tab)
        invite(tab, first)
        roll_back(tab, first)
        run_jobs(tab, first)
        paste_manifests(tab)
        connect(tab, forge)
        for path in "", "projects", "jobs", "nodes", "updates", "volumes", "events", "services/guestbook/web":
            tab.open(f"/{path}")
            tab.look(path.split("/")[0] or "overview")
        recover(tab, hosts)
        remove(tab, first)
        admit(tab, first)

"""The escapes of fleets and repositories: changes that reach a service without naming it."""

import json
import os
import re
import subprocess
from typing import Any

import pytest

from harness.checks import require, run, until
from harness.forge import TOKEN, URL, Forge
from harness.hosts import Host, all_output, output, public
from harness.leaves import add_target, given, join
from harness.losses import risks
from harness.options import OPTIONS
from harness.tokens import Token, expect

PROCESS = {"x-dunlin": {"runtime": "process"}, "stop_grace_period": "1s"}
# With a digest, no registry is asked.
IMAGE = {"image": "x@sha256:" + "0" * 64}
both_modes = pytest.mark.parametrize("mode", ["loose", "tight"])


def hub_in(mode: str) -> Host:
    hub = public("hub")
    hub.start("--api-listen", f"{hub.uplink.address}:7443")
    until("the daemon answers", hub.alive)
    if mode == "tight":
        hub.ask("setup", "--tighten", "--yes")
    return hub


def file_with(value: str) -> str:
    (file := OPTIONS.work / "value").write_text(value)
    return str(file)


@both_modes
def test_escapes_of_fleets(mode: str) -> None:
    """no file of a site, label or namespace of Dunlin gives a role more than it could deploy"""
    hub, leaf = hub_in(mode), public("a1")
    join(hub, leaf, "a", "--role", "operator:p--at-a")
    services: dict[str, Any] = {
        "till": PROCESS | {"command": ["sleep", "999"], "configs": ["start"], "secrets": ["pin"]},
        "sign": PROCESS | {"command": ["sleep", "999"], "environment": {"ENV": "{{.Node.Labels.store}}"}},
        "api": IMAGE | {"configs": ["routes"], "secrets": ["key"]},
        "menu": IMAGE | {"configs": ["prices"]},
    }
    files = {
        "configs": {name: {"content": "old", "name": name} for name in ("start", "routes", "prices")},
        "secrets": {name: {"file": file_with("x"), "name": name} for name in ("pin", "key")},
    }
    hub.compose(json.dumps({"x-dunlin": {"per": "site"}, "services": services} | files), "--detach")
    hub.ask("role", "set", "labeller", "nodes")
    site, project = Token(hub, "site", "operator:p--at-a"), Token(hub, "project", "operator:p")
    operator, labeller = Token(hub, "all", "operator"), Token(hub, "labels", "labeller")
    for token, words, refusal in [
        (site, "-n p--at-a config create start -", "more access than your role"),
        (site, "-n p--at-a secret create pin -", "more access than your role"),
        (project, "-n p--at-a config create start -", "more access than your role"),
        (project, "-n p--at-later config create start -", "more access than your role"),
        (project, "config update p/start -", "more access than your role"),
        (site, "-n p--at-a config create routes -", "a secret of all sites"),
        (site, "-n p--at-a config create prices -", ""),
        (project, "-n p--at-later config create routes -", ""),
        (site, "-n p--at-a secret create key -", ""),
        (site, "-n p--at-a config create routes -", ""),
        (site, "-n p--at-a secret rm key", "p--at-a/api"),
        (labeller, "label a1 store=/tmp/script", "more access than your role"),
        (labeller, "label a1 ring=1", ""),
        (operator, f"-n dunlin-recovery run -d --name reader {IMAGE['image']}", "no service runs there"),
    ]:
        expect(token.tries(words), refusal, words)
    until("a lone device sets its pin", lambda: leaf.ask("-n", "p--at-a", "secret", "create", "pin", file_with("1")))
    join(hub, public("a2"), "a")
    until("the first device knows the second", lambda: "a2" in leaf.alive())
    leaf.refuses("more access than your role", "-n", "p--at-a", "config", "create", "start", file_with("x"))
    hub.refuses("no service runs there", "-n", "dunlin-backups", "run", "-d", "--name", "x", "--", "true")


@both_modes
def test_renamed_leaf(mode: str) -> None:
    """a leaf has no key of the backups, and gets neither backups nor secrets of a device whose name it takes"""
    hub, berlin, paris = hub_in(mode), public("berlin1"), public("paris1")
    add_target(hub)
    join(hub, berlin, "berlin")
    join(hub, paris, "paris")
    script = f"cat $$DUNLIN_SECRETS_DIR/pin >>{OPTIONS.work}/$$DUNLIN_NAMESPACE; exec sleep 999"
    till = PROCESS | {"command": ["sh", "-c", script], "secrets": ["pin"], "volumes": ["data:/data"]}
    till["deploy"] = {"placement": {"constraints": ["node.hostname!=hub"]}}
    files = {"secrets": {"pin": {"external": True}}, "volumes": {"data": {}}}
    hub.ask("secret", "create", "p/pin", file_with("common"))
    hub.ask("secret", "create", "p--at-paris1/pin", file_with("marker"))
    hub.compose(json.dumps({"x-dunlin": {"per": "node"}, "services": {"till": till}} | files))
    for name in "berlin1", "paris1":
        hub.ask("backup", "run", f"p--at-{name}")
    require("through another node" in berlin.ask("backup", "target", "ls"), "a leaf has the key of a target")
    require("leaf-has-backups" not in risks(hub), "a new leaf counts as having the key")
    until("the names are bound", lambda: hub.ask("audit").count("binding-") == 2)

    paris.power_off()
    berlin.power_off()
    berlin.start(name="paris1")
    until("the new name is a risk", lambda: "berlin1 now calls itself paris1" in output(hub, "status"))
    until("the device runs its own instance again", lambda: given("berlin1") == "commoncommon")
    until("it lists its own backup", lambda: "at-berlin1" in output(berlin, "backup", "ls"))
    listed = berlin.ask("backup", "ls")
    require("at-paris1" not in listed + berlin.ask("secret", "ls"), f"it lists {listed}")
    require(given("paris1") == "marker", "it has run the other device's instance")
    (thief,) = (node["id"] for node in json.loads(hub.ask("nodes", "--json")) if node["labels"].get("zone") == "berlin")
    hub.refuses("another member is called paris1", "node", "update", thief, "--accept-name")


@both_modes
@pytest.mark.also("git")
def test_chosen_commits(forge: Forge, mode: str) -> None:
    """a commit that a token chooses has the token's rights, and a preview of a project for sites is one project"""
    hub, marker = hub_in(mode), OPTIONS.work / "marker"

    def commit(service: dict[str, Any], **more: object) -> str:
        return forge.commit({"compose.yaml": json.dumps({"services": {"web": service}} | more)})

    first = commit(IMAGE | {"deploy": {"replicas": 0}})
    head = commit(PROCESS | {"command": ["sleep", "999"], "deploy": {"replicas": 0}})
    hub.ask("git", "add", "shop", URL, "--token-file", file_with(TOKEN), "--branch", "main", "--host-access")
    run("git", "-C", str(forge.folder), "switch", "-qc", "draft")
    draft = commit(PROCESS | {"command": ["sh", "-c", f"touch {marker}; exec sleep 999"]})
    token = Token(hub, "ci", "operator:shop")
    expect(token.tries(f"git sync shop --commit {draft}"), "process of the host")
    require(not marker.exists(), "the unmerged commit has run")
    expect(token.tries(f"git sync shop --commit {first}"))
    require("for root, chosen by token ci" in (said := hub.ask("history", "shop/web")), said)
    expect(token.tries(f"git sync shop --commit {head}"))

    join(hub, public("a1"), "a")
    commit(IMAGE | {"deploy": {"replicas": 0}}, **{"x-dunlin": {"per": "site"}})
    hub.ask("git", "update", "shop", "--previews", "draft", "--preview-domain", "preview.test", "--detach")
    until("the preview is deployed", lambda: "shop-draft" in hub.ask("ls"))
    (preview,) = (one["service"] for one in json.loads(hub.ask("ls", "--json")) if "draft" in one["service"])
    require('"per"' not in hub.ask("inspect", preview, "--json"), "the preview has an instance for each site")


def test_quotes_stay_in_pools() -> None:
    """no output of a program reaches a node of another pool"""
    hub, van = hub_in("tight"), public("van")
    van.start("--join", hub.ask("ticket", "--pool", "vans").split()[-1])
    until("the van has joined", lambda: "van" in hub.alive())
    add_target(hub)
    hub.ask("alert", "add", "team", "http://127.0.0.1:1/")
    hub.ask("alert", "rule", "add", "panics", "--log", "panic")
    talks = "while sleep 1; do echo panic $$WORD; done"
    web = PROCESS | {"command": ["sh", "-c", talks], "environment": {"WORD": "marker"}, "volumes": ["data:/data"]}
    web["healthcheck"] = {"test": "echo $$WORD; false", "interval": "1s", "retries": 1}
    hub.compose(json.dumps({"services": {"web": web}, "volumes": {"data": {}}}), "--detach")
    until("the backup is made", lambda: hub.ask("backup", "run", "p"))
    said = all_output(hub, "backup", "verify", "p/p_data", "--", "sh", "-c", "echo $WORD; false")
    require("marker" in said, f"the caller does not get the output: {said}")

    def seen() -> str:
        return output(van, "status", "--json") + output(van, "ps", "--json")

    summaries = "writes a matching line", "has failed its verification", "exit code 1"
    until("the van knows of all three faults", lambda: all(words in seen() for words in summaries), 120)
    require("marker" not in seen(), seen())


@pytest.mark.also("panel")
def test_buttons_of_roles() -> None:
    """the panel has only the buttons that a role's verbs allow"""
    hub = hub_in("loose")
    web = PROCESS | {"command": ["sleep", "999"], "volumes": ["data:/data"]}
    task = PROCESS | {"command": ["true"], "x-dunlin": {"runtime": "process", "job": {"manual": True}}}
    hub.compose(json.dumps({"services": {"web": web, "task": task}, "volumes": {"data": {}}}))
    add_target(hub)
    hub.ask("role", "set", "own", "read")
    variables = os.environ | {"DUNLIN_TOKEN": Token(hub, "ben", "own").secret}
    words = [OPTIONS.binary, "-H", f"tcp://{hub.uplink.address}:7443", "--json", "panel", "--no-open"]
    served = subprocess.Popen(words, env=variables, stdout=subprocess.PIPE)
    assert served.stdout
    link, jar = json.loads(served.stdout.readline())["url"], str(OPTIONS.work / "jar")
    curl = ["curl", "-sfL", "--noproxy", "*", "-b", jar, "-c", jar]
    run(*curl, link)
    pages = ["projects/p/p", "services/p/web", "jobs/p/task", "volumes", "nodes", "settings/registries"]
    for verb, buttons in {
        "logs": set(),
        "scale": {"scale", "stop"},
        "run": {"run"},
        "data": {"backup"},
        "nodes": {"drain"},
        "secrets": {"add"},
    }.items():
        hub.ask("role", "set", "own", verb)
        text = "".join(run(*curl, "/".join([*link.split("/")[:3], page])) for page in pages)
        shown = set(re.findall(r'name="do" value="(\w+)"', text))
        require(shown == buttons and 'href="/deploy' not in text, f"the verb {verb} has the buttons {shown}")


def test_withheld_file() -> None:
    """neither an undone removal nor an imported state approves a file that nodes withhold"""
    hub, weak, fresh = hub_in("loose"), public("weak"), public("fresh")
    weak.start("--join", hub.ask("ticket", "--role", "operator:p").split()[-1])
    until("the host has joined", lambda: "hub" in weak.alive())
    weak.ask("-n", "p", "config", "create", "start", file_with("unchecked"))
    until("the hub has the file", lambda: "p/start" in hub.ask("config", "ls"))
    pinned = {"deploy": {"placement": {"constraints": ["node.hostname!=weak"]}}}
    till = PROCESS | pinned | {"command": ["sleep", "999"], "configs": ["start"]}
    hub.compose(json.dumps({"services": {"till": till}, "configs": {"start": {"external": True}}}), "--detach")
    until("the file is withheld", lambda: "may not deploy" in output(hub, "explain", "p/till"))

    saved = [str(OPTIONS.work / "state"), "--passphrase-file", file_with("a long enough passphrase")]
    hub.ask("state", "export", *saved)
    fresh.start()
    until("another cluster answers", fresh.alive)
    print(all_output(fresh, "state", "import", *saved), flush=True)
    names = re.findall(r"p/\S+", fresh.ask("config", "ls"))
    require("p/start.unchecked" in names and "p/start" not in names, f"the import has made {names}")
    until("the service waits", lambda: "p/start" in output(fresh, "status", "p/till"))

    hub.ask("rm", "p/till")
    hub.ask("config", "rm", "p/start")
    hub.refuses("may not deploy p/till", "rollback", "p/till")


def test_all_escapes_at_once() -> None:
    """a refusal names everything in a file that exceeds the role"""
    token = Token(hub_in("loose"), "project", "operator:p")
    services = {"web": IMAGE | {"privileged": True, "pid": "host"}, "db": IMAGE | {"cap_add": ["SYS_ADMIN"]}}
    (OPTIONS.work / "compose.yaml").write_text(json.dumps({"name": "p", "services": services}))
    for words in "'privileged'", "'pid'", "'cap_add'":
        expect(token.tries("deploy --detach"), words)

"""What removed hosts and people still have, and what a recovery keeps closed."""

import json
import os
import re
import shlex
import subprocess
from pathlib import Path
from typing import Any

import pytest

from harness.checks import require, until
from harness.hosts import Host, all_alive, all_output, found, public
from harness.leaves import add_target
from harness.losses import risks
from harness.options import OPTIONS

PROCESS = {"x-dunlin": {"runtime": "process"}, "stop_grace_period": "1s"}


def left(host: Host) -> dict[str, str]:
    """The next step of each risk of a removal, by its subject."""
    found = json.loads(host.sh(f"{OPTIONS.binary} --host {host.api} status --json || true"))["risks"]
    return {risk["name"].split("/", 1)[1]: risk["next"] for risk in found if risk["name"].startswith("removed-")}


def follow(host: Host, subject: str, **values: str) -> str:
    """Runs the command that a risk names."""
    command = re.findall("`dunlin ([^`]*)`", left(host)[subject])[0]
    said = host.ask(*(values.get(word.replace("-", "_"), word) for word in shlex.split(command)))
    until(f"the risk of {subject} has ended", lambda: subject not in left(host))
    return said


def file_with(value: str) -> str:
    (file := OPTIONS.work / "value").write_text(value)
    return str(file)


def renew_recovery_file(hub: Host, passphrase: str) -> dict[str, Any]:
    file = OPTIONS.work / "recovery.json"
    words = "--host", hub.api, "setup", "--yes", "--recovery-file", str(file)
    subprocess.run([OPTIONS.binary, *words], env=os.environ | {"DUNLIN_PASSPHRASE": passphrase}, capture_output=True)
    return dict(json.loads(file.read_text()))


def deploy(hub: Host, name: str, node: str, **more: object) -> None:
    placed = {"placement": {"constraints": [f"node.hostname=={node}"]}}
    db = PROCESS | {"command": ["sleep", "999"], "secrets": ["pin"], "volumes": ["data:/data"], "deploy": placed} | more
    files = {"secrets": {"pin": {"external": True}}, "volumes": {"data": {}}}
    hub.ask("secret", "create", f"{name}/pin", file_with("1"))
    hub.ask("deploy", "-p", name, "-f", file_with(json.dumps({"services": {"db": db}} | files)))


@pytest.mark.also("data")
def test_removed_host() -> None:
    """a removal names each secret of the host, and after the advised commands it opens no later backup"""
    hub, van = public("hub"), public("van")
    found(hub)
    add_target(hub)
    hub.ask("backup", "schedule", "nightly")
    renew_recovery_file(hub, "words")
    hub.ask("alert", "add", "team", "http://127.0.0.1:1/old")
    van.start("--join", hub.ask("ticket", "--uses", "1").split()[-1])
    all_alive(hub, van)
    require("loose-cluster" in risks(hub), "a loose cluster with a plain node is no risk")
    deploy(hub, "bank", "hub")
    deploy(hub, "till", "van", **{"x-dunlin": {"runtime": "process", "identity": True}})
    hub.ask("backup", "run", "bank")
    until("the van has the key", lambda: "bank" in van.ask("backup", "ls"))
    van.power_off()

    said = all_output(hub, "node", "rm", "--force", "van")
    require("backups in t, also later ones" in said, said)
    require(set(left(hub)) == {"dunlin-backups/t", "dunlin-alerts/alert.team", "till", "identities"}, str(left(hub)))
    hub.ask("backup", "target", "rekey", "t")
    require("dunlin-backups/t" in left(hub), "a new passphrase has ended the risk")
    hub.refuses("has a repository already", "backup", "target", "rekey", "t", "--to", str(OPTIONS.work / "t"))
    said = follow(hub, "dunlin-backups/t", NEW_ADDRESS=str(OPTIONS.work / "second"))
    require(hub.ask("backup", "target", "rekey", "t", "--to", str(OPTIONS.work / "second")) == said, "no repeat")
    require("old-recovery-file" in risks(hub), "the outdated recovery file is no risk")
    saved = renew_recovery_file(hub, re.findall(r"Passphrase: (\S+)", said)[0])
    require([old["passphrase"] for old in saved["earlier_targets"]] == ["words"], "the old passphrase is lost")
    require("old-recovery-file" not in risks(hub), "the renewed recovery file is a risk")
    follow(hub, "dunlin-alerts/alert.team", NEW_ADDRESS="http://127.0.0.1:1/new")
    follow(hub, "till", FILE=file_with("2"))
    follow(hub, "identities")
    until("the schedule has saved the data again", lambda: "bank" in hub.ask("backup", "ls"), 90)

    # The thief puts the new repository where its daemon looks for the old one.
    hub.uplink.cut()
    (OPTIONS.work / "t").rename(OPTIONS.work / "first")
    (OPTIONS.work / "t").symlink_to(OPTIONS.work / "second")
    van.start()
    until("its key opens nothing", lambda: "decryption failed" in all_output(van, "backup", "check"))

    earlier = file_with(said.split()[-1])
    hub.ask("backup", "target", "add", "old", str(OPTIONS.work / "first"), "--passphrase-file", earlier)
    require("dunlin-backups/old" in left(hub), "the old repository is no risk under another name")
    hub.ask("node", "forget", "van")
    require(not left(hub), str(left(hub)))


def test_removed_person() -> None:
    """a removal ends a person's commands, and names their tokens, webhooks, targets and background programs"""
    hub, began = public("hub"), OPTIONS.work / "began"
    hub.start("--api-listen", f"{hub.uplink.address}:7443")
    until("the daemon answers", hub.alive)
    deploy(hub, "shop", "hub")
    hub.ask("panel", "publish", "panel.test")
    hub.ask("ship", "add", "others", "syslog://127.0.0.1:1")
    task = {"command": ["true"], "x-dunlin": {"runtime": "process", "job": {"manual": True}}}
    hub.compose(json.dumps({"services": {"task": task}}))
    ticket = hub.ask("user", "add", "ann", "--role", "admin").split()[-1]
    ann = ["env", f"XDG_CONFIG_HOME={OPTIONS.work}/ann", OPTIONS.binary]
    for words in [
        f"context add prod --host tcp://{hub.uplink.address}:7443 --ticket {ticket}",
        "--context prod token create ci --role operator",
        "--context prod user add eve --role admin",
        "--context prod ship add hers syslog://127.0.0.1:2",
        "--context prod webhook create p/task",
    ]:
        done = subprocess.run([*ann, *words.split()], capture_output=True, text=True)
        require(done.returncode == 0, f"{words}: {done.stderr}")
    script = f"echo $$ >{began}.new; mv {began}.new {began}; exec sleep 999"
    with subprocess.Popen([*ann, "--context", "prod", "exec", "shop/db", "--", "sh", "-c", script]):
        until("her command runs", began.exists)
        require(str(began) not in hub.ask("events"), "events show the arguments of a command")
        said = all_output(hub, "user", "rm", "ann")
        until("her command has ended", lambda: not Path("/proc", began.read_text().strip()).exists())
    require("the token ci" in said, said)
    (webhook,) = (subject for subject in left(hub) if "webhook" in subject)
    subjects = "token/ci", "user/eve", "exec/shop/db", webhook
    require(set(left(hub)) == {*subjects, "dunlin-logs/logs.hers"}, str(left(hub)))
    for subject in subjects:
        follow(hub, subject)
    hub.ask("user", "forget", "ann")
    require(not left(hub), str(left(hub)))


@pytest.mark.also("data")
def test_recovery_stays_closed() -> None:
    """a recovery of an older state keeps the tightening and the pools, and revives no removed user"""
    hub, van = public("hub"), public("van")
    found(hub)
    add_target(hub)
    deploy(hub, "bank", "hub")
    for name in "ann", "ben":
        hub.ask("user", "add", name, "--role", "admin")
    hub.ask("backup", "run", "bank")
    (older,) = json.loads(hub.ask("backup", "ls", "--json"))
    hub.ask("user", "rm", "ann")
    hub.ask("tighten", "--yes")
    van.start("--join", hub.ask("ticket", "--pool", "vans").split()[-1])
    all_alive(hub, van)
    hub.ask("namespace", "set", "till", "--pools", "vans")
    hub.ask("backup", "run", "bank")
    for host in hub, van:
        host.power_off()

    new = public("new")
    found(new)
    add_target(new)
    said = all_output(new, "backup", "recover", "--at", older["id"])
    require("the user ann had lost access" in said and "dunlin pool add vans" in said, said)
    users = new.ask("user", "ls")
    require("ben" in users and "ann" not in users, users)
    require("tightened already" in new.ask("tighten") and "vans" in new.ask("namespace", "show", "till"), said)
    until("the project runs", lambda: "ready" in new.ask("ps", "bank"))


def test_setup_recommends() -> None:
    """with two admins' nodes, setup names the costs of tightening, and only its flag does it"""
    one, two = public("one"), public("two")
    two.start("--join", found(one))
    all_alive(one, two)
    said = all_output(one, "setup", "--yes")
    require("Tightening is recommended" in said and "no host joins" in said and "--tighten" in said, said)
    require("Nothing was changed" in one.ask("tighten", "--dry-run"), "--yes has tightened the cluster")
    one.ask("setup", "--yes", "--tighten")
    require("tightened already" in one.ask("tighten"), "the flag has not tightened the cluster")

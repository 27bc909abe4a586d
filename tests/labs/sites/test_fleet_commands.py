"""Every command meets a fleet with a site of one device and a site of two, or has a reason not to."""

import json
import os
import re
import shlex
import subprocess
from pathlib import Path

import pytest

from harness.checks import require, until
from harness.docker_client import docker
from harness.hosts import Host, found, output, public
from harness.leaves import holders, join
from harness.options import OPTIONS
from harness.upgrades import install

MANUAL = Path(__file__).parents[3] / "docs/reference/commands.md"

EXCUSED = {
    r"completions|man|demo|version|dns query|context .*|compose (config|version)": "it asks no cluster",
    r"add|install|up|join|admit|dns (un)?install|swarm (init|join|leave)|leave|root (export|import)": (
        "it sets up the host that it runs on; the labs of devices join and leave as leaves"
    ),
    r"(address|private-network) (add|rm)|https (enable|disable|retry)|panel (login|unpublish)|log(in|out)": (
        "it changes a setting of hubs, and names no service or node"
    ),
    r"(user|token|role|queue|alert|ship) (add|create|set|update|rm|ticket|logout|test|silence|forget)": (
        "it changes a record of the cluster, and names no service or node"
    ),
    r"backup target (update|rekey)|backup rm|image permit|alert rule rm|swarm join-token|plugin (?!ls).*": (
        "it changes a record of the cluster, and names no service or node"
    ),
    r"git (?!ls).*": "hubs fetch repositories; the sequences draw commits",
    r"apply|delete|stack (deploy|rm)|docker check": "manifests and stacks have no projects for sites",
    r"image push|compose run|attach|port-forward|docker serve": (
        "it needs an engine, or does not end; `exec` takes the same path"
    ),
    r"backup recover|state import": "it needs an empty cluster: see the lab own_volumes",
    r"volume copy": "it needs two projects with data: see cli/tests/project_data.rs",
    r"secret choose": "it needs concurrent writes: see the lab rotation",
    r"backup verify|volume prune": "see the lab own_backups, and `volume rm`",
    r"service \w+|rollout (undo|restart)|nodes (ls|update|demote)|whoami": "it is another spelling, or a program",
}

# A line with {site} runs for both sites. After `!` follows the text of the refusal, which `a!` expects only at the
# site with one device.
AT_THE_HUB = """
setup --yes --backups {work}/store --recovery-file {work}/recovery
status
status --site {site}
doctor
nodes
nodes ps {site}1
nodes inspect {site}1
nodes promote {site}1 ! leaf
nodes release {site}1 ! answers
ls
ps p--at-{site}/db
get pods -n p--at-{site}
describe deployment db -n p--at-{site}
inspect p--at-{site}/db
explain p--at-{site}/db
logs p--at-{site}/db
stats p--at-{site}/db --no-stream
routes
port p--at-{site}/web
exec p--at-{site}/db -- true
cp p--at-{site}/db:{work}/words {work}/copy-{site}
events
audit
metrics
images
image ls
image prune
history p/web
diff p/web --list
plan
deploy
restart p--at-{site}/web
scale p--at-{site}/web=2
scale p/web=1
stop p--at-{site}/web
start p--at-{site}/web
restart p/web
rollout status p--at-{site}/web
rollout pause p--at-{site}
rollout promote p--at-{site}/web ! one site has no canary
rollout abort p--at-{site}/web
rollout resume p--at-{site}
rollback p--at-{site}/web
rollout resume p--at-{site}/web
project ls
project history p
project export p {work}/exported
project rollback p --data --yes ! no earlier version
job ls p--at-{site}/report
job run p--at-{site}/report
job logs p--at-{site}/report
job graph p--at-{site}/report
job retry p--at-{site}/report ! left to retry
job cancel p--at-{site}/report nothing ! nothing
secret create p--at-{site}/pin {work}/words
secret update p--at-{site}/pin {work}/words
secret inspect p--at-{site}/pin
secret ls
secret rm p--at-{site}/pin
config create p--at-{site}/menu {work}/words
config update p--at-{site}/menu {work}/words
config inspect p--at-{site}/menu
config ls
config rm p--at-{site}/menu
volume ls
volume inspect p--at-{site}/p_data
volume history p--at-{site}/p_data
volume protect p
volume create p--at-{site}/p_data
volume export p--at-{site}/p_data -o {work}/{site}.tar
volume move p--at-{site}/p_data --node {site}2 a! {site}2
backup target add second {work}/second --passphrase-file {work}/words
backup target rm second
backup target ls
backup schedule nightly
backup run p--at-{site}
backup ls p--at-{site}/p_data
backup check
stop p--at-{site}/db
volume import p--at-{site}/p_data --force -i {work}/{site}.tar
backup restore p--at-{site}
start p--at-{site}/db
volume promote p--at-{site}/p_data ! p_data
volume rm p--at-{site}/p_data ! p--at-{site}/db
bundle create {site} {work}/{site}.bundle
label {site}1 ring=1
label {site}1 kind=other a! would stop
label {site}1 kind=shop
cordon {site}1
uncordon {site}1
drain {site}1 a! no other host
uncordon {site}1
maintenance add {site}1 --cron '0 3 1 1 *' --for 1m
maintenance ls {site}1
maintenance rm {site}1 nothing ! nothing
rebalance
namespace ls
namespace show p--at-{site}
namespace set-quota p --replicas 9
namespace set p --host-access
can root deploy p--at-{site} ! root
alert rule add late --log late --service p/web
alert rule ls
panel publish panel.test
webhook create p/report
webhook ls
webhook rm p/report
ticket --leaf
ticket ls
ticket rm nothing ! nothing
state export {work}/state --passphrase-file {work}/words
root status
address ls
alert ls
git ls
https status
plugin ls
private-network ls
queue ls
role ls
ship ls
token ls
user ls
user logins
stack ls
stack ps p--at-{site}
stack services p--at-{site}
compose ls
compose ps
compose logs ! name one
compose images
compose stats --no-stream
compose port web
compose exec web true ! name one
compose cp web:{work}/words {work}/copy ! name one
compose stop
compose start
compose restart
compose build
compose pull
compose up -d
compose scale web=1
run --name sign-{site} --constraint node.labels.zone=={site} -- sleep 999
rm sign-{site}
upgrade --monitor 1s {work}/new
tighten --yes
pool add default {site}1
pool ls
"""
AT_THE_END = """
compose rm --stop report
compose down
deploy
nodes rm --force a1
nodes forget nothing ! no removed node
down p --volumes --yes ! removed from the cluster
"""
ON_A_LEAF = """
ls
ps
nodes
logs web
restart web
job run report
volume ls
bundle apply {work}/{site}.bundle ! newer
rollout pause p--at-{site}/web ! on a hub
deploy ! dunlin
"""


def commands() -> set[str]:
    """All commands that do something by themselves."""
    usages = re.findall(r"^(?:Usage: )?dunlin ([a-z -]+?)(?: \[| <| --|$)(.*)", MANUAL.read_text(), re.MULTILINE)
    names = {name for name, _ in usages}
    return {name for name in names if name in ("nodes", "ticket") or not any(o.startswith(f"{name} ") for o in names)}


def command_of(line: str) -> str:
    return max((name for name in commands() if f"{line} ".startswith(f"{name} ")), key=len)


def run_all(host: Host, lines: str, sites: str = "ab") -> list[str]:
    """Returns what has gone wrong."""
    wrong = []
    for line in lines.strip().splitlines():
        for site in sites if "{site}" in line else sites[0]:
            words, mark, refusal = (*re.split(r" (a?!) ", line.format(site=site, work=OPTIONS.work)), "", "")[:3]
            is_refused = mark in ("!", f"{site}!")
            command = ["timeout", "240", OPTIONS.binary, "--host", host.api, *shlex.split(words)]
            done = subprocess.run(command, capture_output=True, text=True, stdin=subprocess.DEVNULL)
            said = done.stdout + done.stderr
            if (done.returncode in (0, 4, 124) or refusal not in said) if is_refused else done.returncode != 0:
                wrong.append(f"{host.name}: `{words}` ended with {done.returncode}: {said[-400:]}")
    return wrong


def project() -> str:
    def service(script: str, **more: object) -> dict[str, object]:
        placed = {"placement": {"constraints": ["node.labels.kind==shop"]}}
        options = {"x-dunlin": {"runtime": "process"}, "stop_grace_period": "1s", "deploy": placed}
        return {"command": ["sh", "-c", script], **options, **more}

    services = {
        "db": service("echo row >>$$DUNLIN_VOLUME_P_DATA/rows; exec sleep 999", volumes=["data:/data"]),
        "web": service(f"exec {OPTIONS.binary} whoami", ports=["8080:80"]),
        "report": service("echo done", **{"x-dunlin": {"runtime": "process", "schedule": "0 0 1 1 *"}}),
    }
    volumes = {"data": {"x-dunlin": {"standby": {"every": "5s"}}}}
    return json.dumps({"name": "p", "x-dunlin": {"per": "site"}, "services": services, "volumes": volumes})


def test_commands_are_covered() -> None:
    """each command of the manual runs in the lab fleet_commands, or has an excuse"""
    lines = "".join((AT_THE_HUB, AT_THE_END, ON_A_LEAF)).splitlines()
    tried = {command_of(line) for line in lines if line}
    excused = {name for name in commands() if any(re.fullmatch(names, name) for names in EXCUSED)}
    require(len(commands()) > 200, "the manual has another form")
    require(not (missing := commands() - tried - excused), f"no line and no excuse: {sorted(missing)}")
    require(not (both := tried & excused), f"excused although they run: {sorted(both)}")


@pytest.mark.long
@pytest.mark.docker
def test_fleet_commands() -> None:
    """each command works in a fleet, or refuses with a reason"""
    hub, *leaves = (public(name) for name in ("hub", "a1", "b1", "b2"))
    install(hub, *leaves)
    found(hub)
    for leaf in leaves:
        join(hub, leaf, site := leaf.name[0], "--role", f"operator:p--at-{site}", "--label", "kind=shop")
    os.chdir(OPTIONS.work)
    Path("words").write_text("long words")
    Path("compose.yaml").write_text(project())
    hub.ask("cordon", "b2")
    hub.ask("deploy")
    hub.ask("uncordon", "b2")
    until("the site with two devices has its copy", lambda: "b2" in hub.ask("volume", "inspect", "p--at-b/p_data"))
    wrong = run_all(hub, AT_THE_HUB)
    names = docker(hub, "service ls --format {{.Name}}").split()
    docker(hub, f"service scale --detach {next(each for each in names if 'at-b' in each and 'web' in each)}=2")
    until("Docker's client has scaled one site", lambda: len(holders(hub, "p--at-b/web")) == 2)
    until("the leaves judge their sites", lambda: all("web  " in output(leaf, "status") for leaf in leaves))
    wrong += run_all(leaves[0], ON_A_LEAF, "a") + run_all(leaves[2], ON_A_LEAF, "b")
    until("both sites still run", lambda: all(holders(hub, f"p--at-{site}/db") for site in "ab"))
    wrong += run_all(hub, AT_THE_END)
    require(not wrong, "\n".join(wrong))

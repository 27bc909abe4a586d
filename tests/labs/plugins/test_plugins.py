"""The example plugins, every front of admission, and plugins that misbehave."""

import json
import os
import re
import shutil
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import pytest

from harness import machine
from harness.browser import Browser
from harness.checks import report, require, run, until
from harness.docker_client import docker, refused
from harness.forge import TOKEN, URL, Forge
from harness.hosts import Host, all_alive, cluster, public
from harness.images import PACKAGES_IMAGE, form_with_packages
from harness.network import enter
from harness.options import EXAMPLES, OPTIONS
from harness.plugins import SLEEP, Json, project, said
from harness.registry import Registry
from harness.services import job_output, nodes_of

REFUSAL = "the plugin guard refuses"


@pytest.fixture(scope="session")
def generator() -> tuple[Path, Path]:
    """The folders with the generator of clients, and with the libraries that a client needs."""
    return machine.pypi("openapi-python-client"), machine.pypi("httpx", "attrs", "python-dateutil")


def examples(generator: Path, libraries: Path) -> Path:
    """Copies the examples, and generates the client that one of them uses."""
    folder: Path = OPTIONS.work / "plugins"
    shutil.copytree(EXAMPLES / "plugins", folder, ignore=shutil.ignore_patterns("lib"))
    shutil.copytree(libraries, lib := folder / "nearby/lib")
    (settings := folder / "generator.yaml").write_text("post_hooks: []")
    words = [
        f"--path={EXAMPLES.parent}/docs/openapi.json",
        f"--output-path={lib}/dunlin_client",
        f"--config={settings}",
    ]
    run(
        "env",
        f"PYTHONPATH={generator}",
        sys.executable,
        "-m",
        "openapi_python_client",
        "generate",
        "--meta=none",
        *words,
    )
    return folder


def inspect(host: Host, name: str) -> Json:
    return dict(json.loads(host.ask("plugin", "inspect", name, "--json")))


def change(hosts: list[Host], verb: str, name: str, *words: str) -> None:
    """Changes a plugin, and waits until all hosts know of it."""
    hosts[0].ask("plugin", verb, name, *words)
    until("all hosts know the change", lambda: len({str(inspect(host, name)["plugin"]) for host in hosts}) == 1)


def with_operator() -> list[Host]:
    """An admin's host and an operator's."""
    one, two = public("one"), public("two")
    cluster(one)
    two.start("--join", one.ask("ticket", "--role", "operator").split()[-1])
    all_alive(one, two)
    return [one, two]


def test_plugins(generator: tuple[Path, Path]) -> None:
    """the three example plugins refuse deploys, raise an alert, and place tasks"""
    with ThreadPoolExecutor() as pool:
        generated, hosts = pool.submit(examples, *generator), with_operator()
    folder, (one, two) = generated.result(), hosts
    for name in "nearby", "watch", "guard":
        # As processes, so that no image of Python is needed.
        (override := folder / "process.yaml").write_text(f"""services:
          {name}:
            image: !reset
            build: !reset
            x-dunlin: {{runtime: process}}
            command: [{sys.executable}, {folder}/{name}/{name}.py]
            environment: {{PYTHONPATH: {folder}/nearby/lib}}
            deploy: {{placement: {{constraints: [node.hostname==one]}}}}
        """)
        one.ask("deploy", "--detach", "-f", f"{folder}/{name}/compose.yaml", "-f", str(override))
    one.refuses("--yes", "plugin", "enable", "guard")
    for name in "guard", "watch", "nearby":
        until(f"{name} is enabled", partial(one.ask, "plugin", "enable", name, "--yes"))
    change(hosts, "set", "watch", "pattern=scaled", "count=2")

    latest = project("shop", web={"image": "127.0.0.1:1/web"})
    two.refuses(f"{REFUSAL}: shop/web uses", "deploy", latest)
    one.refuses("is privileged", "deploy", project("bank", web={"image": "127.0.0.1:1/web:1", "privileged": True}))
    two.refuses("may not", "plugin", "disable", "guard")
    two.refuses("only admins", "restart", "guard/guard")
    two.refuses("only admins", "exec", "guard/guard", "true")
    one.refuses("plugin disable guard", "down", "guard")

    store = {"command": SLEEP, "deploy": {"placement": {"constraints": ["node.hostname==two"]}}}
    require("has no memory limit" in said(two, "deploy", project("tasks", store=store)), "the warning is missing")
    own = {"scheduler": "nearby", "job": {"completions": 4, "parallelism": 4}}
    free = {"command": SLEEP, "labels": {"input": "store"}, "x-dunlin": own}
    queued = {**free, "deploy": {"resources": {"reservations": {"cpus": "0.1"}}}}
    one.ask("deploy", "--detach", project("tasks", store=store, free=free, queued=queued))
    near = dict.fromkeys(range(4), "two")
    until(
        "all tasks run beside their input", lambda: nodes_of(one, "tasks/free") == nodes_of(one, "tasks/queued") == near
    )

    for count, host in enumerate(hosts, 2):
        host.ask("scale", "--detach", f"tasks/store={count}")
    until("the events of both nodes raise an alert", lambda: "watch: tasks/store" in said(two, "status"))
    change(hosts, "set", "watch", "seconds=0")
    until("the alert ends", lambda: "watch: tasks/store" not in said(two, "status"))

    change(hosts, "disable", "guard")
    one.refuses("could not start again", "image", "permit", "example.org/*")
    one.ask("image", "permit", "example.org/*", "--processes")
    one.refuses("is not permitted", "deploy", latest)
    one.ask("image", "permit", "--all")
    one.ask("deploy", "--detach", latest)


@pytest.mark.long
@pytest.mark.docker
def test_plugin_fronts(forge: Forge, generator: tuple[Path, Path], browser: Browser) -> None:
    """the example plugins run as containers behind a firewall, and no front passes by admission"""
    folder, hosts = examples(*generator), form_with_packages("ab")
    one, two = hosts
    for host in hosts:
        host.sh("iptables -A INPUT -i br-+ -m conntrack --ctstate NEW -j DROP")
    one.restart("--api-listen", address := f"{one.uplink.address}:7443")
    all_alive(*hosts)
    os.environ |= {"PYTHON_IMAGE": PACKAGES_IMAGE, "DOCKER_HOST": one.engine}
    for name in "guard", "watch", "nearby":
        one.ask("deploy", f"{folder}/{name}/compose.yaml")
    for name in "watch", "nearby":
        until(f"{name} is enabled", partial(one.ask, "plugin", "enable", name, "--yes"))
    one.ask("deploy", f"{folder}/nearby/tasks.yaml")
    one.ask("job", "run", "--detach", "count")
    log, homes = job_output(one, "tasks/count"), nodes_of(one, "tasks/store")
    require(all(f"task {task} runs on {homes[task % 3]}" in log for task in range(6)), f"{homes}: {log}")
    require(not any(node["failed"] for node in inspect(one, "nearby")["nodes"].values()), one.ask("logs", "nearby"))

    # Engines trust a registry without TLS only on loopback, so each host has one at the same port.
    registries: list[Registry] = []
    for host in hosts:
        enter(host.name)
        registries.append(Registry(port=5000))
    enter("internet")

    def push(version: str) -> str:
        return {registry.push("web:latest", version) for registry in registries}.pop()

    for version in "12":
        one.ask(
            "deploy", project("old", web={"image": push("1"), "labels": {"v": version}, "x-dunlin": {"follow": "30s"}})
        )
    latest = project("shop", web={"image": PACKAGES_IMAGE, "command": SLEEP})
    through_panel(browser, one, latest)
    push("2")

    until("the other node knows the plugin", lambda: inspect(two, "guard")["plugin"]["approved"])
    for words in (
        f"deploy {latest}",
        f"run --name x {PACKAGES_IMAGE}",
        "restart old/web",
        "rollback old/web",
        "scale old/web=2",
    ):
        two.refuses(REFUSAL, *words.split())
    curl = f"curl -s --unix-socket {two.api.removeprefix('unix://')} --data-binary @-"
    shutil.copy(latest, folder / "compose.yaml")
    require(
        REFUSAL in run("sh", "-c", f"tar cC {folder} compose.yaml | {curl} http://d/v1/projects"), "an archive passes"
    )
    refused(REFUSAL, two, f"service create -d --name x {PACKAGES_IMAGE}")
    refused(REFUSAL, two, "service update -d --force old_web")
    token, socket = one.ask("token", "create", "ci", "--role", "operator").strip(), OPTIONS.work / "ci"
    two.spawn(
        "ci", "env", f"DUNLIN_TOKEN={token}", OPTIONS.binary, "-H", f"tcp://{address}", "docker", "serve", str(socket)
    )
    until("the socket answers", lambda: docker(f"unix://{socket}", "version"))
    refused("may not use this node's container engine", f"unix://{socket}", f"run --privileged {PACKAGES_IMAGE} true")
    forge.push("first")
    (file := OPTIONS.work / "token").write_text(TOKEN)
    two.refuses(REFUSAL, "git", "add", "site", URL, "--token-file", str(file))
    until("the followed tag is refused", lambda: f"is skipped: {REFUSAL}" in one.ask("events"), 90)
    names = {each["service"].split("/")[0] for each in json.loads(one.ask("ls", "--json"))}
    require(names == {"guard", "watch", "nearby", "tasks", "old"}, f"the namespaces are {names}")


def through_panel(browser: Browser, host: Host, refused_file: str) -> None:
    """Enables the guard between the plan and the deploy, changes an option, and disables another plugin."""
    guard = "[id='guard/guard']"
    with browser.panel(host) as tab:
        tab.open("/settings/plugins")
        tab.fill({"option.mode": "warn"}, guard)
        tab.press("Save options", "Enable", "Yes, enable", within=guard)
        tab.press("Disable", "Yes, disable", within="[id='watch/watch']")
        tab.shows("watch/watch is disabled")
        tab.look("plugins")
        tab.open("/deploy")
        tab.fill({"compose": Path(refused_file).read_text()})
        tab.press("Plan")
        tab.shows("name a version")
        host.ask("plugin", "set", "guard", "--unset", "mode")
        tab.press("Deploy")
        tab.shows("guard refuses")
        tab.look("refused")


def unruly(host: Host, kind: str, **declared: object) -> None:
    """Deploys a plugin that is named after its kind."""
    command = [sys.executable, str(Path(__file__).with_name("unruly.py")), str(OPTIONS.work / kind)]
    plugin = {"kind": kind, "port": 80, "options": {"mood": "well"}, **declared}
    place = {"placement": {"constraints": ["node.hostname==one"]}}
    host.ask(
        "deploy",
        project(kind, **{kind: {"command": command, "expose": [80], "deploy": place, "x-dunlin": {"plugin": plugin}}}),
        # An earlier step may have added an override file.
        "--accept=dropped-file",
    )


def calls(name: str) -> list[Json]:
    return [json.loads(line) for line in (OPTIONS.work / name).read_text().split("\n")[:-1]]


def megabytes(host: Host) -> int:
    return int(re.findall(r"RssAnon:\s+(\d+)", Path(f"/proc/{host.daemon.pid}/status").read_text())[0]) >> 10


@pytest.mark.long
def test_plugin_faults() -> None:
    """plugins that hang, crash, answer nonsense or fall behind delay nothing for long, and grow no daemon"""
    hosts = with_operator()
    detours(hosts)
    faulty_admission(hosts)
    faulty_scheduler(hosts)
    slow_monitor(hosts)


def detours(hosts: list[Host]) -> None:
    """Nobody changes a plugin from another namespace, and nothing that is refused is stored."""
    (one, two), file = hosts, str(OPTIONS.work / "marker")
    Path(file).write_text("a long passphrase")
    one.ask("config", "create", "shared", file)
    unruly(one, "admission")
    (more := OPTIONS.work / "more.yaml").write_text(
        "services: {admission: {configs: [shared]}}\nconfigs: {shared: {external: true}}"
    )
    one.ask("deploy", "-f", f"{OPTIONS.work}/admission.yaml", "-f", str(more))
    change(hosts, "enable", "admission", "--yes")
    two.refuses("only admins", "config", "update", "shared", str(more))
    two.ask(
        "plan",
        web := project(
            "early",
            web={
                "command": SLEEP,
                "x-dunlin": {"autoscale": {"min": 5, "max": 6, "targets": {"connections": 5}}},
                "expose": [80],
            },
        ),
    )
    require(calls("admission.review")[-1]["request"]["services"][0]["replicas"] == 6, "autoscaling hides the scale")
    change(hosts, "set", "admission", "mood=error")
    more.write_text(f"services: {{web: {{secrets: [left]}}}}\nsecrets: {{left: {{file: {file}}}}}")
    two.refuses("must check", "deploy", "-f", web, "-f", str(more))
    require("left" not in two.ask("secret", "ls"), "a refused deploy has stored a secret")
    change(hosts, "disable", "admission")
    change(hosts, "set", "admission", "mood=well")

    sealed = [str(OPTIONS.work / "state"), "--passphrase-file", file]
    for flag, note in ("--processes", "is in force"), ("--force", "does not fit"):
        one.ask("image", "permit", "nginx", flag)
        if flag == "--force":
            until("the status names the service", lambda: "no node would start" in said(one, "status"))
            one.refuses("not permitted", "start", "admission/admission")
        Path(sealed[0]).unlink(missing_ok=True)
        one.ask("state", "export", *sealed)
        one.ask("image", "permit", "--all")
        one.ask("rm", "admission/admission")
        require(note in (notes := said(one, "state", "import", *sealed)) and "plugin enable" in notes, notes)


def faulty_admission(hosts: list[Host]) -> None:
    one, two = hosts
    unruly(one, "admission")
    change(hosts, "enable", "admission", "--yes")
    two.ask("deploy", web := project("shop", web={"command": SLEEP, "environment": {"KEY": "marker"}}))
    seen = str(calls("admission.review"))
    require("KEY" in seen and "marker" not in seen, f"the plugin has seen {seen}")
    reasons = {
        "nonsense": "not a JSON object",
        "greedy": "allowed",
        "error": "500",
        "redirect": "307",
        "endless": "larger than",
    }
    for mood, reason in {**reasons, "trickle": "within 2 s", "hang": "within 2 s"}.items():
        change(hosts, "set", "admission", f"mood={mood}")
        two.refuses(reason, "deploy", web)
    begun = time.monotonic()
    two.refuses("must check", "deploy", web)
    report("until a deploy is refused while the plugin hangs (limit 2 s)", f"{time.monotonic() - begun:.2f} s")
    before = list(map(megabytes, hosts))
    with ThreadPoolExecutor(50) as pool:
        list(pool.map(lambda _: two.refuses("must check", "scale", "shop/web=2"), range(200)))
    report("megabytes of the daemons before and after 200 such calls", f"{before}, {list(map(megabytes, hosts))}")
    until("the status names the plugin", lambda: "the plugin admission fails" in said(two, "status"))
    one.ask("drain", home := nodes_of(one, "shop/web")[0], "--detach")
    until("the service heals", lambda: nodes_of(one, "shop/web").get(0, home) != home)
    one.ask("uncordon", home)

    unruly(one, "admission", on_failure="allow", rights=["viewer"])
    two.refuses("must check", "deploy", web)
    change(hosts, "set", "admission", "mood=well")
    two.ask("deploy", web)
    require(calls("admission.review")[-1]["api"] is None, "a deploy has given the plugin a token")
    change(hosts, "enable", "admission", "--yes")
    until("the plugin has a token", lambda: calls("admission.status")[-1]["api"])
    api = calls("admission.status")[-1]["api"]

    def status(method: str, token: str = api["token"]) -> str:
        curl = f"curl -s --noproxy '*' -o /dev/null -w '%{{http_code}}' -H 'Authorization: Bearer {token}'"
        return one.sh(f"{curl} -X {method} {api['url']}/v1/services/shop/web || true").strip()

    answers = [status("GET"), status("DELETE"), status("GET", "wrong")]
    require(answers == ["200", "403", "403"], f"the API answers {answers}")
    change(hosts, "set", "admission", "mood=hang")
    change(hosts, "disable", "admission")
    until("the token has ended", lambda: status("GET") == "000")
    change(hosts, "set", "admission", "mood=crash")
    change(hosts, "enable", "admission", "--yes")
    require("has not checked this change" in said(two, "deploy", web), "a crash goes unnoticed")
    change(hosts, "disable", "admission")


def faulty_scheduler(hosts: list[Host]) -> None:
    one = hosts[0]
    unruly(one, "scheduler", takeover="3s")
    change(hosts, "enable", "scheduler", "--yes")
    scheduled = {"command": SLEEP, "x-dunlin": {"scheduler": "scheduler"}}
    one.ask("deploy", "--detach", project("declined", web=scheduled))
    until("the plugin has declined for longer than its takeover", lambda: len(calls("scheduler.offers")) > 5)
    require("has accepted no offer" in said(one, "explain", "declined/web"), "a declined replica runs")
    for mood in "greedy", "hang", "crash":
        change(hosts, "set", "scheduler", f"mood={mood}")
        one.ask("deploy", "--detach", project(mood, web=scheduled))
        took = until("the auction takes over", partial(nodes_of, one, f"{mood}/web"))
        report(f"until a replica runs although its scheduler fails: {mood} (limit 3 s)", f"{took:.2f} s")


def slow_monitor(hosts: list[Host]) -> None:
    (one, two), lines = hosts, 60_000
    unruly(one, "monitor", rights=["events", "logs", "usage"])
    change(hosts, "enable", "monitor", "--yes")
    change(hosts, "set", "monitor", "mood=hang")
    before = list(map(megabytes, hosts))
    talker = {
        "command": ["sh", "-c", f"seq {lines}; sleep 999"],
        "deploy": {"placement": {"constraints": ["node.hostname==two"]}},
    }
    two.ask("deploy", project("talker", web=talker))
    until("the node drops lines", lambda: inspect(one, "monitor")["nodes"]["two"]["lost"]["logs"] > lines / 2)
    report(
        f"megabytes of the daemons before and after {lines} lines for a hung monitor",
        f"{before}, {list(map(megabytes, hosts))}",
    )
    change(hosts, "set", "monitor", "mood=well")

    def is_complete() -> bool:
        batches = {
            (each := call["request"])["sequence"]: each
            for call in calls("monitor.records")
            if call["request"]["node"] == "two"
        }.values()
        counted = sum(len(each["logs"]) + each["lost"]["logs"] for each in batches)
        require(counted == lines, f"{counted} lines are counted")
        return all(any("talker/web" in str(each[stream]) for each in batches) for stream in ("events", "usage"))

    until("each line has arrived or is counted as lost", is_complete)

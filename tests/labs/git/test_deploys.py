"""Deploys from a git server."""

import hmac
import json
import os
import shutil
import statistics
import subprocess
import threading
import time
from typing import Any

import pytest

from harness.checks import Failure, report, require, run, until
from harness.forge import ADDRESS, MOUNTED, TOKEN, URL, Forge, serves
from harness.hosts import Host, all_alive, found, public
from harness.images import IMAGE, form
from harness.options import OPTIONS
from harness.tokens import Token, expect


def repository(host: Host) -> dict[str, Any]:
    return dict(json.loads(host.ask("git", "show", "site", "--json")))


def begin(forge: Forge, *flags: str) -> tuple[Host, list[Host]]:
    """Deploys a first commit. Returns the node that fetches, and the others."""
    hosts = [public(name) for name in ("one", "two", "three")]
    form(hosts, hosts)
    forge.push("first")
    hosts[0].refuses("give a token", "git", "add", "site", URL, *flags)
    (token := OPTIONS.work / "token").write_text(TOKEN + "\n")
    hosts[0].ask("git", "update", "site", "--token-file", str(token))
    serves(hosts[0], "first")
    fetcher = repository(hosts[0])["fetched_by"]
    hosts.sort(key=lambda host: host.name != fetcher)
    return hosts[0], hosts[1:]


@pytest.mark.long
@pytest.mark.docker
@pytest.mark.packages("sshd:openssh-server")
def test_pushes(forge: Forge) -> None:
    """pushes are deployed by webhook, with a token or a deploy key, also when the building node dies"""
    fetcher, (host, _) = begin(forge, "--every", "1h")
    host.ask("alert", "add", "team", f"http://{ADDRESS}/alerts")
    host.ask("panel", "publish", "panel.test")
    webhook = json.loads(host.ask("git", "webhook", "site", "--json"))

    def call(secret: str = webhook["secret"]) -> str:
        signature = "X-Hub-Signature-256: sha256=" + hmac.new(secret.encode(), b"{}", "sha256").hexdigest()
        return run("curl", "-sk", "--connect-to", f"::{host.uplink.address}", "-H", signature, "-d{}", webhook["url"])

    def announce(page: str) -> float:
        commit, start = forge.push(page), time.monotonic()
        require("being fetched" in call(), "the webhook is refused")
        until("the history names the commit", lambda: commit[:10] in host.ask("history", "site/web"))
        took = time.monotonic() - start
        serves(host, page)
        return took

    until("the webhook answers", lambda: "no webhook matches" in call("wrong"))
    times = [announce(f"page {number}") for number in range(5)]
    report("from a webhook to the rollout: median, worst of 5", f"{statistics.median(times):.2f} s, {max(times):.2f} s")

    before = host.ask("diff", "site/web", "--list", "--json")
    forge.push("broken", "echo $((6 * 7)) tests fail; exit 3")
    call()
    until("the failed build alerts", lambda: "the build of web has failed" in str(forge.alerts))
    require(host.ask("diff", "site/web", "--list", "--json") == before, "the failed build has changed the service")
    failed = str(repository(host)["runs"][0]["number"])
    second = forge.push("broken again", "exit 4")
    call()
    until("the next failed commit alerts too", lambda: second[:7] in str(forge.alerts))

    forge.push("built", f"wget -qO- http://{ADDRESS}/gate")
    call()
    until("the build is halfway", forge.at_gate.is_set)
    fetcher.power_off()
    forge.gate.set()
    report("from the death of the building node until the commit is served", f"{serves(host, 'built'):.1f} s")
    until("the commit has proven to work", lambda: not repository(host)["pending"], 120)
    runs = [(each["phase"], each["node"] == fetcher.name) for each in repository(host)["runs"][:2]]
    require(runs == [("deployed", False), ("interrupted", True)], f"the runs are {runs}")
    require("42 tests fail" in host.ask("git", "log", "site", failed), "the log has gone with its node")
    until("the alert ends", lambda: any("git-failed" in str(one) and "solved" in str(one) for one in forge.alerts), 120)

    forge.serve_ssh(host.ask("git", "update", "site", "--url", f"root@{ADDRESS}:site"))
    forge.push("over ssh", "echo again")
    host.ask("git", "sync", "site")
    serves(host, "over ssh")
    host.ask("project", "rollback", "site")
    serves(host, "built")
    search = ["grep", "-rlsD", "skip", "-e", TOKEN, "-e", "OPENSSH PRIVATE", "one", "two", "three"]
    files = subprocess.run(search, cwd=OPTIONS.work, capture_output=True, text=True).stdout
    require(not files, f"credentials are readable in {files}")

    forge.gate.clear()
    forge.at_gate.clear()
    forge.push("too late", f"wget -qO- http://{ADDRESS}/gate")
    call()
    until("the build is halfway", forge.at_gate.is_set)
    host.ask("down", "site")
    forge.gate.set()
    until("the commit waits", lambda: repository(host)["runs"][0]["question"] == "removed")


@pytest.mark.long
@pytest.mark.docker
def test_two_fetchers(forge: Forge) -> None:
    """only the larger side of a partition deploys from git, so no older commit wins the merge"""
    fetcher, others = begin(forge, "--every", "1s")
    addresses = ", ".join(host.uplink.address for host in others)
    rule = "table inet %s { chain c { type filter hook %s priority 0; %s drop; }; }"
    fetcher.nft(rule % ("deaf", "input", f"ip saddr {{ {addresses} }}"))
    fetcher.nft(rule % ("mute", "output", f"ip daddr {{ {addresses} }}"))
    # The fetching node sees this commit before it notices the partition.
    older = forge.push("older")
    until("the smaller side waits", lambda: repository(fetcher)["cut_off"])
    fetcher.refuses("no majority", "git", "sync", "site")
    # More changes give the smaller side the higher counters, so that whatever it writes wins the merge.
    for number in range(40):
        fetcher.ask("label", fetcher.name, f"round={number}")
    forge.push("also older")
    serves(others[0], "also older")
    require(older[:10] not in fetcher.ask("history", "site/web"), "the smaller side has deployed")
    no_git = (rule % ("nogit", "output", f"ip daddr {ADDRESS}")).replace("drop", "reject")
    fetcher.nft(no_git)
    newest = forge.push("newest")
    serves(others[0], "newest")
    # No fetch can repair the merge.
    for host in others:
        host.nft(no_git)
    fetcher.nft("delete table inet deaf; delete table inet mute")
    all_alive(fetcher, *others)
    until("the sides have merged", lambda: repository(fetcher)["runs"] == repository(others[0])["runs"])
    for host in fetcher, *others:
        require(repository(host)["deployed"] == newest, f"an older commit has won on {host.name}")
        serves(host, "newest")

    for host in others:
        host.power_off()
    fetcher.nft("delete table inet nogit")
    forge.push("alone")
    until("the last node waits", lambda: repository(fetcher)["cut_off"])
    fetcher.ask("git", "sync", "site", "--alone")
    serves(fetcher, "alone")


@pytest.mark.long
@pytest.mark.docker
def test_commits(forge: Forge) -> None:
    """a project's folder outlasts renames and removals; ended backups wait, and failed rollouts show"""
    # The hosts share one file system, so only the node tells their folders apart.
    run("mount", "-t", "tmpfs", "tmpfs", "/srv")
    _, (host, _) = begin(forge, "--every", "1h", "--host-access")
    writer = f"{{image: {IMAGE}, command: [httpd, -f], volumes: ['./data:/data', 'logs:/logs'], stop_grace_period: 0s}}"
    folder = writer.replace(", 'logs:/logs'", "")

    def deploy(more: str) -> None:
        forge.push(more, compose=MOUNTED + more)
        host.ask("git", "sync", "site")

    def node_of(name: str) -> list[str]:
        return [one["node_name"] for one in json.loads(host.ask("inspect", f"site/{name}", "--json"))[0]["replicas"]]

    deploy(f"  db: {folder}")
    home = node_of("db")
    require(home and host.name not in home, f"db runs on {home}")
    for more in f"  rows: {folder}", "# without db":
        deploy(more)
        host.ask("project", "rollback", "site")
        require(node_of("db") == home, f"db has left its folder on {home}")

    host.ask("backup", "target", "add", "offsite", "node:one")
    deploy(f"  db: {writer}\nvolumes: {{logs: {{x-dunlin: {{backup: {{schedule: '0 3 * * *'}}}}}}}}")
    forge.push("no backups", compose=f"{MOUNTED}  db: {writer}\nvolumes: {{logs: {{}}}}")
    host.refuses("backups of site_logs end", "git", "sync", "site")

    forge.push("crash", compose=MOUNTED.replace("-h, /www", "-h, /none"))
    host.ask("git", "sync", "site", "--detach")
    until("the commit counts as failed", lambda: "rollout of site/web" in repository(host)["runs"][0]["reason"], 120)


@pytest.mark.long
@pytest.mark.docker
def test_bad_commits(forge: Forge) -> None:
    """no request fails for a commit that never becomes ready, others heal, and the history says what happened"""
    _, (host, _) = begin(forge, "--every", "1s")
    failed: list[str] = []

    def request() -> None:
        while True:
            try:
                run("curl", "-sSf", "-m10", f"http://{host.uplink.address}:8080/")
            except Failure as error:
                failed.append(str(error))
            time.sleep(0.1)

    def ends(commit: str, phase: str, reason: str = "") -> None:
        def last() -> Any:  # noqa: ANN401
            return next((one for one in repository(host)["runs"] if one["commit"]["id"] == commit), None)

        until(f"the commit has ended as {phase}", lambda: last() and last()["phase"] != "running", 150)
        require(last()["phase"] == phase and reason in last()["reason"], f"the deploy is {last()}")

    def slow(page: str) -> str:
        commit = forge.push(page, f"echo {page} $((6 * 7)); wget -qO- http://{ADDRESS}/gate")
        until("the log shows the build", lambda: f"{page} 42" in host.ask("git", "log", "site"))
        return commit

    threading.Thread(target=request, daemon=True).start()
    ends(forge.push("broken", "exit 3"), "failed", "build of web")
    ends(forge.push("crash", compose=MOUNTED.replace("-h, /www", "-h, /none")), "failed", "is rolled back")
    cancelled = slow("cancelled")
    host.ask("git", "cancel", "site")
    ends(cancelled, "cancelled")
    serves(host, "first")
    require(not failed, f"{len(failed)} requests have failed: {failed[:2]}")

    overtaken = slow("overtaken")
    large = {f"www/{number}/logo": "x" * 60_000 for number in range(60)}
    ends(forge.commit({**large, "compose.yaml": MOUNTED, "www/index.html": "large"}), "deployed")
    ends(overtaken, "interrupted")
    require(len(run("curl", "-sf", f"http://{host.uplink.address}:8080/59/logo")) == 60_000, "a large file is missing")
    late = MOUNTED.replace("[httpd, -f, -h, /www]", "[sh, -c, 'httpd -h /www; sleep 10; exit 1']")
    ends(forge.push("late", compose=late), "failed", "is rolled back")
    serves(host, "large")
    worker = f"  worker: {{image: {IMAGE}, command: [sh, -c, 'sleep 10; exit 1']}}"
    ends(forge.push("large", compose=MOUNTED + worker), "failed", "site/worker has failed; the project is rolled back")

    forge.commit({"lone/Dockerfile": f"FROM {IMAGE}\nEXPOSE 81\nCMD echo $WORD >index.html; httpd -fp81\n"})
    token = str(OPTIONS.work / "token")
    host.ask("git", "add", "lone", URL, "--token-file", token, "--path=lone", "--http=lone.test", "-eWORD=lone")
    curl = ["curl", "-sk", "--connect-to", f"::{host.uplink.address}", "https://lone.test/"]
    until("the Dockerfile is served", lambda: run(*curl) == "lone\n")
    forge.commit({"lone/Dockerfile": f"FROM {IMAGE}\nENV PORT=82\nEXPOSE $PORT\nCMD httpd -fp$PORT\n"})
    host.refuses("name the port", "git", "sync", "lone")


@pytest.mark.docker
def test_proxied(forge: Forge) -> None:
    """a node that reaches the git server only through a proxy fetches and builds through it"""
    host = public("one")
    os.environ |= {"https_proxy": f"http://{ADDRESS}:80", "no_proxy": "", "NO_PROXY": ""}
    form([host], [host])
    host.nft("table inet closed { chain c { type filter hook output priority 0; tcp dport 443 reject; }; }")
    forge.is_public = True
    forge.push("proxied", "echo the build uses $https_proxy")
    host.ask("git", "add", "site", URL)
    serves(host, "proxied")
    require(f"uses http://{ADDRESS}" in host.ask("git", "log", "site"), "the build has no proxy")


@pytest.mark.long
@pytest.mark.docker
def test_absent_preview(forge: Forge) -> None:
    """a preview whose host is away when its branch ends is removed with its data when the host returns"""
    fetcher, (host, _) = begin(
        forge, "--every", "1s", "--previews", "try", "--preview-domain", "preview.test", "-bmain"
    )
    git = ["git", "-C", str(forge.folder)]
    run(*git, "switch", "-qc", "try")
    placed = f"    deploy: {{placement: {{constraints: [node.hostname=={host.name}]}}}}\nvolumes: {{data: {{}}}}"
    forge.push("preview", compose=MOUNTED.replace("./www:/www:ro", "data:/www") + placed)
    until("the preview has data", lambda: host.name in fetcher.ask("volume", "ls"))
    until("it is deployed", lambda: fetcher.ask("git", "ls").count("deployed") == 2)
    host.power_off()
    until("the host is lost", lambda: fetcher.nodes()[host.name]["state"] == "down")
    run(*git, "switch", "-q", "main")
    run(*git, "branch", "-D", "try")
    until("its service is removed", lambda: "site-try" not in fetcher.ask("ls"))
    host.start_engine()
    host.start()
    until("nothing is left", lambda: "site-try" not in fetcher.ask("volume", "ls") + fetcher.ask("git", "ls"), 120)


@pytest.mark.packages("/usr/sbin/sshd:openssh-server")
def test_old_submodule(forge: Forge) -> None:
    """a submodule below the tip of its branch is fetched from a stock sshd"""
    found(host := public("one"))
    git = "git", "-C", str(forge.folder)
    pinned = forge.commit({"colour": "COLOUR=green\n"})
    forge.commit({"colour": "COLOUR=red\n"})
    run(*git, "branch", "-m", "theme")
    run(*git, "switch", "-q", "--orphan", "main")
    (forge.folder / "theme").mkdir()
    run(*git, "update-index", "--add", "--cacheinfo", f"160000,{pinned},theme")
    web = {"image": IMAGE, "env_file": ["theme/colour"], "deploy": {"replicas": 0}}
    modules = '[submodule "theme"]\npath = theme\nurl = ../site\n'
    forge.commit({".gitmodules": modules, "compose.yaml": json.dumps({"services": {"web": web}})})
    run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key := str(OPTIONS.work / "key"))
    forge.serve_ssh((OPTIONS.work / "key.pub").read_text())
    host.ask("git", "add", "site", f"root@{ADDRESS}:site", "--key-file", key)
    require("green" in host.ask("inspect", "site/web", "--json"), "the submodule is at another commit")


def test_old_git(forge: Forge) -> None:
    """a git that would resolve a name again fetches nothing for the operator of a namespace"""
    (old := OPTIONS.work / "git").write_text(f"""#!/bin/sh
if [ "$1" = --version ]; then echo git version 2.34.1; else exec {shutil.which("git")} "$@"; fi
""")
    old.chmod(0o755)
    os.environ["PATH"] = f"{OPTIONS.work}:{os.environ['PATH']}"
    forge.is_public = True
    forge.commit({"compose.yaml": json.dumps({"services": {"web": {"image": IMAGE, "deploy": {"replicas": 0}}}})})
    host = public("one")
    host.start("--api-listen", f"{host.uplink.address}:7443")
    until("the daemon answers", host.alive)
    expect(Token(host, "ci", "operator:site").tries(f"git add site {URL}"), "install git 2.37 or newer")
    host.ask("git", "add", "other", URL)

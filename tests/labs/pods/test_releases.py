"""An upgrade of a chart fails or is undone, and a project is removed."""

import json
import signal
import subprocess
from collections.abc import Callable
from typing import Any

import pytest

from harness.checks import require, run, until
from harness.forge import URL, Forge
from harness.hosts import Host
from harness.images import IMAGE
from harness.options import OPTIONS
from harness.pods import STAY, box, item, many, page, pod, replicas, said

COMPOSE = f"""
services:
  web:
    image: {IMAGE}
    command: [sh, -c, 'word=$$(cat /conf); echo $$word >>/said; [ $$word = good ] && exec sleep 999']
    volumes: ['SAID:/said']
    configs: [conf]
    stop_grace_period: 0s
    deploy: {{update_config: {{order: stop-first, failure_action: rollback, monitor: 2s}}}}
configs: {{conf: {{content: WORD}}}}
"""


def data(kind: str, name: str, annotations: dict[str, str] | None = None, **values: str) -> dict[str, Any]:
    metadata = {"name": name, "annotations": annotations or {}}
    return {
        "apiVersion": "v1",
        "kind": kind,
        "metadata": metadata,
        "stringData" if kind == "Secret" else "data": values,
    }


def write(*items: object) -> str:
    path = OPTIONS.work / "release.yaml"
    path.write_text("".join(f"---\n{json.dumps(one)}\n" for one in items))
    return str(path)


def release(number: int, *, hook: bool = True, start: str = "") -> str:
    """Each release serves on another port. Its hook waits until `say` tells it how to end."""
    sources = [{"configMapRef": {"name": "conf"}}, {"secretRef": {"name": "keys"}}]
    port, early = 8000 + number, {"helm.sh/hook": "pre-install,pre-upgrade"}
    serves = f"{start} say web-$V-$KEY; echo $V-$KEY >/work/index.html; httpd -p {port} -h /work; {STAY}"
    web = pod("web", box("c", serves, envFrom=sources, ports=[{"name": "http", "containerPort": port}]))
    waits = f"until busybox grep -q end-{number} /said; do sleep 0.1; done; busybox grep -q end-{number}-well /said"
    own = [*sources, {"secretRef": {"name": "step"}}]
    job = many("Job", pod("migrate", box("c", f"say hook-$STEP-$V; {waits}", envFrom=own), restartPolicy="Never"))
    job["metadata"]["annotations"], job["spec"]["backoffLimit"] = early, 0
    ingress = item("Ingress", "web", defaultBackend={"service": {"name": "web", "port": {"number": 80}}})
    return write(
        data("ConfigMap", "conf", V=f"v{number}"),
        data("Secret", "keys", KEY=f"k{number}"),
        many("Deployment", web),
        item("Service", "web", selector={"app": "web"}, ports=[{"port": 80, "targetPort": "http"}]),
        {**ingress, "apiVersion": "networking.k8s.io/v1"},
        *([job, data("Secret", "step", early, STEP=str(number))] if hook else []),
    )


def say(word: str) -> None:
    with (OPTIONS.work / "said").open("a") as file:
        file.write(f"{word}\n")


def runs(host: Host, number: int, key: int | None = None) -> None:
    """A pod that restarts must get the same configuration."""
    wanted = f"v{number}-k{key or number}"

    def serves() -> bool:
        return page(host).strip().endswith(wanted) and [one["ready"] for one in replicas(host, "web")] == [True]

    until(f"{wanted} is served", serves)
    before = len(said("web"))
    host.docker("kill", replicas(host, "web")[0]["workload"])
    until("the pod has restarted", lambda: len(said("web")) > before)
    require(said("web")[-1] == f"web-{wanted}", f"the pod has restarted as {said('web')[-1]}")
    until(f"{wanted} is served again", serves)


@pytest.mark.long
@pytest.mark.docker
def test_chart_hooks(forge: Forge, host: Host) -> None:
    """nothing of a release changes before its hook has succeeded: by command, interrupted, by archive and from git"""
    say("begin")
    apply = ["-n", "default", "apply", "-p", "site", "--replace-secrets", "--remove-orphans", "-f"]

    def command(number: int, *flags: str) -> list[str]:
        return [OPTIONS.binary, "--host", host.api, *apply, release(number), *flags]

    def archive(number: int) -> list[str]:
        release(number)
        run("tar", "-C", str(OPTIONS.work), "-cf", tar := str(OPTIONS.work / "release.tar"), "release.yaml")
        url = "http://localhost/v1/projects?project_name=site&namespace=default&file=release.yaml&secrets=replace"
        curl = ["curl", "-s", "--fail-with-body", "--unix-socket", host.api.removeprefix("unix://")]
        return [*curl, "-H", "Content-Type: application/x-tar", "--data-binary", f"@{tar}", url]

    def upgrade(words: list[str], number: int, old: int, end: str) -> None:
        with subprocess.Popen(words, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as process:
            try:
                until("the hook runs", lambda: said(f"hook-{number}-") or process.poll() is not None)
                if process.poll() is None:
                    runs(host, old)
                    process.send_signal(signal.SIGINT) if end == "interrupted" else say(f"end-{number}-{end}")
                text = process.communicate(timeout=60)[0]
            finally:
                process.kill()
        require(end != "badly" or "nothing else was changed" in text, f"{end}: {text}")
        require((process.returncode == 0) == (end == "well"), f"the exit code is {process.returncode}: {text}")
        require((process.returncode == 130) == (end == "interrupted"), f"the exit code is {process.returncode}: {text}")
        runs(host, number if end == "well" else old)

    say("end-1-well")
    run(*command(1))
    upgrade(command(2, "--detach"), 2, 1, "well")
    upgrade(command(3), 3, 2, "badly")
    for words in ["stop", "web"], ["start", "web"], ["restart", "web"]:
        host.ask(*words)
    host.ask("project", "rollback", "default/site")
    runs(host, 2)
    upgrade(command(4), 4, 2, "interrupted")
    say("end-4-well")
    runs(host, 4)
    for _ in range(2):
        run(*command(4))
    upgrade(archive(5), 5, 4, "badly")
    upgrade(archive(6), 6, 4, "well")
    host.ask("project", "rollback", "default/site")
    runs(host, 4)
    # Each hook ran once, with its own Secret and the ConfigMap of the release before it.
    wanted = ["hook-1-v1", "hook-2-v1", "hook-3-v2", "hook-4-v2", "hook-5-v4", "hook-6-v4"]
    require(said("hook") == wanted, f"the hooks ran as {said('hook')}")

    def commit(number: int) -> None:
        with open(release(number)) as file:
            forge.commit({"k8s/release.yaml": file.read()})

    host.ask("down", "site")
    forge.is_public = True
    say("end-7-well")
    commit(7)
    host.ask("-n", "default", "git", "add", "site", URL, "--path", "k8s", "--every", "1s", "--host-access")
    for number, end in (8, "badly"), (9, "well"):
        commit(number)
        until("the new Secret is approved", lambda: host.ask("git", "approve", "--detach", "default/site") or True)
        until("the commit's hook runs", started(number))
        runs(host, 7)
        say(f"end-{number}-{end}")
        if end == "badly":
            until("the commit has failed", lambda: "ends at the hook" in host.ask("git", "show", "default/site"))
    runs(host, 9)


def started(number: int) -> Callable[[], object]:
    return lambda: said(f"hook-{number}-")


def told(host: Host, *words: str) -> str:
    """What a successful command prints, with its notes."""
    done = subprocess.run([OPTIONS.binary, "--host", host.api, *words], capture_output=True, text=True, timeout=90)
    require(done.returncode == 0, f"`{' '.join(words)}` failed: {done.stderr}")
    return done.stdout + done.stderr


@pytest.mark.long
@pytest.mark.docker
def test_rollbacks(host: Host) -> None:
    """a replica that is rolled back starts with the configs of its revision, and a Secret is restored or named"""
    say("begin")
    file = OPTIONS.work / "compose.yaml"

    def compose(word: str) -> list[str]:
        file.write_text(COMPOSE.replace("WORD", word).replace("SAID", str(OPTIONS.work / "said")))
        return ["deploy", "-p", "p", "-f", str(file)]

    host.ask(*compose("good"))
    host.refuses("rolled back", *compose("typo"))
    until("the earlier revision runs", lambda: said()[-1] == "good" and replicas(host, "p/web")[0]["ready"])
    require(replicas(host, "p/web")[0]["restarts"] == 0, "the earlier revision has started with the new config")
    host.ask("down", "p")

    apply = ["apply", "-p", "site", "--replace-secrets", "-f"]
    for number in 1, 2:
        host.ask(*apply, release(number, hook=False))
    text = told(host, "rollback", "web")
    require("secret default/keys keeps its present value" in text and "project rollback" in text, text)
    runs(host, 1, key=2)
    host.ask("project", "rollback", "default/site")
    runs(host, 1)
    host.refuses("secret default/keys has its new value", *apply, release(3, hook=False, start="exit 1;"))
    host.ask("project", "rollback", "default/site")
    runs(host, 1)

    host.ask(*apply, release(4, hook=False))
    host.ask("secret", "update", "keys", "--from-literal", "KEY=k9")
    text = told(host, "project", "rollback", "default/site")
    require("may be revoked" in text, f"a password that was changed by hand: {text}")
    runs(host, 1, key=9)


@pytest.mark.long
@pytest.mark.docker
def test_kept_claims(host: Host) -> None:
    """the claims of a removed project keep their Secret and their data, until `down --volumes` deletes them"""

    def mounting(name: str, script: str, claim: str, **spec: object) -> dict[str, Any]:
        one = pod(name, box("c", script, envFrom=[{"secretRef": {"name": "keys"}}]), **spec)
        one["spec"]["volumes"][1]["persistentVolumeClaim"] = {"claimName": claim}
        return one

    def chart(*flags: str, **keys: str) -> str:
        db = pod("db", box("c", STAY, envFrom=[{"secretRef": {"name": "keys"}}]))
        del db["spec"]["volumes"][1]
        spared = item("PersistentVolumeClaim", "spared")
        spared["metadata"]["annotations"] = {"helm.sh/resource-policy": "keep"}
        path = write(
            data("Secret", "keys", None, **keys),
            many("StatefulSet", db, replicas=2, volumeClaimTemplates=[{"metadata": {"name": "work"}}]),
            item("PersistentVolumeClaim", "files"),
            many("Job", mounting("seed", "say seed", "files", restartPolicy="Never")),
            spared,
            many("Deployment", mounting("reader", STAY, "spared")),
        )
        return told(host, "apply", "-p", "shop", "-f", path, *flags)

    def volumes() -> set[str]:
        return {one["volume"].split("/")[-1] for one in json.loads(host.ask("volume", "ls", "--json"))}

    chart(password="first")
    text = chart("--keep-secrets", password="second", extra="1")
    require("old password" not in text, f"a new key gets a warning: {text}")
    require("old password" in chart("--replace-secrets", password="third"), "a new password gets no warning")
    text = told(host, "project", "rollback", "default/shop")
    require("may have its new passwords" in text, f"the rollback does not name the Secret: {text}")

    host.ask("down", "shop")
    host.refuses("may need the passwords", "delete", "secret", "keys")
    require("seed does not run again" in told(host, "rollback", "shop"), "the rollback does not name the Job")
    chart(password="third")
    require(said("seed") == ["seed"], f"the Job ran as {said('seed')}")

    host.ask("delete", "job", "seed")
    text = told(host, "project", "rollback", "default/shop")
    require("seed does not run again" in text, f"the Job is not named: {text}")
    require(said("seed") == ["seed"], f"the Job ran as {said('seed')}")

    guest = pod("guest", box("c", STAY))
    # With the shop's file of the host, it would count as a second copy of that project.
    guest["spec"]["volumes"] = [{"name": "said"}, {"name": "work", "persistentVolumeClaim": {"claimName": "files"}}]
    host.ask("delete", "job", "seed")
    host.ask("apply", "-p", "guest", "-f", write(guest))
    require("another project declares" in told(host, "down", "guest", "-v", "-y"), "a mounted claim is not kept")
    host.ask("down", "shop", "-v", "-y")
    host.ask("rollback", "shop")
    require("claims.shop" in host.ask("config", "ls"), "the list of claims is not back")
    chart(password="third")

    host.ask("scale", "sts/db", "--replicas", "1")
    lines = [line for line in host.ask("volume", "ls").splitlines() if "@db" in line]
    require(["in use" in line for line in lines] == [True, False], f"the claims are listed as {lines}")
    host.ask("delete", "sts", "db")
    host.ask("down", "shop")
    require(len(volumes()) == 4, f"`down` has left {volumes()}")
    require("resource-policy" in told(host, "down", "shop", "-v", "-y"), "the kept claim is not named")
    until("only the claim that Helm would keep is left", lambda: volumes() == {"claim.spared"})
    host.ask("volume", "rm", "claim.spared")
    host.ask("down", "shop")
    require(json.loads(host.ask("config", "ls", "--json")) == [], "a config is left")

    web = f"{{image: {IMAGE}, command: [sleep, '999'], stop_grace_period: 0s, volumes: ['data:/data']}}"
    (file := OPTIONS.work / "compose.yaml").write_text(f"services: {{web: {web}}}\nvolumes: {{data: }}\n")
    host.ask("-n", "team", "deploy", "-p", "blog", "-f", str(file))
    host.ask("-n", "team", "down", "blog")
    host.ask("-n", "team", "down", "blog", "-v", "-y")
    until("the volume of a Compose project in a shared namespace is gone", lambda: not volumes())


@pytest.mark.long
@pytest.mark.docker
def test_restored_claim(host: Host) -> None:
    """a chart that brings a new password to a restored claim gets a warning, and its first deploy gets none"""
    host.ask("backup", "target", "add", "disk", str(OPTIONS.work / "backups"))
    db = pod("db", box("c", f"echo $password >>/work/rows; {STAY}", envFrom=[{"secretRef": {"name": "keys"}}]))
    del db["spec"]["volumes"][1]
    chart = many("StatefulSet", db, volumeClaimTemplates=[{"metadata": {"name": "work"}}])

    def deploy(password: str) -> str:
        return told(host, "apply", "-p", "shop", "-f", write(data("Secret", "keys", password=password), chart))

    require("is new" not in (text := deploy("first")), f"an empty claim gets a warning: {text}")
    host.ask("backup", "run", "work-db-0")
    host.ask("down", "shop", "--volumes", "--yes")
    host.ask("backup", "restore", "work-db-0")
    require("the secret keys is new" in (text := deploy("second")), f"the restored claim gets no warning: {text}")
    until("the pod has its data", lambda: host.ask("exec", "db-0", "cat", "/work/rows").split() == ["first", "second"])
    require("is new" not in (text := deploy("second")), f"the warning is repeated: {text}")

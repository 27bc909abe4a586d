"""The scenarios of `scripts/sites` in which pods start, restart and end by the rules of Kubernetes."""

import json
from pathlib import Path
from typing import Any

from clustered import IMAGE, form
from internet import OPTIONS, Host, public, require, until
from pods import replicas

STAY = "trap exit TERM; sleep 999 & wait"


def said(start: str = "") -> list[str]:
    """The words that containers have written with `say`."""
    words = (OPTIONS.work / "said").read_text().split()
    return [word for word in words if word.startswith(start)]


def box(name: str, script: str, **more: object) -> dict[str, Any]:
    command = ["sh", "-c", f"say() {{ echo $1 >>/said; }}; {script}"]
    mounts = [{"name": "said", "mountPath": "/said"}, {"name": "work", "mountPath": "/work"}]
    return {"name": name, "image": IMAGE, "command": command, "volumeMounts": mounts, **more}


def item(kind: str, name: str, **spec: object) -> dict[str, Any]:
    groups = {"Deployment": "apps/", "StatefulSet": "apps/", "Job": "batch/", "NetworkPolicy": "networking.k8s.io/"}
    metadata = {"name": name, "labels": {"app": name}}
    return {"apiVersion": groups.get(kind, "") + "v1", "kind": kind, "metadata": metadata, "spec": spec}


def pod(name: str, *containers: object, **spec: object) -> dict[str, Any]:
    file = {"path": str(OPTIONS.work / "said"), "type": "FileOrCreate"}
    volumes = [{"name": "said", "hostPath": file}, {"name": "work"}]
    return item("Pod", name, containers=containers, volumes=volumes, **spec)


def many(kind: str, one: dict[str, Any], **spec: object) -> dict[str, Any]:
    template = {"metadata": {"labels": one["metadata"]["labels"]}, "spec": one["spec"]}
    return item(kind, one["metadata"]["name"], template=template, **spec)


def apply(host: Host, project: str, *items: object, wait: bool = True, namespace: str = "default") -> None:
    path: Path = OPTIONS.work / "items.json"
    path.write_text(json.dumps({"apiVersion": "v1", "kind": "List", "items": items}, indent=1))
    host.ask("-n", namespace, "deploy", "--yes", "-p", project, "-f", str(path), *([] if wait else ["--detach"]))


def pod_restarts() -> None:
    """the first container of a pod restarts until the second is up, also while no daemon runs"""
    form([host := public("a")], [host])
    needs = f"say app; wget -qO- 127.0.0.1:80/hostname || exit 1; say connected; {STAY}"
    slow = "say db; until [ -e /work/go ]; do sleep 0.1; done; httpd -h /etc; "
    flushes = "trap 'sleep 1; ip addr show eth0 && say flushed; exit' TERM; sleep 999 & wait"
    hook = {"postStart": {"exec": {"command": ["sh", "-c", "echo hook >>/said"]}}}
    apply(
        host,
        "blog",
        pod("blog", box("app", f"sleep 1; {needs}", lifecycle=hook), box("db", slow + flushes)),
        wait=False,
    )
    until("the first container has failed twice", lambda: len(said("app")) > 2)
    until("`ps` says why", lambda: "container 'app' exited with code 1" in host.ask("ps"))
    host.ask("exec", "-c", "db", "blog", "touch", "/work/go")
    until("it has connected", lambda: said("connected") and replicas(host, "blog")[0]["ready"])
    require(len(said("hook")) == len(said("app")), f"a start lacks its hook: {said()}")

    main = replicas(host, "blog")[0]["workload"]
    host.daemon.kill()
    host.docker("kill", main)
    host.restart()
    until("the next daemon restarts it", lambda: len(said("connected")) == 2 and replicas(host, "blog")[0]["ready"])
    require(said("db") == ["db"], f"the second container has restarted: {said()}")

    host.docker("kill", host.docker("ps", "-q", "--filter", "name=dunlin-pause").strip())
    until("a pod that has lost its network restarts as a whole", lambda: len(said("connected")) == 3)
    require(len(host.docker("ps", "-q").split()) == 3, "containers of the earlier attempt still run")
    before = len(said("flushed"))
    host.ask("rm", "blog")
    until("the second container has its network while it stops", lambda: len(said("flushed")) > before)
    until("nothing is left", lambda: not host.docker("ps", "-aq") and not any(OPTIONS.work.glob("*/scratch/*")))


def pod_order() -> None:
    """Recreate never runs two versions, and a StatefulSet updates and shrinks from the top"""
    form([host := public("a")], [host])
    for version in "ab":
        ends = f"[ $DUNLIN_SLOT = 0 ] && sleep 5; say web-down-{version}; exit"
        web = pod("web", box("c", f"say web-up-{version}; trap '{ends}' TERM; sleep 999 & wait"))
        apply(host, "web", many("Deployment", web, replicas=2, strategy={"type": "Recreate"}))
    wanted = [f"web-{word}" for word in ("up-a", "down-a", "up-b") for _ in range(2)]
    until("the new version runs", lambda: len(said("web")) == len(wanted))
    require(said("web") == wanted, f"the versions have run as {said()}")

    for version, count in ("a", 3), ("b", 3), ("b", 1):
        ends = f"say db-term-{version}-$HOSTNAME; sleep 1; say db-term-{version}-done; exit"
        db = pod("db", box("c", f"say db-up-{version}-$HOSTNAME; trap '{ends}' TERM; sleep 999 & wait"))
        apply(host, "db", many("StatefulSet", db, replicas=count))
    until("two members have ended", lambda: len(said("db-term-b")) == 4)
    require([word[-1] for word in said("db-up")] == list("012210"), f"they have started as {said('db-up')}")
    require([word[-1] for word in said("db-term-b")] == list("2e1e"), f"they have ended as {said('db-term-b')}")


def pod_fields() -> None:
    """deadlines, indexes, retries and variables of pods mean what they mean on Kubernetes"""
    form([host := public("a")], [host])
    never = {"restartPolicy": "Never"}
    fatal = {"rules": [{"action": "FailJob", "onExitCodes": {"operator": "In", "values": [42]}}]}
    retried = box("c", "[ -e /work/f ] && say retry-old || say retry-new; touch /work/f; false")
    steps = [box("one", "say init-one"), box("two", "say init-two; [ -e /work/f ] || { touch /work/f; false; }")]
    size = [{"name": "CPUS", "valueFrom": {"resourceFieldRef": {"resource": "limits.cpu"}}}]
    tells = f"echo bye >/dev/termination-log && say env-$CPUS-$S_SERVICE_PORT; {STAY}"
    apply(
        host,
        "all",
        pod(
            "brief",
            box("c", "say brief-up; trap 'say brief-term; exit' TERM; sleep 999 & wait"),
            activeDeadlineSeconds=2,
        ),
        many("Job", pod("parts", box("c", "say $HOSTNAME"), **never), completions=2, completionMode="Indexed"),
        many("Job", pod("retry", retried, **never), backoffLimit=1),
        many("Job", pod("fatal", box("c", "say fatal; exit 42"), **never), podFailurePolicy=fatal),
        pod("late", box("c", tells, env=size), initContainers=steps),
        item("Service", "s", selector={"app": "late"}, ports=[{"port": 81}]),
        wait=False,
    )
    until("all have run", lambda: len(said("retry")) == len(said("parts")) == 2 and said("env") and said("brief-term"))
    require(said("retry") == ["retry-new"] * 2, "a retry has found the files of its first try")
    require(sorted(said("parts")) == ["parts-0", "parts-1"], f"the host names are {said('parts')}")
    require(said("init") == ["init-one", "init-two", "init-two"], f"the init containers ran as {said('init')}")
    _, processors, port = said("env")[0].split("-")
    require(int(processors) > 0 and port == "81", f"the variables are {said('env')}")

    def jobs() -> list[str]:
        return host.ask("job", "ls").lower().splitlines()

    until("the job has failed", lambda: any("fatal" in line and "failed" in line for line in jobs()))
    require(said("fatal") == ["fatal"], "a fatal exit code was retried")
    require(said("brief") == ["brief-up", "brief-term"], "the pod has outlived its deadline")


def pod_policy() -> None:
    """a NetworkPolicy admits one caller of another namespace, which knows the Service by an external name"""
    form([host := public("a")], [host])
    peer = {
        "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "shop"}},
        "podSelector": {"matchLabels": {"app": "friend"}},
    }
    apply(
        host,
        "db",
        pod("db", box("c", f"httpd -h /etc; {STAY}"), box("side", STAY)),
        pod("near", box("c", STAY)),
        item("Service", "db", selector={"app": "db"}, ports=[{"port": 5432, "targetPort": 80}]),
        item("NetworkPolicy", "db", podSelector={"matchLabels": {"app": "db"}}, ingress=[{"from": [peer]}]),
    )
    alias = item("Service", "data", type="ExternalName", externalName="db.default.svc.cluster.local")
    apply(host, "shop", pod("friend", box("c", STAY)), pod("other", box("c", STAY)), alias, namespace="shop")

    def calls(caller: str, name: str) -> bool:
        script = f"busybox timeout 3 wget -qO- {name}:5432/hostname; true"
        return host.ask("exec", caller, "sh", "-c", script).strip() == "db"

    until("the admitted pod gets an answer", lambda: calls("shop/friend", "data"))
    require(not calls("shop/other", "data"), "a pod with other labels gets an answer")
    require(not calls("default/near", "db"), "a pod of its own namespace gets an answer")

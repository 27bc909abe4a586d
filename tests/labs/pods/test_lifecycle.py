"""Pods start, restart and end by the rules of Kubernetes."""

import json
import os
import time
from pathlib import Path
from typing import Any

import pytest

from harness.checks import require, run, until
from harness.hosts import Host
from harness.options import OPTIONS
from harness.pods import STAY, box, item, many, pod, replicas, said


def apply(host: Host, project: str, *items: object, wait: bool = True, namespace: str = "default") -> None:
    path: Path = OPTIONS.work / "items.json"
    path.write_text(json.dumps({"apiVersion": "v1", "kind": "List", "items": items}, indent=1))
    host.ask("-n", namespace, "deploy", "--yes", "-p", project, "-f", str(path), *([] if wait else ["--detach"]))


@pytest.mark.long
@pytest.mark.docker
def test_pod_restarts(host: Host) -> None:
    """the first container of a pod restarts until the second is up, also while no daemon runs"""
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


@pytest.mark.long
@pytest.mark.docker
def test_pod_order(host: Host) -> None:
    """Recreate never runs two versions, and a StatefulSet updates and shrinks from the top"""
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


@pytest.mark.long
@pytest.mark.docker
def test_pod_fields(host: Host) -> None:
    """the fields of pods, Jobs, Services and Ingresses mean what they mean on Kubernetes"""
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
    container_fields(host)
    lifecycle_fields(host)
    traffic_fields(host)


def container_fields(host: Host) -> None:
    """Each field must show inside the container. The pod `plain` has none of them."""
    security = {"capabilities": {"drop": ["ALL"], "add": ["CHOWN"]}, "seccompProfile": {"type": "Unconfined"}}
    tuned = box("c", STAY, workingDir="/work", tty=True, stdin=True, securityContext=security)
    tuned["command"], tuned["args"] = tuned["command"][:2], [f"echo args >/work/args; {STAY}"]
    dns = {"searches": ["lab.test"], "options": [{"name": "ndots", "value": "7"}]}
    groups = {"supplementalGroups": [77]}
    shared = pod("shared", box("c", STAY), box("side", f": marker; {STAY}"), shareProcessNamespace=True)
    shared["spec"]["volumes"][1]["emptyDir"] = {"medium": "Memory"}
    small = pod("small", box("c", STAY), hostNetwork=True, hostIPC=True)
    small["spec"]["volumes"][1]["emptyDir"] = {"medium": "Memory", "sizeLimit": "1Mi"}
    plain = pod("plain", box("c", STAY, resources={"limits": {"memory": "32Mi"}}))
    plain["spec"]["volumes"][1]["ephemeral"] = {"volumeClaimTemplate": {"spec": {}}}
    apply(host, "fields", pod("tuned", tuned, dnsConfig=dns, securityContext=groups), shared, small, plain)
    limit = "cat /sys/fs/cgroup/memory.max /sys/fs/cgroup/memory/memory.limit_in_bytes"
    for field, name, script, wanted in [
        ("args", "tuned", "cat /work/args", "args"),
        ("workingDir", "tuned", "busybox readlink /proc/1/cwd", "/work"),
        ("tty", "tuned", "busybox readlink /proc/1/fd/0", "/dev/pts/"),
        ("capabilities", "tuned", "cat /proc/1/status", "CapBnd:\t0000000000000001"),
        ("supplementalGroups", "tuned", "busybox grep Groups /proc/1/status", "77"),
        ("dnsConfig.searches", "tuned", "cat /etc/resolv.conf", "lab.test"),
        ("dnsConfig.options", "tuned", "cat /etc/resolv.conf", "ndots:7"),
        ("shareProcessNamespace", "shared", "busybox ps -o args | busybox grep -o 'mark[e]r'", "marker"),
        ("hostNetwork", "small", "ip addr", str(host.uplink.address)),
        ("hostIPC", "small", "busybox readlink /proc/self/ns/ipc", os.readlink("/proc/self/ns/ipc")),
        ("sizeLimit", "small", "head -c 2000000 /dev/zero >/work/f || echo full", "full"),
        ("limits.memory", "plain", limit, str(32 << 20)),
        ("ephemeral", "plain", "cat /proc/mounts", " /work "),
    ]:
        found, other = (
            host.ask("exec", "-c", "c", one, "sh", "-c", f"{script}; true")
            for one in (name, "tuned" if name == "plain" else "plain")
        )
        require(wanted in found, f"{field} has no effect: {found}")
        require(field == "ephemeral" or wanted not in other, f"a pod without {field} shows it too: {other}")
    host.ask("down", "fields", "--detach")


def lifecycle_fields(host: Host) -> None:
    stops = "trap 'say stop-$(busybox date +%s); exit' USR1; sleep 999 & wait"
    lifecycle = {"stopSignal": "SIGUSR1", "preStop": {"sleep": {"seconds": 3}}}
    once = pod("once", box("c", "say ttl; echo finished"), restartPolicy="Never")
    apply(
        host,
        "life",
        pod("polite", box("c", stops, lifecycle=lifecycle), nodeSelector={"kubernetes.io/hostname": "a"}),
        pod("absent", box("c", f"say absent; {STAY}"), nodeSelector={"disk": "ssd"}),
        pod("root", box("c", f"say root; {STAY}"), securityContext={"runAsNonRoot": True}),
        many("Job", once, ttlSecondsAfterFinished=5),
        many("Job", pod("held", box("c", "say held"), restartPolicy="Never"), suspend=True),
        wait=False,
    )
    until("the Job has logged", lambda: "finished" in host.ask("logs", "once"))
    until(
        "the finished Job's pod is removed",
        lambda: not replicas(host, "once") and "once" not in host.docker("ps", "-a"),
    )
    until("the pod runs", lambda: any(one["ready"] for one in replicas(host, "polite")))
    began = int(time.time())
    host.ask("restart", "polite")
    until("the pod has got its own signal", lambda: said("stop"))
    require(int(said("stop")[0].split("-")[1]) >= began + 3, "the signal came before the end of preStop's sleep")
    require(not said("absent") + said("root") + said("held"), f"a pod that must not start has run: {said()}")
    host.ask("label", "a", "disk=ssd")
    until("the pod runs on the node with its label", lambda: said("absent"))
    host.ask("down", "life", "--detach")


def traffic_fields(host: Host) -> None:
    def ingress(name: str, path: str = "/", **annotations: str) -> dict[str, Any]:
        backend = {"service": {"name": "site", "port": {"number": 80}}}
        paths = [{"path": path, "pathType": "ImplementationSpecific", "backend": backend}]
        one = item("Ingress", name, rules=[{"host": f"{name}.test", "http": {"paths": paths}}])
        prefix = "nginx.ingress.kubernetes.io/"
        one["metadata"]["annotations"] = {prefix + key.replace("_", "-"): value for key, value in annotations.items()}
        return {**one, "apiVersion": "networking.k8s.io/v1"}

    def get(name: str, path: str = "/hostname", *flags: str, port: int = 80) -> str:
        url = f"http://{host.uplink.address}:{port}{path}"
        return run("curl", "-sim5", "--noproxy", "*", "-H", f"Host: {name}.test", *flags, url)

    serves = f"httpd -h /etc; {STAY}"
    unready = box("c", serves, readinessProbe={"tcpSocket": {"port": 81}})
    apply(
        host,
        "traffic",
        pod("site", box("c", serves, ports=[{"containerPort": 80, "hostPort": 8088}])),
        item("Service", "site", selector={"app": "site"}, ports=[{"port": 80}]),
        pod("unready", unready),
        item("Service", "early", selector={"app": "unready"}, ports=[{"port": 80}], publishNotReadyAddresses=True),
        ingress("rewrite", "/app(/|$)(.*)", use_regex="true", rewrite_target="/$2"),
        ingress("small", proxy_body_size="1k"),
        ingress("closed", allowlist_source_range="192.0.2.0/24"),
        ingress("sticky", affinity="cookie", session_cookie_name="route"),
        ingress("slow", limit_rpm="1"),
        wait=False,
    )
    until("the path is rewritten", lambda: get("rewrite", "/app/hostname").strip().endswith("site"))
    until("the host port answers", lambda: get("any", port=8088).strip().endswith("site"))
    require(" 413 " in get("small", "/", "-d", "x" * 2000), "proxy-body-size lets a larger body pass")
    require(" 403 " in get("closed"), "allowlist-source-range admits another client")
    require("set-cookie: route=" in get("sticky").lower(), "affinity sets no cookie")
    require(any(" 200 " not in get("slow") for _ in range(20)), "limit-rpm refuses no request")
    script = "busybox timeout 3 wget -qO- early/hostname; true"
    until("a pod that is not ready answers", lambda: "unready" in host.ask("exec", "site", "sh", "-c", script))


@pytest.mark.long
@pytest.mark.docker
def test_pod_policy(host: Host) -> None:
    """a NetworkPolicy admits one caller of another namespace, which knows the Service by an external name"""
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

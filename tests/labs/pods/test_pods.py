"""Pods and Kubernetes' manifests."""

import json
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness.checks import require, run, until
from harness.docker_client import docker, refused, serve
from harness.hosts import Host, public
from harness.images import IMAGE, form, load_postgres
from harness.options import EXAMPLES, OPTIONS
from harness.pods import manifest, page, replicas

POD = """
apiVersion: v1
kind: Secret
metadata: {name: keys}
stringData: {word: sesame, other: x}
---
apiVersion: v1
kind: Pod
metadata: {name: pod}
spec:
  terminationGracePeriodSeconds: 0
  securityContext: {runAsUser: 7, fsGroup: 8}
  volumes:
    - {name: work}
    - {name: fast, emptyDir: {medium: Memory, sizeLimit: 1Mi}}
    - {name: keys, secret: {secretName: keys, defaultMode: 0400}}
  initContainers:
    - name: early
      image: busybox
      restartPolicy: Always
      command: [sh, -c, 'sleep 1; exec httpd -f -p 81 -h /etc']
      startupProbe: {tcpSocket: {port: 81}}
    - name: init
      image: busybox
      command: [sh, -c, 'wget -qO- 127.0.0.1:81/hostname | tee -a /work/runs']
      volumeMounts: [{name: work, mountPath: /work, subPath: a/b}]
  containers:
    - name: main
      image: busybox
      command: [sleep, "9999"]
      env: [{name: A, valueFrom: {secretKeyRef: {name: keys, key: word}}}, {name: B, value: open-$(A)}]
      volumeMounts: [{name: work, mountPath: /work, subPath: a/b}, {name: fast, mountPath: /fast}]
    - {name: side, image: busybox, command: [sleep, "9999"], volumeMounts: [{name: keys, mountPath: /keys}]}
"""

COMPOSE = """
x-idle: &idle {image: local/tools, command: [sleep, "9999"], stop_grace_period: 0s}
services:
  web: {<<: *idle, scale: 4}
  side: {<<: *idle, scale: 4, network_mode: "service:web"}
  app:
    <<: *idle
    pre_start: [{command: [touch, /work/begun], per_replica: true}]
    x-dunlin: {scratch: ["work:/work"]}
  log: {<<: *idle, x-dunlin: {sidecar_of: app, scratch: ["work:/in:ro"]}}
"""


def three(*programs: str) -> list[Host]:
    hosts = [public(name) for name in "abc"]
    form(hosts, hosts, *programs)
    return hosts


@pytest.mark.docker
def test_pod(host: Host) -> None:
    """the containers of a pod share network and files, restart alone or together, and leave nothing behind"""
    host.ask("apply", "-f", manifest(POD))

    def inside(container: str, script: str) -> list[str]:
        return host.ask("exec", "-c", container, "pod", "sh", "-c", script).split()

    def container(name: str) -> str:
        return host.docker("ps", "-q", "--filter", rf"name=default\.{name}\.").strip()

    require(inside("main", "echo $B; cat /work/runs") == ["open-sesame", "pod"], "variables or files are wrong")
    require(inside("side", "cat /keys/word") == ["sesame"], "the group cannot read the secret")
    require("sesame" not in host.ask("inspect", "--json", "pod"), "the specification holds the secret")
    require(host.ask("logs", "-c", "init", "pod").split()[-1] == "pod", "the init container has no log")
    require("sesame" in host.ask("cp", "-c", "side", "pod:/keys/word", "-"), "cp reads another container")
    host.refuses("it has main, early, init, side", "logs", "-c", "other", "pod")

    host.refuses("-c side default/pod", "logs", "side")
    require(host.ask("exec", "pod-0", "cat", "/work/runs").split() == ["pod"], "Kubernetes' name leads elsewhere")
    host.refuses("there is no job 'pod'", "delete", "job", "pod")
    host.ask("apply", "-f", manifest(POD.split("---")[0].replace("other: x", "other: z")), "--replace-secrets")
    until("a Secret alone changes the folder", lambda: inside("side", "cat /keys/other") == ["z"])

    main = container("pod")
    host.daemon.kill()
    host.docker("kill", container("pod--c-side"))
    host.restart()
    until("the next daemon restarts the sidecar", lambda: inside("side", "cat /keys/word"))
    require(container("pod") == main, "the main container has restarted with its sidecar")
    inside("main", "echo kept >/fast/file")
    others = ["inspect", "-f", "{{.State.StartedAt}}", container("pod--c-side"), container("pod--c-early")]
    started = host.docker(*others)
    host.docker("kill", main)
    until("the main container has restarted", lambda: container("pod") and replicas(host, "pod")[0]["ready"])
    require(host.docker(*others) == started, "the sidecars have restarted with the main container")
    host.docker("kill", container("pod--c-dunlin-pause"))
    until("the pod has restarted", lambda: container("pod") not in ("", main) and replicas(host, "pod")[0]["ready"])
    require(inside("main", "cat /work/runs") == ["pod"], "the init container has run again, or its files are lost")
    require({"kept", "1024"} <= set(inside("main", "cat /fast/file; df -k /fast")), "memory is lost or has no limit")

    broken = manifest(POD.replace("wget", "echo no; exit 3 #"))
    host.refuses("exited with code 3: no", "apply", "-f", broken, "--keep-secrets")
    host.ask("delete", "-f", manifest(POD))
    until("nothing is left", lambda: not host.docker("ps", "-aq") and not any(OPTIONS.work.glob("*/scratch/*")))


@pytest.mark.long
@pytest.mark.docker
def test_sidecars(hosts: list[Host]) -> None:
    """in Compose, each replica gets its own sidecar"""
    hosts[0].compose(COMPOSE)
    hosts[0].ask("exec", "-c", "log", "app", "cat", "/in/begun")
    named = {host.name: host for host in hosts}
    joined = {
        named[each["node_name"]].docker("inspect", "-f", "{{.HostConfig.NetworkMode}}", each["workload"])
        for each in replicas(hosts[0], "side")
    }
    require(len(joined) == 4, f"four sidecars have joined {len(joined)} replicas")
    hosts[0].compose(COMPOSE.replace("web: {", "web: {environment: {V: two}, "))
    for slot in range(4):
        require("eth0" in hosts[0].ask("exec", f"side.{slot}", "cat", "/proc/net/dev"), "a replica has no network")


@pytest.mark.long
@pytest.mark.docker
@pytest.mark.packages("etcd:etcd-server", "etcdctl:etcd-client")
def test_stateful() -> None:
    """a StatefulSet of etcd forms on three hosts, and outlives one"""
    hosts = {host.name: host for host in three("etcd", "etcdctl")}
    hosts["a"].ask("apply", "-f", manifest((EXAMPLES / "kubernetes/etcd.yaml").read_text()))
    first, second, third = (hosts[each["node_name"]] for each in replicas(hosts["a"], "etcd"))
    require(len({first, second, third}) == 3, "members share a host")
    first.ask("exec", "etcd.0", "etcdctl", "put", "key", "kept")
    first.power_off()
    put = ["exec", "etcd.1", "etcdctl", "--endpoints=etcd-2.etcd.default.svc.cluster.local:2379", "put", "--prev-kv"]
    until("the others take a write", lambda: second.ask(*put, "other", "value"))
    require("kept" in second.ask(*put, "key", "new"), "a write is lost")


@pytest.mark.long
@pytest.mark.docker
@pytest.mark.packages("/usr/lib/postgresql/*/bin/initdb:postgresql")
def test_shop(hosts: list[Host]) -> None:
    """the example scales and updates without a failed request, and its database survives new passwords"""
    load_postgres(hosts)
    first, text = hosts[0], (EXAMPLES / "kubernetes/shop.yaml").read_text()
    first.ask("apply", "-p", "shop", "-f", manifest(text))
    until("the Ingress answers", lambda: all("Welcome" in page(host) for host in hosts))

    def sql(query: str) -> str:
        return first.ask("exec", "db", "sh", "-c", f'PGPASSWORD=$POSTGRES_PASSWORD psql -h db-0.db -Atc "{query}"')

    until("the database answers", lambda: sql("create table kept as select 42"))
    answers: list[str] = []
    done = threading.Event()

    def browse() -> None:
        while not done.wait(0.02):
            answers.append(page(hosts[len(answers) % 3]))

    (client := threading.Thread(target=browse, daemon=True)).start()
    first.ask("scale", "web=4")
    second = ["apply", "-p", "shop", "-f", manifest(text.replace("change-me", "new").replace("Welcome", "Come back"))]
    first.refuses("--keep-secrets", *second)
    first.ask(*second, "--keep-secrets")
    until("the new page is served", lambda: all("Come back" in answer for answer in answers[-9:]))
    done.set()
    client.join()
    failed = [answer for answer in answers if "the shop" not in answer]
    require(not failed, f"{len(failed)} of {len(answers)} requests have failed: {failed[:1]}")
    print(f"  none of {len(answers)} requests has failed")
    until("the CronJob has run", lambda: "the shop" in first.ask("logs", "visit"), 90)

    first.ask("down", "shop")
    first.refuses("--keep-secrets", *second)
    first.ask(*second, "--keep-secrets")
    until("the row is still there", lambda: sql("select * from kept").strip() == "42")


def workload(name: str, script: str, pod: str = "", container: str = "", metadata: str = "") -> str:
    """A Pod whose containers can add lines to the claim's /log/lines."""
    return f"""---
apiVersion: v1
kind: Pod
metadata: {{{metadata} name: {name}}}
spec: {{{pod} terminationGracePeriodSeconds: 0, volumes: [{{name: log, persistentVolumeClaim: {{claimName: log}}}}],
  containers: [{step("main", script, container)}]}}
"""


def step(name: str, script: str, more: str = "") -> str:
    mounts = "volumeMounts: [{name: log, mountPath: /log}]"
    return f"{{{more} name: {name}, image: busybox, {mounts}, command: [sh, -c, '{script}']}}"


SERVICE = """---
{apiVersion: v1, kind: Service, metadata: {name: w},
  spec: {type: NodePort, selector: {app: w}, ports: [{port: 8, targetPort: 80, nodePort: 30080}]}}
---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: w},
  spec: {defaultBackend: {service: {name: w, port: {number: 8}}}}}
"""


@pytest.mark.long
@pytest.mark.docker
def test_chart(host: Host) -> None:
    """hooks run at their events only, and a Service outlives the removal and the rollback of a workload"""

    def apply(version: int, selector: str = "app: w") -> None:
        text = SERVICE.replace("app: w", selector)
        for name in "blue", "green":
            serves = f"mkdir /w; echo {name} >/w/index.html; exec httpd -f -h /w"
            text += workload(name, serves, metadata=f"labels: {{app: w, is: {name}}},")
        for event in "pre-install", "post-install", "pre-upgrade":
            hook = f"annotations: {{helm.sh/hook: {event}}},"
            text += workload(event, f"echo {event}-{version} >>/log/lines", "restartPolicy: Never,", metadata=hook)
        host.ask("apply", "-p", "blog", "-f", manifest(text))

    def ran(*hooks: str) -> None:
        lines = host.ask("exec", "green", "cat", "/log/lines").split()
        require(lines == ["pre-install-1", "post-install-1", *hooks], f"these hooks have run: {lines}")

    def answer(*names: str) -> None:
        def check(port: int) -> bool:
            # A single client would always get the faster replica.
            with ThreadPoolExecutor(10) as clients:
                seen = {text.strip().rpartition("\n")[2] for text in clients.map(page, [host] * 20, [port] * 20)}
            require(seen == set(names), f"port {port} answers {seen}")
            return True

        until(f"{names} answer", lambda: check(80) and check(30080), 20)

    apply(1)
    apply(1)
    ran()
    answer("blue", "green")
    require("no replica" not in host.ask("routes"), "the Service shows no replicas")
    require(len(json.loads(host.ask("get", "ing", "-o", "json"))) == 1, "the Ingress is not listed once")
    host.ask("delete", "deploy", "blue")
    answer("green")
    apply(2, "is: blue")
    apply(3, "is: green")
    host.ask("project", "rollback", "default/blog")
    answer("blue")
    apply(4, "is: green")
    for name in "green", "blue":
        host.ask("rollback", name)
        answer("green")
    host.ask("down", "blog")
    host.ask("rollback", "blog")
    answer("green")
    ran("pre-upgrade-2", "pre-upgrade-3", "pre-upgrade-4")


@pytest.mark.long
@pytest.mark.docker
def test_inits(host: Host) -> None:
    """an init container that has succeeded runs once although the daemon crashes, and a failed one is named"""
    waits = "echo two >>/log/lines; until [ -e /log/go ]; do sleep 0.1; done"
    steps = f"initContainers: [{step('one', 'echo one >>/log/lines')}, {step('two', waits)}],"
    host.ask("apply", "-d", "-f", manifest(workload("slow", "sleep 999", steps)))
    until("the second one runs", lambda: "'two' runs" in host.ask("ps"))
    host.daemon.kill()
    second = host.docker("ps", "-q").strip()
    host.docker("exec", "-d", second, "touch", "/log/go")
    host.docker("wait", second)
    host.restart()
    until("the pod runs", lambda: replicas(host, "slow")[0]["ready"])
    require(host.ask("exec", "slow", "cat", "/log/lines").split() == ["one", "two"], "init containers have run again")

    steps = f"initContainers: [{step('bad', 'echo no; exit 1')}],"
    host.refuses("'bad' exited", "apply", "-f", manifest(workload("job", ":", f"restartPolicy: Never, {steps}")))
    status = [OPTIONS.binary, "--host", host.api, "status"]
    until("the advice names it", lambda: b"job -c bad" in subprocess.run(status, capture_output=True).stdout)
    host.ask("rm", "job")
    host.refuses("its run did not succeed", "rollback", "job", "--timeout", "60s")
    host.ask("apply", "-d", "-f", manifest(workload("loop", ":", steps)))
    until("it has failed twice", lambda: host.ask("logs", "-c", "bad", "loop").count("no") > 1)
    require(host.ask("logs", "-c", "bad", "--tail", "1", "loop").count("no") == 1, "--tail counts for each attempt")


@pytest.mark.long
@pytest.mark.docker
def test_pod_roles(host: Host) -> None:
    """a viewer sees no secret in arguments, a label makes no hook, and a refused deploy stores nothing"""
    host.restart("--api-listen", f"{host.uplink.address}:7443")
    until("the daemon answers", host.alive)
    viewer, secret = serve(host, host, "eye", "viewer"), POD.split("---")[0]
    hook = json.dumps([{"command": ["sh", "-c", ": >/log/hook"], "privileged": True}])
    labels, variables = f"labels: {{io.dunlin.pre_stop: '{hook}'}},", "envFrom: [{secretRef: {name: keys}}],"
    text = workload("pod", "sleep 999; : $(word)", container=variables, metadata=labels)
    host.ask("apply", "-f", manifest(secret + text.replace("Seconds: 0", "Seconds: 2")))
    container = replicas(host, "pod")[0]["workload"]
    require("sesame" in docker(host, f"top {container}"), "the secret is not among the arguments")
    refused("may not", viewer, f"top {container}")
    for words in f"inspect {container}", "ps --no-trunc":
        require("sesame" not in docker(viewer, words), f"`docker {words}` shows the secret")
    host.ask("restart", "pod")
    require("hook" not in host.ask("exec", "pod", "sh", "-c", "echo /log/*"), "the label has run as a hook")

    token = host.ask("token", "create", "op", "--role", "operator:op").strip()
    as_op = ["env", f"DUNLIN_TOKEN={token}", OPTIONS.binary, "--host", f"tcp://{host.uplink.address}:7443", "-n", "op"]
    path = manifest(secret + workload("mighty", ":", "hostPID: true,"))
    done = subprocess.run([*host.inside, *as_op, "apply", "-f", path], capture_output=True, text=True)
    require(done.returncode == 7 and "mighty" in done.stderr, done.stderr)
    require("keys" not in host.ask("-n", "op", "secret", "ls"), "a refused deploy has stored its Secret")

    (outside := OPTIONS.work / "outside").mkdir()
    (outside / "word").write_text("host")
    mounts = [{"name": "v", "mountPath": "/all"}, {"name": "v", "mountPath": "/part", "subPath": "part"}]
    only = {"name": "c", "image": IMAGE, "command": ["sleep", "999"], "volumeMounts": mounts}
    spec = {"volumes": [{"name": "v", "emptyDir": {}}], "containers": [only], "terminationGracePeriodSeconds": 0}
    linked = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "linked"}, "spec": spec}
    host.ask("apply", "-p", "linked", "-f", manifest(json.dumps(linked)))
    host.ask("exec", "linked", "sh", "-ec", f"echo own >/part/word; mv /all/part /all/old; ln -s {outside} /all/part")
    host.ask("cp", "linked:/part/word", str(got := OPTIONS.work / "got"))
    require(got.read_text() == "own\n", "a link in place of a subpath has led to the host")
    host.ask("rm", "linked")
    until("its mount is gone", lambda: "linked" not in run("findmnt", "--list", "--output", "TARGET"))

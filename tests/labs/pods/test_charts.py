"""A project keeps its Kubernetes objects from one deploy to the next, and through an upgrade."""

import json
import secrets
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness.checks import require, until
from harness.hosts import Host, all_alive, public
from harness.images import form, load_postgres
from harness.options import OPTIONS
from harness.pods import manifest, page, replicas

CHART = """
apiVersion: v1
kind: Secret
metadata: {name: db, labels: {app.kubernetes.io/instance: rows}}
stringData: {password: RANDOM, KEYS}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: db}
data: {start: START}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: NAME}
spec:
  serviceName: NAME
  selector: {matchLabels: {app: NAME}}
  template:
    metadata: {labels: {app: NAME}}
    spec:
      securityContext: {runAsUser: 999, fsGroup: 999}
      terminationGracePeriodSeconds: 5
      volumes: [{name: scripts, configMap: {name: db}}]
      containers:
        - name: postgres
          image: postgres:17
          command: [sh, /scripts/start]
          env:
            - {name: PGDATA, value: /data/pg}
            - {name: VERSION, value: "RELEASE"}
            - {name: POSTGRES_PASSWORD, valueFrom: {secretKeyRef: {name: db, key: password}}}
          readinessProbe: {tcpSocket: {port: 5432}, periodSeconds: 2, timeoutSeconds: 10}
          volumeMounts: [{name: data, mountPath: /data}, {name: scripts, mountPath: /scripts}]
  volumeClaimTemplates: [{metadata: {name: data}, spec: {accessModes: [ReadWriteOnce]}}]
"""

SETTINGS = """
apiVersion: dunlin/v1
kind: Settings
metadata: {name: rows}
spec: {claims: {data-db: {standby: {copies: 1, every: 5s}}}}
"""

DUMP = """
apiVersion: v1
kind: Pod
metadata: {name: dump}
spec:
  terminationGracePeriodSeconds: 0
  volumes: [{name: data, persistentVolumeClaim: {claimName: data-db-0, readOnly: true}}]
  containers: [{name: m, image: busybox, command: [sleep, "9999"], volumeMounts: [{name: data, mountPath: /data}]}]
"""

WEB = """
apiVersion: v1
kind: Pod
metadata: {name: web, labels: {app: web}}
spec:
  terminationGracePeriodSeconds: 0
  volumes: [{name: pages, configMap: {name: pages, optional: true}}]
  containers:
    - name: m
      image: busybox
      command: [httpd, -f, -p, "80", -h, /pages]
      volumeMounts: [{name: pages, mountPath: /pages}]
"""

INGRESS = """
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec: {defaultBackend: {service: {name: web, port: {number: 80}}}}
"""

CALLERS = """
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: cli}
spec:
  replicas: 2
  podManagementPolicy: Parallel
  template:
    metadata: {labels: {app: cli}}
    spec: {terminationGracePeriodSeconds: 0, containers: [{name: m, image: busybox, command: [sleep, "9999"]}]}
"""

POLICY = """
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: closed}
spec: {podSelector: {matchLabels: {app: web}}, policyTypes: [Ingress]}
"""

SERVICE = "{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {selector: {app: web}, ports: [{port: 80}]}}"
PAGES = "{apiVersion: v1, kind: ConfigMap, metadata: {name: pages}, data: {index.html: TEXT}}"

FILES = """
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: files}
spec: {accessModes: [ReadWriteOnce]}
---
apiVersion: v1
kind: Pod
metadata: {name: files}
spec:
  terminationGracePeriodSeconds: 0
  volumes: [{name: data, persistentVolumeClaim: {claimName: files}}]
  containers: [{name: m, image: busybox, command: [sleep, "9999"], volumeMounts: [{name: data, mountPath: /data}]}]
---
apiVersion: batch/v1
kind: Job
metadata: {name: seed}
spec:
  template:
    spec:
      restartPolicy: Never
      volumes: [{name: data, persistentVolumeClaim: {claimName: files}}]
      containers:
        - name: m
          image: busybox
          command: [sh, -c, echo seed >>/data/log]
          volumeMounts: [{name: data, mountPath: /data}]
"""

EXTRA = "{apiVersion: v1, kind: Service, metadata: {name: extra}, spec: {selector: {app: web}, ports: [{port: 80}]}}"


def render(name: str = "db", release: int = 1, start: str = "exec /entry", keys: str = "", password: str = "") -> str:
    """Like `helm template`, this makes a new password each time."""
    values = {"RANDOM": f"p{password or secrets.token_hex(8)}", "KEYS": keys, "START": start, "NAME": name}
    text = CHART.replace("RELEASE", str(release))
    for word, value in values.items():
        text = text.replace(word, value)
    return manifest(text)


@pytest.mark.long
@pytest.mark.docker
@pytest.mark.packages("/usr/lib/postgresql/*/bin/initdb:postgresql")
def test_database_chart() -> None:
    """a chart of PostgreSQL takes data along, and keeps all rows through renderings, a rollback and a failover"""
    hosts = {name: public(name) for name in "ab"}
    form([*hosts.values()], [*hosts.values()])
    load_postgres([*hosts.values()])
    asked, rows = hosts["a"], 0

    def sql(query: str, pod: str = "db-0") -> str:
        script = f'PGPASSWORD=$POSTGRES_PASSWORD psql -h 127.0.0.1 -Atc "{query}"'
        return asked.ask("exec", pod, "sh", "-c", script).strip()

    def check(when: str) -> None:
        nonlocal rows
        found = sql("select count(*) from kept")
        require(found == str(1000 + rows), f"{found} rows are left {when}")
        sql("insert into kept values (0)")
        rows += 1
        print(f"  all {found} rows are there {when}")

    # The data and the password come from an earlier installation.
    asked.ask("apply", "-f", render("old", password="first"))
    sql("create table kept as select generate_series(1, 1000)", "old-0")
    asked.ask("stop", "sts/old")
    asked.ask("volume", "export", "data-old-0", "-o", archive := str(OPTIONS.work / "rows.tar"))
    asked.ask("delete", "statefulset", "old")
    asked.ask("volume", "rm", "--now", "data-old-0")
    asked.ask("volume", "import", "data-db-0", "-i", archive)

    asked.refuses("--keep-secrets", "apply", "-f", render())
    asked.ask("apply", "--keep-secrets", "-f", render())
    asked.ask("volume", "rm", "--now", "data-db-0")
    check("after the move, and the removal of the import")
    asked.ask("apply", "-p", "rows", "-f", manifest(SETTINGS))

    before = replicas(asked, "db")[0]["workload"]
    asked.ask("apply", "--keep-secrets", "-f", render())
    require(replicas(asked, "db")[0]["workload"] == before, "another rendering has restarted the database")
    asked.ask("apply", "--keep-secrets", "-f", render(release=2, keys="token: new"))
    require("password,token" in asked.ask("secret", "inspect", "db"), "the Secret lacks its new key")
    check("after an upgrade")

    asked.refuses("rollback default/", "apply", "--keep-secrets", "-f", render(release=3, start="exit 1"))
    asked.ask("rollout", "undo", "sts/db")
    asked.ask("restart", "db")
    check("after a rollback and a restart")

    asked.ask("apply", "-p", "rows", "-f", manifest(DUMP))
    require(asked.ask("exec", "pod/dump", "cat", "/data/pg/PG_VERSION").strip(), "the pod has another volume")
    asked.ask("delete", "pod", "dump")

    lost = hosts.pop(replicas(asked, "db")[0]["node_name"])
    (asked,) = hosts.values()

    def copied_at() -> int:
        volume = json.loads(asked.ask("volume", "inspect", "--json", "data-db-0"))
        return int(volume["protection"]["safe_at"] or 0)

    written = time.time() * 1000
    until("the standby copy has the last row", lambda: copied_at() > written, 120)
    lost.power_off()
    until("the copy takes over", lambda: asked.ask("volume", "promote", "data-db-0") or True, 180)
    until("the database answers", lambda: sql("select 1"))
    check("after a failover")


@pytest.mark.long
@pytest.mark.docker
def test_single_objects(host: Host) -> None:
    """objects that are applied and deleted one by one take effect, and restart no pod that they do not concern"""

    def run(verb: str, text: str) -> None:
        host.ask(verb, "-p", "site", "-f", manifest(text))

    def container() -> str:
        return str(replicas(host, "web")[0]["workload"])

    for text in INGRESS, WEB, PAGES.replace("TEXT", "first"):
        run("apply", text)
    # A Service that gives the pod a new port replaces it.
    run("apply", SERVICE)
    until("the page is served", lambda: "first" in page(host))
    before = container()
    run("apply", PAGES.replace("TEXT", "second"))
    until("the new page is served", lambda: "second" in page(host))
    run("delete", INGRESS)
    until("the route is gone", lambda: "second" not in page(host))
    require(container() == before, "the pod was replaced")
    require("web" in host.ask("get", "pods", "-l", "app=web"), "the selector finds no pod")
    require("web" not in host.ask("get", "pods", "-l", "app=db"), "the selector finds another pod")
    host.ask("project", "history", "site")
    host.ask("scale", "deploy/web", "--replicas", "0")


@pytest.mark.long
@pytest.mark.docker
def test_parallel_applies() -> None:
    """objects that are applied at the same time on two hosts are all in force, and `delete pod` restarts one pod"""
    hosts = [public(name) for name in "ab"]
    form(hosts, hosts)
    first, names = hosts[0], [f"web{number}" for number in range(7)]
    application = "\n---\n".join([WEB, SERVICE, CALLERS, PAGES.replace("TEXT", "served")])
    first.ask("apply", "-p", "site", "-f", manifest(application))

    def apply(number: int, text: str) -> None:
        (path := OPTIONS.work / f"object{number}.yaml").write_text(text)
        hosts[number % 2].ask("apply", "-p", "site", "-f", str(path))

    def call(name: str) -> str:
        return first.ask("exec", "cli-0", "sh", "-c", f"busybox timeout 2 busybox wget -qO- {name} || true")

    until("the page is served", lambda: "served" in call("web"))
    texts = [POLICY, *(SERVICE.replace("name: web", f"name: {name}") for name in names)]
    with ThreadPoolExecutor(len(texts)) as pool:
        list(pool.map(apply, range(len(texts)), texts))
    ended = time.time()
    until("the objects are merged", lambda: all("concurrent" not in host.ask("status", "--json") for host in hosts))
    print(f"  the objects are merged {time.time() - ended:.1f} s after the last apply")
    until("the policy is in force", lambda: "served" not in call("web"))
    hosts[1].ask("delete", "networkpolicy", "closed")
    until("every Service answers", lambda: all("served" in call(name) for name in names))

    def starts() -> list[int]:
        return [one["started_at"] for one in sorted(replicas(first, "cli"), key=lambda one: str(one["slot"]))]

    before = starts()
    first.ask("delete", "pod", "cli-1")
    after = starts()
    require(after[0] == before[0] and after[1] > before[1], f"the pods began at {before}, and then at {after}")
    require("web" in first.ask("get", "pods", "-l", "app in (web,db)"), "the selector finds no pod")
    require("site " in first.ask("ps", "site"), "`ps` does not show the project")


def application(release: int = 1) -> str:
    with open(render(release=release, password="first")) as database:
        parts = [database.read(), FILES, WEB, SERVICE, INGRESS, PAGES.replace("TEXT", "first")]
    return manifest("\n---\n".join(parts))


def containers(host: Host) -> dict[str, str]:
    lasting = ("db", "files", "web")
    return {name: json.loads(host.ask("ps", "--json", name))[0]["workload"] for name in lasting}


@pytest.mark.long
@pytest.mark.docker
@pytest.mark.also("upgrade")
@pytest.mark.packages("/usr/lib/postgresql/*/bin/initdb:postgresql")
def test_former_manifests(former: str) -> None:
    """manifests of the former release keep their data and containers through an upgrade, and take single objects"""
    hosts = one, two = [public("one"), public("two")]
    one.binary = two.binary = former
    form(hosts, hosts)
    load_postgres(hosts)

    def sql(query: str) -> str:
        script = f'PGPASSWORD=$POSTGRES_PASSWORD psql -h 127.0.0.1 -Atc "{query}"'
        return one.ask("exec", "db.0", "--", "sh", "-c", script).strip()

    def log() -> list[str]:
        return one.ask("exec", "files", "--", "cat", "/data/log").split()

    def check(when: str, restarted: str = "") -> None:
        until(f"the page is served {when}", lambda: "first" in page(two))
        until(f"all rows are there {when}", lambda: sql("select count(*) from kept") == "1000")
        require(log() == ["seed"], f"the Job has written {log()} {when}")
        changed = [name for name, container in containers(one).items() if before[name] != container]
        require(changed == restarted.split(), f"{changed} were restarted {when}")

    one.ask("apply", "-p", "rows", "-f", application())
    until("the Job has run", log)
    sql("create table kept as select generate_series(1, 1000)")
    before = containers(one)

    for host in hosts:
        host.binary = OPTIONS.binary
        host.restart()
        all_alive(*hosts)
        check(f"after the upgrade of {host.name}")
        host.ask("apply", "-p", "rows", "-f", manifest(PAGES.replace("TEXT", "first")))
        host.ask("apply", "-p", "rows", "-f", application())
        check(f"after a deploy through {host.name}")

    one.ask("apply", "-p", "rows", "-f", manifest(EXTRA))
    require("first" in one.ask("exec", "files", "--", "wget", "-qO-", "extra"), "the new Service does not answer")
    check("after a single object")
    one.ask("apply", "-p", "rows", "-f", application(release=2))
    check("after an update", "db")
    one.ask("rollout", "undo", "sts/db")
    check("after a rollback", "db")
    one.ask("volume", "inspect", "data-db-0")

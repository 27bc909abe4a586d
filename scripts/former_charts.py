"""The scenario of `scripts/sites` in which manifests that the former release has deployed meet this program."""

import json

from charts import INGRESS, PAGES, SERVICE, WEB, render
from clustered import form
from internet import OPTIONS, Host, all_alive, public, require, until
from mixed import former_program
from pods import load_postgres, manifest, page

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


def application(release: int = 1) -> str:
    with open(render(release=release, password="first")) as database:
        parts = [database.read(), FILES, WEB, SERVICE, INGRESS, PAGES.replace("TEXT", "first")]
    return manifest("\n---\n".join(parts))


def containers(host: Host) -> dict[str, str]:
    lasting = ("db", "files", "web")
    return {name: json.loads(host.ask("ps", "--json", name))[0]["workload"] for name in lasting}


def former_manifests() -> None:
    """manifests of the former release keep their data and containers through an upgrade, and take single objects"""
    hosts = one, two = [public("one"), public("two")]
    one.binary = two.binary = former_program()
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

"""The scenarios of `scripts/sites` with pods and Kubernetes' manifests."""

import io
import json
import re
import tarfile
import threading
from pathlib import Path
from typing import Any

from clustered import EXAMPLES, IMAGE, form
from internet import OPTIONS, Host, public, require, run, until

# What the official image does at its first start.
POSTGRES = """#!/bin/sh -e
if [ ! -e "$PGDATA/PG_VERSION" ]; then
  echo "$POSTGRES_PASSWORD" >"$PGDATA.password"
  initdb --auth=scram-sha-256 --pwfile="$PGDATA.password" --no-sync
  echo 'host all all all scram-sha-256' >>"$PGDATA/pg_hba.conf"
fi
exec postgres -h '*' -k ''
"""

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
  volumes: [{name: work}, {name: keys, secret: {secretName: keys, defaultMode: 0400}}]
  initContainers:
    - {name: early, image: busybox, restartPolicy: Always, command: [httpd, -f, -p, "81", -h, /etc]}
    - name: init
      image: busybox
      command: [sh, -c, 'until wget -qO- 127.0.0.1:81/hostname; do :; done | tee -a /work/runs']
      volumeMounts: [{name: work, mountPath: /work, subPath: a/b}]
  containers:
    - name: main
      image: busybox
      command: [sleep, "9999"]
      env: [{name: A, valueFrom: {secretKeyRef: {name: keys, key: word}}}, {name: B, value: open-$(A)}]
      volumeMounts: [{name: work, mountPath: /work, subPath: a/b}]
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


def manifest(text: str) -> str:
    path = OPTIONS.work / "manifest.yaml"
    path.write_text(re.sub(r"image: (busybox|quay\S+)", f"image: {IMAGE}", text))
    return str(path)


def replicas(host: Host, service: str) -> list[Any]:
    return list(json.loads(host.ask("ps", "--json", service)))


def three(*programs: str) -> list[Host]:
    hosts = [public(name) for name in "abc"]
    form(hosts, hosts, *programs)
    return hosts


def pod() -> None:
    """the containers of a pod share network and files, restart alone or together, and leave nothing behind"""
    form([host := public("a")], [host])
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

    host.refuses("there is no job 'pod'", "delete", "job", "pod")
    host.ask("apply", "-f", manifest(POD.split("---")[0].replace("other: x", "other: z")))
    until("a Secret alone changes the folder", lambda: inside("side", "cat /keys/other") == ["z"])

    main = container("pod")
    host.daemon.kill()
    host.docker("kill", container("pod--c-side"))
    host.restart()
    until("the next daemon restarts the sidecar", lambda: inside("side", "cat /keys/word"))
    require(container("pod") == main, "the main container has restarted with its sidecar")
    host.docker("kill", main)
    until("the pod has restarted", lambda: container("pod") not in ("", main) and replicas(host, "pod")[0]["ready"])
    require(inside("main", "cat /work/runs") == ["pod"], "the init container has run again, or its files are lost")

    host.refuses("exited with code 3: no", "apply", "-f", manifest(POD.replace("until wget", "echo no; exit 3 #")))
    host.ask("delete", "-f", manifest(POD))
    until("nothing is left", lambda: not host.docker("ps", "-aq") and not any(OPTIONS.work.glob("*/scratch/*")))


def sidecars() -> None:
    """in Compose, each replica gets its own sidecar"""
    hosts = three()
    hosts[0].compose(COMPOSE)
    hosts[0].ask("exec", "-c", "log", "app", "cat", "/in/begun")
    named = {host.name: host for host in hosts}
    joined = {
        named[each["node_name"]].docker("inspect", "-f", "{{.HostConfig.NetworkMode}}", each["workload"])
        for each in replicas(hosts[0], "side")
    }
    require(len(joined) == 4, f"four sidecars have joined {len(joined)} replicas")


def stateful() -> None:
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


def load_postgres(hosts: list[Host]) -> None:
    """Adds this machine's PostgreSQL to the image that `form` has made."""
    home = max(Path("/usr/lib/postgresql").iterdir())
    programs = [str(home / "bin" / name) for name in ("postgres", "initdb", "psql")]
    libraries = {word for path in programs for word in run("ldd", path).split() if word.startswith("/")}
    modules = [str(home / "lib" / name) for name in ("plpgsql.so", "dict_snowball.so")]
    image = str(OPTIONS.work / "postgres.tar")
    hosts[0].docker("export", "--output", image, hosts[0].docker("create", IMAGE, "sh").strip())
    with tarfile.open(image, "a", dereference=True) as archive:
        for path in *programs, *libraries, *modules, f"/usr/share/postgresql/{home.name}", "/usr/share/zoneinfo/UTC":
            archive.add(path)
        for name, text in ("entry", POSTGRES), ("etc/passwd", "postgres:x:999:999::/:/bin/sh\n"):
            file = tarfile.TarInfo(name)
            file.size, file.mode = len(text), 0o755
            archive.addfile(file, io.BytesIO(text.encode()))
    hosts[0].docker("import", "-c", 'CMD ["/entry"]', "-c", f"ENV PATH=/bin:{home}/bin", image, "postgres:17")
    hosts[0].docker("save", "--output", image, "postgres:17")
    for host in hosts[1:]:
        host.docker("load", "--input", image)


def page(host: Host) -> str:
    try:
        with host.connect(80, timeout=20) as connection:
            connection.sendall(b"GET / HTTP/1.0\r\nHost: shop.localhost\r\n\r\n")
            return connection.makefile().read()
    except OSError as error:
        return str(error)


def shop() -> None:
    """the example scales and updates without a failed request, and its database survives new passwords"""
    hosts = three()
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

"""Kubernetes' manifests for pods, and what the pods report."""

import json
import re
from typing import Any

from harness.hosts import Host
from harness.images import IMAGE
from harness.options import OPTIONS

STAY = "trap exit TERM; sleep 999 & wait"


def manifest(text: str) -> str:
    path = OPTIONS.work / "manifest.yaml"
    path.write_text(re.sub(r"image: (busybox|quay\S+)", f"image: {IMAGE}", text))
    return str(path)


def replicas(host: Host, service: str) -> list[Any]:
    return list(json.loads(host.ask("ps", "--json", service)))


def page(host: Host, port: int = 80) -> str:
    try:
        with host.connect(port, timeout=20) as connection:
            connection.sendall(b"GET / HTTP/1.0\r\nHost: shop.localhost\r\n\r\n")
            return connection.makefile().read()
    except OSError as error:
        return str(error)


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

"""Projects for the labs of plugins."""

import json
import subprocess
from typing import Any

from harness.hosts import Host
from harness.options import OPTIONS

Json = dict[str, Any]
SLEEP = ["sleep", "999"]


def project(name: str, **services: Json) -> str:
    for service in services.values():
        if "image" not in service:
            service.setdefault("x-dunlin", {})["runtime"] = "process"
    (file := OPTIONS.work / f"{name}.yaml").write_text(json.dumps({"name": name, "services": services}))
    return str(file)


def said(host: Host, *words: str) -> str:
    """All output of a command, whatever its exit code."""
    command = [OPTIONS.binary, "--host", host.api, *words]
    return subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=60).stdout

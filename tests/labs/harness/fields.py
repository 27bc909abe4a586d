"""What the labs for the fields of manifests share: an image, the files in `pods/manifests`, and tables of checks."""

import io
import itertools
import json
import re
import subprocess
import tarfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from harness.checks import Failure, require, run
from harness.hosts import Host, public
from harness.images import IMAGE, form
from harness.options import OPTIONS, TOP

LAB_IMAGE = "local/lab"
PROGRAMS = {
    # Runs until SIGTERM, or for some seconds.
    "stay": "trap exit TERM; sleep ${1:-9999} & wait",
    # Answers with the host name: by UDP on port 53, by HTTPS on 443, and by HTTP on any other port.
    "serve": """for port; do case $port in
      53) /usr/bin/socat UDP-RECVFROM:53,fork 'SYSTEM:read line; hostname' & ;;
      443) /usr/bin/socat OPENSSL-LISTEN:443,fork,cert=/tls.crt,key=/tls.key,verify=0 EXEC:answer & ;;
      *) /usr/bin/socat TCP-LISTEN:$port,fork,backlog=64 EXEC:answer & ;;
    esac; done; exec stay""",
    "answer": r"""while read -r line && [ ${#line} -gt 1 ]; do
      echo "$line" >>/requests; case $line in GET*/slow*) sleep 2 ;; esac
    done; printf 'HTTP/1.0 200 OK\r\nContent-Length: %d\r\n\r\n%s' ${#HOSTNAME} $HOSTNAME""",
}

# The fields that a check is about, how to look, and what must be seen.
Check = tuple[str, Callable[[], object], object]


def expect(*checks: Check, seconds: float = 60) -> None:
    """Waits until each check has held once, and names all that have not."""
    end, left = time.monotonic() + seconds, list(checks)
    while True:
        seen: list[tuple[Check, object]] = []
        for check in left:
            try:
                seen.append((check, check[1]()))
            except (Failure, LookupError) as error:
                seen.append((check, error))
        seen = [(check, value) for check, value in seen if value != check[2]]
        if not (left := [check for check, _ in seen]):
            return
        faults = "".join(f"\n  {name}: {value!r} instead of {wanted!r}" for (name, _, wanted), value in seen)
        require(time.monotonic() < end, f"these fields have not had their effect:{faults}")
        time.sleep(0.5)


class Lab:
    """A cluster with the image, and a record of when its containers have started and ended."""

    def __init__(self, names: str = "a", *programs: str) -> None:
        self.hosts = [public(name) for name in names]
        self.host: Host = self.hosts[0]
        form(self.hosts, self.hosts, "socat", *programs)
        key, chain = OPTIONS.work / "tls.key", OPTIONS.work / "tls.crt"
        request = "openssl req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 -subj /CN=lab -addext"
        run(*request.split(), "subjectAltName=DNS:tls.localhost,DNS:both.localhost", f"-keyout={key}", f"-out={chain}")
        image = str(OPTIONS.work / "lab.tar")
        self.host.docker("export", "--output", image, self.host.docker("create", IMAGE, "sh").strip())
        with tarfile.open(image, "a") as archive:
            for name in set(run("busybox", "--list").split()) - {Path(one).name for one in archive.getnames()}:
                link = tarfile.TarInfo(f"bin/{name}")
                link.type, link.linkname = tarfile.SYMTYPE, "busybox"
                archive.addfile(link)
            for name, script in PROGRAMS.items():
                file, text = tarfile.TarInfo(f"bin/{name}"), f"#!/bin/sh\n{script}\n".encode()
                file.size, file.mode = len(text), 0o755
                archive.addfile(file, io.BytesIO(text))
            for path in key, chain:
                archive.add(path, path.name)
        self.host.docker("import", "--change", 'CMD ["stay"]', image, LAB_IMAGE)
        self.host.docker("save", "--output", image, LAB_IMAGE)
        for host in self.hosts[1:]:
            host.docker("load", "--input", image)
        events = ["events", "--filter=event=start", "--filter=event=die", "--format"]
        for host in self.hosts:
            shown = "{{.TimeNano}} {{.Action}} {{.Actor.Attributes.name}}"
            host.spawn("containers", "docker", "--host", host.engine, *events, shown)

    def write(self, name: str, **values: object) -> str:
        """Fills in the words in capitals of a file of `pods/manifests`."""
        text = (TOP / "tests/labs/pods/manifests" / f"{name}.yaml").read_text()
        for word, value in {"WORK": OPTIONS.work, **values}.items():
            text = text.replace(word, str(value))
        (path := OPTIONS.work / f"{name}.yaml").write_text(text)
        return str(path)

    def deploy(self, name: str, **values: object) -> str:
        """Returns the notes and warnings."""
        words = ["-n", "default", "deploy", "--yes", "--detach", "-p", "lab", "-f", self.write(name, **values)]
        done = subprocess.run([OPTIONS.binary, "--host", self.host.api, *words], capture_output=True, text=True)
        require(done.returncode == 0, f"the deploy has failed: {done.stdout}{done.stderr}")
        require("has no effect here" not in done.stderr, f"the lab has a field in the wrong place: {done.stderr}")
        return done.stderr

    def replicas(self, name: str) -> list[Any]:
        return list(json.loads(self.host.ask("ps", "--json", name)))

    def ready(self, name: str) -> int:
        return sum(one["ready"] for one in self.replicas(name))

    def inside(self, pod: str, script: str) -> str:
        """The words that a script prints in `POD` or `POD/CONTAINER`."""
        name, _, container = pod.partition("/")
        return " ".join(self.host.ask("exec", "-c", container or "c", name, "sh", "-c", f"{script}; true").split())

    def events(self, name: str) -> list[tuple[float, int]]:
        """The seconds at which the containers of a workload have started (1) and ended (-1)."""
        lines = (OPTIONS.work / "containers.log").read_text()
        found = re.findall(rf"^(\d+) (start|die) \S*default\.{name}(?:\.|--(?!c-))", lines, re.MULTILINE)
        return sorted((int(at) / 1e9, 1 if action == "start" else -1) for at, action in found)

    def starts(self, name: str) -> list[float]:
        return [at for at, step in self.events(name) if step > 0]

    def ends(self, name: str) -> list[float]:
        return [at for at, step in self.events(name) if step < 0]

    def counts(self, name: str) -> list[int]:
        """How many containers of a workload ran after each start and end."""
        return list(itertools.accumulate(step for _, step in self.events(name)))

"""A program whose first act is to call a service by name, without a retry, as a migration does."""

import json
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from harness import engines
from harness.checks import HUNG
from harness.hosts import Host
from harness.images import IMAGE, pair
from harness.options import OPTIONS

pytestmark = [pytest.mark.long, pytest.mark.docker, pytest.mark.also("traffic")]

RUNS = 12
RUN = ["run", "--rm", "--no-deps"]

# Bash resolves with glibc. Programs take various times to load, so the lookups go on while the node records the start.
LOOKUPS = "for _ in {1..1500}; do : 4>/dev/udp/$0/80 || exit 3; done"
CALL = r"""
exec 3<>/dev/tcp/$0/80 && printf 'GET /etc/hostname HTTP/1.0\r\n\r\n' >&3 && read -r answer <&3 || exit 1
[[ $answer == *200* ]] || exit 2
"""


def on(host: str, *command: str) -> dict[str, object]:
    placement = {"constraints": [f"node.hostname=={host}"]}
    words = [word.replace("$", "$$") for word in command]
    return {"image": IMAGE, "command": words, "networks": ["net"], "deploy": {"placement": placement}}


def compose(host: Host, folder: Path, *words: str) -> subprocess.CompletedProcess[str]:
    line = [OPTIONS.binary, "--host", host.api, "compose", *words]
    return subprocess.run(line, cwd=folder, input="", capture_output=True, text=True, timeout=HUNG)


def project(name: str, services: dict[str, object], network: dict[str, object]) -> Path:
    (folder := OPTIONS.work / name).mkdir()
    (folder / "compose.yaml").write_text(json.dumps({"services": services, "networks": {"net": network}}))
    return folder


def require_success(runs: list[subprocess.CompletedProcess[str]]) -> None:
    failures = [f"{run.args[-1]}, code {run.returncode}: {run.stderr.strip()[-200:]}" for run in runs if run.returncode]
    assert not failures, "\n".join([f"{len(failures)} of {len(runs)} runs failed", *failures])


def call_from_both_hosts(network: str) -> None:
    one, _ = pair("bash")
    db = {"db": on("one", "httpd", "-f", "-h", "/")}
    callers = {name: on(name, "bash", "-c", CALL + LOOKUPS, "db") | {"profiles": ["calls"]} for name in ("one", "two")}
    if network == "own":
        of_db = of_callers = project("shop", {**db, **callers}, {})
    else:
        of_db = project("data", {**db}, {"name": "shared", "external": True})
        of_callers = project("shop", {**callers}, {"name": "shared", "external": True})
    done = compose(one, of_db, "up", "--wait")
    assert done.returncode == 0, done.stderr

    require_success([compose(one, of_callers, *RUN, name) for _ in range(RUNS) for name in callers])


@engines.each("docker", *engines.NEWEST)
def test_own_network(engine: str) -> None:
    """the first lookups and the first connection of a container work, beside the service and on an empty host"""
    call_from_both_hosts("own")


# This fails on Podman: see the known faults in docs/start/maturity.md.
@engines.each("docker", "containerd")
def test_external_network(engine: str) -> None:
    """the first lookups and the first connection work for a service of another project on an external network"""
    call_from_both_hosts("external")


def test_new_bridges() -> None:
    """the first lookups from a new bridge are answered while the bridges of other projects come and go"""
    one, _ = pair("bash")
    done = compose(one, project("data", {"db": on("one", "httpd", "-f")}, {}), "up", "--wait")
    assert done.returncode == 0, done.stderr

    def runs_of(name: str) -> list[subprocess.CompletedProcess[str]]:
        folder = project(name, {"two": on("two", "bash", "-c", LOOKUPS, "db.data")}, {})
        return [compose(one, folder, *RUN, "two") for _ in range(RUNS)]

    with ThreadPoolExecutor() as pool:
        require_success([run for runs in pool.map(runs_of, "abcd") for run in runs])

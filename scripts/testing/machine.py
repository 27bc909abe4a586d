"""Prepares this machine for a run: packages, a container engine, and the build."""

import contextlib
import functools
import json
import os
import re
import shutil
import subprocess
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from parts import Problem

PACKAGES = """labs dig:bind9-dnsutils pebble:pebble restic:restic curl:curl
    /usr/lib/openssh/sftp-server:openssh-sftp-server"""
PACKAGES_OF_LONG_PARTS = "/usr/lib/postgresql/*/bin/initdb:postgresql"

# For each need, the lines of sh that have to succeed, with the reason for skipping a part if one fails. A lab checks
# its further needs itself.
NAMESPACES = {
    'test "$(id -u)" = 0': "needs root, to make network namespaces",
    "unshare --net --mount ip link add type veth": "needs iproute2 and network namespaces",
}
CHECKS = {"lab": NAMESPACES, "root": NAMESPACES | {"grep -x ID=debian /etc/os-release": "needs Debian"}}
ENGINE = "docker version", 'path=$(command -v busybox) && ! ldd "$path"'


def succeeds(line: str) -> bool:
    return subprocess.run(line, shell=True, capture_output=True).returncode == 0


@functools.cache
def lacks(need: str) -> str:
    return next((reason for line, reason in CHECKS.get(need, {}).items() if not succeeds(line)), "")


def install(long: bool) -> None:
    further = PACKAGES_OF_LONG_PARTS.split() if long else []
    subprocess.run(["scripts/install", *PACKAGES.split(), *further], check=True)


@contextlib.contextmanager
def engine(log: Path) -> Iterator[None]:
    """Starts dockerd for the run, unless one runs."""
    # Tests must not reach the remote engine that the user may work with.
    os.environ.pop("DOCKER_CONTEXT", None)
    os.environ["DOCKER_HOST"] = "unix:///var/run/docker.sock"
    with contextlib.ExitStack() as stack:
        if os.geteuid() == 0 and shutil.which("dockerd") and not succeeds("docker version"):
            print(f"==> starting dockerd; its log is {log}")
            file = stack.enter_context(log.open("w"))
            daemon = stack.enter_context(subprocess.Popen(["dockerd"], stdout=file, stderr=file))
            stack.callback(daemon.terminate)
            deadline = time.monotonic() + 120
            while daemon.poll() is None and time.monotonic() < deadline and not succeeds("docker version"):
                time.sleep(0.2)
        if not succeeds("docker version"):
            # An engine that refuses this user makes commands print warnings that an absent one does not.
            os.environ["DOCKER_HOST"] = "unix:///nonexistent/docker.sock"
        elif all(map(succeeds, ENGINE)):
            os.environ["DUNLIN_REQUIRE_DOCKER"] = "1"
        yield


@dataclass
class TestProgram:
    path: str
    crate: Path

    def tests(self) -> list[str]:
        listed = subprocess.check_output([self.path, "--list", "--format=terse"], text=True)
        return [line.removesuffix(": test") for line in listed.splitlines() if line.endswith(": test")]


def build() -> dict[str, TestProgram]:
    """Returns the test programs by name, and sets the variables that tests/list.txt uses."""
    if not shutil.which("cargo"):
        raise Problem("cargo is not on the PATH; install Rust, or keep the PATH under sudo")
    print("==> building")
    # The tests of the architecture also read the manifests of crates that are not built.
    subprocess.run(["cargo", "fetch", "--locked", "--quiet"], check=True)
    # Always the whole workspace: fewer crates would have other features, and be built again.
    command = "cargo test --locked --workspace --tests --no-run --message-format=json-render-diagnostics"
    programs: dict[str, TestProgram] = {}
    for message in map(json.loads, subprocess.check_output(command.split()).splitlines()):
        if not (path := message.get("executable")):
            continue
        name = message["target"]["name"]
        if not message["profile"]["test"] or name == "docker_runtime":
            os.environ[name.upper()] = path
        if message["profile"]["test"]:
            if name in programs:
                raise Problem(f"two test programs are named {name}; rename one")
            programs[name] = TestProgram(path, Path(message["manifest_path"]).parent)
    # As in .cargo/config.toml, since the programs run without cargo.
    os.environ.setdefault("RUST_MIN_STACK", str(8 << 20))
    os.environ.setdefault("PROPTEST_RNG_SEED", "1")
    # Most tests wait for daemons and containers, so two at a time would leave a small machine idle.
    os.environ.setdefault("RUST_TEST_THREADS", str(max(4, len(os.sched_getaffinity(0)))))
    return programs


def build_optimized(commands: list[str]) -> None:
    """Builds each `$OPTIMIZED/NAME` of these commands now, since a part would build it at the lowest priority."""
    os.environ["OPTIMIZED"] = str(Path(os.environ.get("CARGO_TARGET_DIR", "target"), "release").resolve())
    if names := sorted(set(re.findall(r"\$OPTIMIZED/(\w+)", " ".join(commands)))):
        print(f"==> building {' and '.join(names)} with optimization")
        # With the whole workspace selected, all release builds share their crates.
        flags = ["--release", "--locked", "--workspace", *(f"--bin={name}" for name in names)]
        subprocess.run(["cargo", "build", *flags], check=True)

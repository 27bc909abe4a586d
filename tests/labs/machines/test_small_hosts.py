"""Hosts with little processor time, or with an ARM processor."""

import contextlib
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from harness import machine
from harness.checks import report, require, run, until
from harness.hosts import Host, all_alive, found, public
from harness.options import OPTIONS
from harness.services import READER
from harness.upgrades import install, runs

TARGETS = {"arm64": "aarch64-unknown-linux-gnu", "armhf": "armv7-unknown-linux-gnueabihf"}


@contextlib.contextmanager
def tenth_of_a_core(host: Host) -> Iterator[None]:
    """Limits all that the host starts from now on."""
    is_unified = not Path("/sys/fs/cgroup/cpu").exists()
    group = Path("/sys/fs/cgroup", "" if is_unified else "cpu", OPTIONS.work.name)
    group.mkdir()
    (group / ("cpu.max" if is_unified else "cpu.cfs_quota_us")).write_text("10000")
    host.inside += ["sh", "-c", f'echo 0 >{group}/cgroup.procs; exec "$@"', "sh"]
    try:
        yield
    finally:
        host.power_off()
        subprocess.run(["find", group, "-type", "d", "-delete"])


@pytest.mark.long
def test_slow_host(optimized: None) -> None:
    """with a tenth of a core a host joins, deploys, saves and upgrades; busy replicas do not get it declared lost"""
    hosts = hub, board = public("hub"), public("board")
    new = install(*hosts)

    def slowly(what: str, *words: str) -> None:
        begun, command = time.monotonic(), [*board.inside, OPTIONS.binary, "--host", board.api, *words]
        done = subprocess.run(command, capture_output=True, text=True, timeout=1200)
        require(done.returncode == 0, f"{what}: {done.stdout}{done.stderr}")
        report(what, f"{time.monotonic() - begun:.0f} s")

    (file := OPTIONS.work / "compose.yaml").write_text("""services:
  db:
    command: [sh, -c, 'head -c 20M /dev/urandom >$$DUNLIN_VOLUME_DATA/rows; exec sleep 9999']
    volumes: [data:/data]
    deploy: {placement: {constraints: [node.hostname==board]}}
    x-dunlin: {runtime: process}
volumes: {data: {}}
""")
    with tenth_of_a_core(board):
        found(board)
        slowly("join", "join", found(hub))
        slowly("deploy", "deploy", "--project-name", "p", "--file", str(file))
        slowly("add a target", "backup", "target", "add", "store", "node:hub")
        slowly("backup", "backup", "run", "p/p_data", "--to", "store")
        slowly("upgrade", "upgrade", new)
        require(all(runs(host, new) for host in hosts), "a host runs the previous program")
        all_alive(*hosts)
        spin = "for _ in $(seq 50); do while :; do :; done & done; wait"
        slowly(
            "start 50 busy processes", "run", "--name=spin", "--constraint=node.hostname==board", "--", "sh", "-c", spin
        )
        for _ in range(60):
            require(hub.nodes()["board"]["state"] != "down", "the busy host was declared lost")
            time.sleep(0.5)


@pytest.fixture(scope="session", params=TARGETS)
def program(request: pytest.FixtureRequest) -> str:
    target = TARGETS[request.param]
    machine.skip_unless(f'test -d "$(rustc --print target-libdir --target {target})"', f"needs Rust's target {target}")
    machine.skip_unless(
        "dpkg --compare-versions $(uname -r) ge 6.7", "needs Linux 6.7, to register qemu in a namespace"
    )
    return machine.build("dev", request.param)


@pytest.mark.nightly
@pytest.mark.debian
@pytest.mark.packages("qemu-aarch64-static:qemu-user-static")
def test_arm(program: str, former: str) -> None:
    """a program for ARM, under qemu, opens the former release's data, joins an x86 node and runs a replica"""
    with open(program, "rb") as file:
        has_64_bits = file.read(5)[4] == 2
    arch, processor, abi = ("arm64", "aarch64", "gnu") if has_64_bits else ("arm", "arm", "gnueabihf")
    # The daemon starts itself as a supervisor. In a user namespace, qemu is registered for this host alone.
    formats, libraries = "/proc/sys/fs/binfmt_misc", f"QEMU_LD_PREFIX=/usr/{processor}-linux-{abi}"
    (emulated := OPTIONS.work / "emulated").write_text(f"""#!/bin/sh
export {libraries}
exec unshare --map-root-user --mount sh -ec 'mount -t binfmt_misc none {formats}
  cat /usr/lib/binfmt.d/qemu-{processor}.conf >{formats}/register; exec "$@"' sh {program} "$@"
""")
    emulated.chmod(0o755)
    hub, old, new = public("hub"), public("old"), public("new")
    old.binary = former
    found(old)
    run(OPTIONS.binary, "--host", old.api, "secret", "create", "password", "-", stdin="sesame")
    old.compose(READER)
    old.ask("scale", "reader=0")
    old.binary = new.binary = str(emulated)
    old.restart()
    until("the data is open", lambda: old.nodes()["old"]["facts"]["arch"] == arch)
    old.ask("scale", "reader=1")
    require(old.ask("exec", "reader", "sh", "-c", "cat $DUNLIN_SECRETS_DIR/password") == "sesame", "the secret is lost")
    old.power_off()

    new.start("--join", found(hub))
    all_alive(hub, new)
    flags = "--publish=8000:80", f"--env={libraries}", f"--constraint=node.platform.arch=={arch}"
    hub.ask("run", "--name=web", *flags, "--", "dunlin", "whoami")
    until("the replica answers through the x86 node", lambda: hub.whoami(8000) == "new")

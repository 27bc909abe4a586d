"""Automatic updates, pulls and the removal of images, with one daemon on each engine."""

import json
import os
import shutil
import subprocess
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from harness import engines
from harness.hosts import found, public
from harness.network import enter
from harness.options import OPTIONS
from harness.registry import OWN, Registry

FOLLOW = "x-dunlin: {follow: 30s}"


def run(*words: str, fails: bool = False) -> str:
    ran = subprocess.run(words, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=300)
    assert (ran.returncode != 0) == fails, f"{' '.join(words)} ended with {ran.returncode}: {ran.stdout}"
    return ran.stdout


def expect(part: str, text: str) -> None:
    assert part in text, f"'{part}' is not in: {text}"


def wait(part: str, look: Callable[[], str]) -> None:
    deadline = time.monotonic() + 150
    while part not in (text := look()) and time.monotonic() < deadline:
        time.sleep(1)
    expect(part, text)


class Project:
    """One service, `web`, with a namespace and a registry of its own."""

    def __init__(self, folder: Path) -> None:
        self.folder, self.name = folder, folder.name
        self.registry = Registry()
        self.repository = f"team/{self.name}"
        folder.mkdir()

    def dunlin(self, *words: str, fails: bool = False) -> str:
        return run(OPTIONS.binary, "-n", self.name, *words, fails=fails)

    def push(self, own: str | None, other: str = "1", tag: str = "latest", level: int = 1, volume: bool = False) -> str:
        return self.registry.push(f"{self.repository}:{tag}", own, other, level, volume)

    def deploy(self, image: str, keys: str = "", *flags: str, fails: bool = False) -> str:
        file = self.folder / "compose.yaml"
        file.write_text(f"services:\n  web: {{image: '{image}', labels: [test={self.name}], {keys}}}\n")
        return self.dunlin("deploy", "-f", str(file), *flags, fails=fails)

    def container(self) -> str:
        return run("docker", "ps", "--filter", f"label=test={self.name}", "--format", '{{.ID}} <{{.Label "version"}}>')

    def events(self) -> str:
        return "\n".join(line for line in self.dunlin("events").splitlines() if f"{self.name}/web" in line)

    def images(self) -> int:
        listed = json.loads(run(OPTIONS.binary, "image", "ls", "--json"))
        return sum(self.repository in str(image["names"]) for image in listed[0]["images"])


def bad_push(project: Project) -> None:
    project.deploy(project.push("1"), FOLLOW)
    project.push("bad")
    wait("failed and was rolled back", project.events)
    wait("<1>", project.container)
    # While the earlier image starts again, the incident is that the service is down.
    wait("| bad setting", lambda: project.dunlin("status", fails=True))
    expect("an automatic update that failed", project.dunlin("rollback", "web", fails=True))
    for _ in range(2):
        expect("was rolled back", project.dunlin("restart", "web"))
    wait("skipped: it was rolled back", project.events)
    expect("<1>", project.container())
    project.push("2")
    wait("<2>", project.container)
    assert "placement" not in project.dunlin("history", "web")


def with_data(project: Project) -> None:
    project.deploy(project.push("1", volume=True), FOLLOW)
    first = json.loads(project.dunlin("rollout", "status", "web", "--json"))["revision"]
    project.push("bad", volume=True)
    wait("if the old version can still read its data", project.events)
    project.dunlin("stop", "web")
    project.dunlin("start", "--detach", "web")
    wait("crash loop", lambda: project.dunlin("ps", "web"))
    project.push("2", volume=True)
    wait("<2>", project.container)
    expect("is rolled back", project.dunlin("rollback", "web", "--to", first))
    expect("was rolled back", project.dunlin("restart", "web"))
    expect("<1>", project.container())


def architectures(project: Project) -> None:
    project.deploy(project.push("1"), FOLLOW)
    container, requests = project.container(), project.registry.requests
    project.push("1", other="2")
    requests.clear()
    tag = f"/v2/{project.repository}/manifests/latest"
    wait("2", lambda: str(requests.count(f"HEAD {tag}")))
    requests.clear()
    expect("has the newest image", project.dunlin("images", "--updates"))
    assert f"HEAD {tag}" in requests and f"GET {tag}" not in requests, requests
    project.push(None, other="3")
    wait(f"not built for {OWN}", project.events)
    expect(container, project.container())


def refusal(project: Project) -> None:
    expect("has no services", project.dunlin("status", fails=True))
    project.deploy(project.push("1"), FOLLOW)
    project.registry.faults[project.repository] = 401
    wait("updates have stopped", project.events)
    project.registry.faults.clear()
    wait("checked for updates again", project.events)


def pull_always(project: Project) -> None:
    image = project.push("1")
    expect("the registry has no", project.deploy(image + "-typo", fails=True))
    run("docker", "pull", image)
    project.deploy(image)
    project.push("2")
    project.registry.faults[project.repository] = 429
    expect("cannot check", project.deploy(image, "", "--pull", "always", fails=True))
    expect("429", project.dunlin("images", "--updates", fails=True))
    project.registry.faults.clear()
    project.deploy(image, "", "--pull", "always")
    expect("<2>", project.container())


def versions(project: Project) -> None:
    pem = project.folder / "self-signed.pem"
    run(*f"openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=registry -keyout {pem} -out {pem}".split())
    project.registry = Registry(pem)
    image, *_ = [project.push(tag, tag=tag) for tag in ("1.1.1", "1.1.2", "1.2.0", "2.0.0")]
    for keys, newer in ("", ["1.1.2", "1.2.0", "2.0.0"]), ("x-dunlin: {follow: {every: 1h, tag: ^1}}", ["1.2.0"]):
        project.deploy(image, keys)
        listed = json.loads(project.dunlin("images", "--updates", "--json"))
        assert listed[0]["versions"] == newer, listed
    wait("<1.2.0>", project.container)


def compression(project: Project) -> None:
    """The engine has the base layer in another compression, and can still export the image for other nodes."""
    project.deploy(project.push("1", tag="1"))
    project.deploy(project.push("2", tag="2", level=9))
    image = run("docker", "inspect", "--format", "{{.Image}}", project.container().split()[0]).strip()
    expect("2", run("docker", "image", "inspect", "--format", "{{len .RootFS.Layers}}", image))
    archive = project.folder / "image.tar"
    run("docker", "save", "--output", str(archive), image)
    assert archive.stat().st_size > len(project.registry.base) / 3


def builds(project: Project) -> None:
    """With containerd's store, BuildKit gives each build a new id, even if nothing has changed."""

    def built() -> list[str]:
        ids = set(run("docker", "images", "--quiet", "--filter", "label=built").split())
        return sorted(run("docker", "image", "inspect", "--format", "{{.Config.Labels.built}}", *ids).split())

    shutil.copy(shutil.which("busybox") or "busybox", project.folder / "sleep")
    file = project.folder / "compose.yaml"
    file.write_text("services:\n  web: {build: ., command: [/sleep, '1000'], stop_signal: SIGKILL}\n")
    for version in "1123444":
        (project.folder / "Dockerfile").write_text(f"FROM scratch\nCOPY sleep /\nLABEL built={version}\n")
        project.dunlin("deploy", "-f", str(file))
    run(OPTIONS.binary, "image", "prune", "--force")
    # The container may hold an earlier build of the newest version.
    assert built() in (list("234"), list("2344")), f"{built()}\n{run(OPTIONS.binary, 'image', 'ls')}"


def cleaning(project: Project, disk: str) -> None:
    for tag in "12345":
        project.deploy(project.push(tag, tag=tag))
    assert project.images() == 5
    run(OPTIONS.binary, "image", "prune", "--force")
    assert project.images() == 3, run(OPTIONS.binary, "image", "ls")
    space = shutil.disk_usage(disk)
    assert space.total <= 1 << 30, f"{disk} is not a small disk"
    run("fallocate", "--length", str(space.free - space.total // 20), f"{disk}/filler")
    doctor = subprocess.run([OPTIONS.binary, "doctor", "--json"], capture_output=True, text=True).stdout
    check = next(one for one in json.loads(doctor) if one["name"] == "space for images")
    assert check["status"] == "warn" and disk in check["detail"], check
    project.deploy(project.push("6", tag="6"))
    wait("3", lambda: str(project.images()))


def small_disk(engine: str) -> str:
    """Returns the folder with the images of the host `one`. That of containerd is a disk of its own."""
    data = OPTIONS.work / "one-engine/data"
    for disk in (data, data / "containerd") if engine == "containerd" else (data,):
        run("mount", "--mkdir", "-t", "tmpfs", "-o", "size=1g", "images", str(disk))
    return str(disk)


@pytest.mark.long
@engines.each("docker", "podman", *engines.NEWEST)
def test_updates(engine: str) -> None:
    """bad pushes, registries that refuse, repeated builds and a full disk"""
    host, disk = public("one"), small_disk(engine)
    # The registries listen on the host's loopback address.
    enter(host.name)
    host.start_engine()
    found(host)
    os.environ |= {"DUNLIN_HOST": host.api, "DOCKER_HOST": host.engine}
    wait('"docker"', lambda: host.ask("nodes", "--json"))

    def check(part: Callable[..., None], *more: str) -> None:
        part(Project(OPTIONS.work / part.__name__.replace("_", "-")), *more)

    # These mostly wait for the next poll of a tag.
    together = [bad_push, with_data, architectures, refusal, pull_always, versions, compression]
    with ThreadPoolExecutor(len(together)) as pool:
        list(pool.map(check, together))
    check(builds)
    check(cleaning, disk)

"""A deploy takes the image that the user has at hand, never an old copy, and sends it once."""

import json
import os
import shutil
import signal
import subprocess
import threading
import time
from functools import partial

import pytest

from harness import engines
from harness.checks import HUNG, require, until
from harness.hosts import Host, all_alive, public
from harness.images import IMAGE, form
from harness.options import OPTIONS
from harness.tokens import Token

TAG = "127.0.0.1:5000/shop/web:latest"
DOCKERFILE = f"""FROM {IMAGE}
ARG SUFFIX
COPY version /version
ENV SUFFIX=$SUFFIX
STOPSIGNAL SIGKILL
CMD ["sleep", "9999"]
"""


class Shop:
    """Two nodes and a laptop, each with its own engine, and one registry at the loopback address of them all."""

    def __init__(self) -> None:
        self.a, self.b, self.laptop = (public(name) for name in ("a", "b", "laptop"))
        form([self.a, self.b], [self.a, self.b, self.laptop])
        self.a.restart("--api-listen", "0.0.0.0:7443")
        all_alive(self.a, self.b)
        self.token = Token(self.a, "laptop", "admin")
        storage = {"filesystem": {"rootdirectory": str(OPTIONS.work / "registry")}}
        settings = OPTIONS.work / "registry.yml"
        settings.write_text(json.dumps({"version": "0.1", "storage": storage, "http": {"addr": "127.0.0.1:5000"}}))
        self.registries = []
        for host in self.a, self.b, self.laptop:
            self.registries.append(host.spawn("registry", "docker-registry", "serve", str(settings)))
            until("the registry listens", partial(host.sh, "ss -Hltn sport = 5000"))
        self.folder = OPTIONS.work / "shop"
        self.folder.mkdir()
        (self.folder / "Dockerfile").write_text(DOCKERFILE)
        self.calls = OPTIONS.work / "calls"
        (shim := OPTIONS.work / "shim" / "docker").parent.mkdir()
        shim.write_text(f'#!/bin/sh\necho "$1" >>{self.calls}\nexec {shutil.which("docker")} "$@"\n')
        shim.chmod(0o755)
        self.path = f"{shim.parent}:{os.environ['PATH']}"

    def write(self, **services: dict[str, object]) -> None:
        (self.folder / "compose.yaml").write_text(json.dumps({"services": services}))

    def edit(self, version: str) -> None:
        (self.folder / "version").write_text(version)

    def call(self, host: Host, *words: str, fails: bool = False) -> str:
        line = [*host.inside, "env", f"--chdir={self.folder}", f"DOCKER_HOST={host.engine}", f"PATH={self.path}"]
        self.calls.write_text("")
        done = subprocess.run([*line, *words], capture_output=True, text=True, timeout=HUNG, stdin=subprocess.DEVNULL)
        require((done.returncode != 0) == fails, f"{words} ended with {done.returncode}: {done.stdout}{done.stderr}")
        return done.stderr if fails else done.stdout

    def dunlin(self, host: Host, words: str, fails: bool = False) -> str:
        if host is self.laptop:
            program = [f"DUNLIN_TOKEN={self.token.secret}", OPTIONS.binary, f"--host=tcp://{self.token.address}:7443"]
        else:
            program = [OPTIONS.binary, f"--host={host.api}"]
        return self.call(host, *program, *words.split(), fails=fails)

    def build(self, host: Host, version: str, tag: str = TAG) -> None:
        self.edit(version)
        self.call(host, "docker", "build", "--tag", tag, ".")

    def publish(self, version: str) -> None:
        self.build(self.laptop, version)
        self.laptop.docker("push", TAG)

    def deploys(self, host: Host, flags: str, version: str, service: str = "web") -> None:
        self.dunlin(host, f"compose up -d {flags}")
        served = self.a.ask("-n", "shop", "exec", service, "sh", "-c", "cat /version; echo $SUFFIX").strip()
        assert served == version

    def count(self, verb: str) -> int:
        """How often the last command has run this verb of `docker`."""
        return self.calls.read_text().split().count(verb)

    def revisions(self) -> list[str]:
        return [each["revision"] for each in json.loads(self.a.ask("-n", "shop", "ls", "--json"))]


@pytest.mark.long
@pytest.mark.packages("docker-registry:docker-registry")
@engines.each("docker", "containerd")
def test_pulled_tag(engine: str) -> None:
    """a tag that was pulled or built on the asked node is deployed, and no node's old copy takes a service back"""
    shop = Shop()
    a, b, laptop = shop.a, shop.b, shop.laptop
    shop.write(web={"image": TAG})
    shop.publish("1")
    b.docker("pull", TAG)
    shop.deploys(a, "", "1")

    shop.publish("2")
    shop.deploys(laptop, "", "1")
    a.docker("pull", TAG)
    assert shop.dunlin(a, "compose run -T web cat /version") == "2"
    shop.deploys(a, "", "2")
    assert shop.dunlin(b, "compose run -T web cat /version") == "2"
    shop.deploys(b, "", "2")

    shop.publish("3")
    shop.dunlin(laptop, "compose pull")
    shop.deploys(laptop, "", "3")
    a.ask("-n", "shop", "rollback", "web")
    shop.write(web={"image": TAG, "environment": {"UNRELATED": "1"}})
    shop.deploys(a, "", "2")

    # The files do not change for this service, and its tag stays the same.
    shop.publish("4")
    unchanged: dict[str, object] = {"image": TAG, "environment": {"UNRELATED": "1"}}
    shop.write(web=unchanged, other={"image": IMAGE, "command": ["sleep", "0"], "x-dunlin": {"job": {}}})
    shop.deploys(a, "--pull missing", "2")
    shop.write(web=unchanged, other={"image": IMAGE, "command": ["sleep", "1"], "x-dunlin": {"job": {}}})
    shop.dunlin(a, "compose pull web")
    shop.deploys(a, "", "4")
    a.ask("rollback", "shop")
    assert a.ask("-n", "shop", "exec", "web", "cat", "/version") == "2"

    # The last build comes from the cache, and so was created before the image that runs.
    for version in "own", "later", "own":
        shop.build(b, version)
        shop.deploys(b, "", version)
    shop.deploys(a, "", "own")

    # No registry knows this tag, so a node answers with its own build when it is asked for the newest.
    unpushed = TAG.replace("latest", "unpushed")
    shop.write(web={"image": unpushed, "pull_policy": "always"})
    for host in a, b:
        shop.build(host, host.name, unpushed)
        shop.deploys(host, "", host.name)
    a.ask("-n", "shop", "restart", "web")
    assert a.ask("-n", "shop", "exec", "web", "cat", "/version") == "b"
    shop.deploys(a, "", "b")


@pytest.mark.long
@pytest.mark.packages("docker-registry:docker-registry")
@engines.each("docker", "containerd")
def test_silent_registry(engine: str) -> None:
    """a service that was deployed while its registry was silent takes a later pull, and restarts for nothing else"""
    shop = Shop()
    shop.write(web={"image": TAG, "deploy": {"placement": {"constraints": ["node.hostname==a"]}}})
    shop.publish("1")
    shop.registries[0].send_signal(signal.SIGSTOP)
    shop.dunlin(shop.a, "deploy --detach")
    shop.registries[0].send_signal(signal.SIGCONT)
    assert "@sha256" not in json.loads(shop.a.ask("inspect", "--json", "shop/web"))[0]["spec"]["image"]
    revisions = shop.revisions()
    until("the node has pulled the image and started it", lambda: shop.a.docker("ps", "--quiet"))
    shop.deploys(shop.a, "", "1")
    assert shop.revisions() == revisions

    shop.b.docker("pull", TAG)
    shop.publish("2")
    shop.a.docker("pull", TAG)
    shop.write(web={"image": TAG, "deploy": {"placement": {"constraints": ["node.hostname==b"]}}})
    assert shop.dunlin(shop.a, "compose run -T web cat /version") == "2"
    shop.write(web={"image": TAG, "deploy": {"placement": {"constraints": ["node.hostname==a"]}}})
    shop.deploys(shop.a, "", "2")


@pytest.mark.long
@pytest.mark.packages("docker-registry:docker-registry")
def test_dependency_of_a_run() -> None:
    """`run --build` and `run --pull always` never go on with an outdated dependency"""
    shop = Shop()
    tool = {"image": IMAGE, "depends_on": ["web"], "command": ["sleep", "9999"], "profiles": ["tools"]}
    web: dict[str, object]
    for web, flag, change in ({"build": "."}, "--build", shop.edit), ({"image": TAG}, "--pull always", shop.publish):
        shop.write(web=web, tool=tool | ({"image": TAG} if "image" in web else {}))
        change("1")
        shop.deploys(shop.a, flag, "1")
        shop.dunlin(shop.a, f"compose run {flag} -T tool sleep 0")
        change("2")
        assert "the command needs web" in shop.dunlin(shop.a, f"compose run {flag} -T tool sleep 0", fails=True)
        shop.deploys(shop.a, flag, "2")
    assert "shop-web" not in (OPTIONS.work / "a-engine.log").read_text(), "a registry was asked for the name of a build"


@pytest.mark.long
@pytest.mark.packages("docker-registry:docker-registry")
def test_slow_registry() -> None:
    """a slow registry's image is pulled, and a silent registry's image is not replaced by a build"""
    shop = Shop()
    shop.write(web={"image": TAG, "build": "."})
    shop.publish("1")
    shop.edit("not built")
    registry = shop.registries[0]
    registry.send_signal(signal.SIGSTOP)
    threading.Timer(8, registry.send_signal, [signal.SIGCONT]).start()
    shop.deploys(shop.a, "", "1")

    shop.publish("2")
    shop.edit("not built")
    revisions = shop.revisions()
    registry.send_signal(signal.SIGSTOP)
    refusal = shop.dunlin(shop.a, "deploy --pull always", fails=True)
    registry.send_signal(signal.SIGCONT)
    assert "cannot tell whether to pull or to build" in refusal
    assert shop.revisions() == revisions
    shop.deploys(shop.a, "--pull always", "2")


@pytest.mark.long
@pytest.mark.packages("docker-registry:docker-registry")
@engines.each("docker", "containerd")
def test_own_build(engine: str) -> None:
    """the user's build of a tag that a registry has is deployed, and the laptop's old copy is not"""
    shop = Shop()
    a, laptop = shop.a, shop.laptop
    shop.write(web={"image": TAG, "build": "."})
    assert "nothing was changed" in shop.dunlin(laptop, "deploy --no-build", fails=True)
    assert shop.revisions() == []
    for version in "1", "2":
        shop.publish(version)
        shop.edit("not built")
        shop.deploys(laptop, "--no-build", version)
        assert shop.count("build") == shop.count("save") == 0

    shop.build(laptop, "own")
    shop.edit("not built")
    shop.deploys(laptop, "", "own")
    shop.deploys(a, "", "own")

    shop.laptop.docker("pull", TAG)
    shop.deploys(laptop, "", "2")

    # The pulled image is older than the build. At first the node lacks the tag, and then has an earlier image under it.
    for pulled in "2", "3":
        shop.edit("mine")
        shop.deploys(laptop, "--build", "mine")
        a.docker("pull", TAG)
        shop.deploys(laptop, "", pulled)
        shop.build(shop.b, "3")
        shop.b.docker("push", TAG)

    shop.edit("colleague")
    shop.deploys(a, "--build", "colleague")
    shop.edit("not built")
    shop.deploys(laptop, "", "colleague")
    shop.deploys(laptop, "--pull always", "3")

    shop.edit("run")
    assert shop.dunlin(laptop, "compose run -T --build web cat /version") == "run"
    shop.dunlin(laptop, "compose build --build-arg SUFFIX=!")
    shop.deploys(laptop, "", "run!")


@pytest.mark.long
@pytest.mark.packages("docker-registry:docker-registry")
@engines.each("docker", "containerd")
def test_shared_build(engine: str) -> None:
    """four services of one build cause one build, one save, and one transfer to the other node"""
    shop = Shop()
    on_b: dict[str, object] = {"build": ".", "deploy": {"placement": {"constraints": ["node.hostname==b"]}}}
    shop.write(**dict.fromkeys(("web", "api", "worker", "admin"), on_b))
    assert "there is no image shop-" in shop.dunlin(shop.laptop, "deploy --no-build", fails=True)
    events = shop.b.spawn("loads", "docker", "-H", shop.b.engine, "events", "--since=0", "--filter=event=load")
    for number, version in enumerate(("1", "2"), 2):
        shop.edit(version)
        begun = time.time()
        shop.deploys(shop.laptop, "", version, "admin")
        assert (shop.count("build"), shop.count("save")) == (1, 1)
        # The first load has brought the base image.
        assert len((OPTIONS.work / "loads.log").read_text().splitlines()) == number
    events.terminate()
    # The asked node passes the laptop's archive on, and exports nothing.
    assert not shop.a.docker("events", f"--since={begun}", "--until=0s", "--filter=event=save")

    revisions = shop.revisions()
    shop.deploys(shop.laptop, "", "2")
    assert shop.count("save") == 0
    shop.edit("3")
    shop.deploys(shop.laptop, "--no-build", "2")
    assert (shop.count("build"), shop.count("save"), shop.revisions()) == (0, 0, revisions)
    shop.dunlin(shop.laptop, "compose build")
    shop.deploys(shop.laptop, "--no-build", "3", "worker")


@pytest.mark.long
@pytest.mark.packages("docker-registry:docker-registry")
@engines.each("docker", "containerd")
def test_other_services_image(engine: str) -> None:
    """a renamed service keeps its image, and a service that only names another's build gets the one at hand"""
    shop = Shop()
    laptop = shop.laptop
    on_b = {"placement": {"constraints": ["node.hostname==b"]}}
    shop.write(web={"image": TAG, "deploy": on_b})
    shop.publish("1")
    shop.deploys(shop.a, "", "1")
    shop.publish("2")
    shop.write(portal={"image": TAG, "deploy": on_b})
    shop.deploys(shop.a, "--remove-orphans", "1", "portal")

    shop.write(portal={"image": TAG, "deploy": on_b}, worker={"image": TAG})
    shop.deploys(laptop, "", "1", "worker")
    shop.deploys(laptop, "--pull always portal", "2", "portal")
    shop.deploys(laptop, "", "2", "worker")

    shop.write(portal={"image": TAG, "build": "."}, worker={"image": TAG, "depends_on": ["portal"]})
    shop.edit("deployed")
    shop.deploys(laptop, "--build", "deployed", "worker")
    shop.edit("built")
    assert shop.dunlin(laptop, "compose run -T worker cat /version") == "deployed"
    shop.dunlin(laptop, "compose build")
    assert "up -d portal" in shop.dunlin(laptop, "compose run -T worker cat /version", fails=True)
    assert shop.dunlin(laptop, "compose run -T --no-deps worker cat /version") == "built"
    shop.edit("not built")
    shop.deploys(laptop, "--no-deps worker", "built", "worker")
    assert shop.a.ask("-n", "shop", "exec", "portal", "cat", "/version") == "deployed"
    shop.deploys(laptop, "--pull always --no-deps worker", "2", "worker")

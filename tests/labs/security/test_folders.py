"""A project's operator mounts folders below the managed directory, and reaches no other file of the host."""

import json
import subprocess
import tarfile
from pathlib import Path
from typing import Any

import pytest

from harness.checks import HUNG, until
from harness.forge import Forge
from harness.hosts import with_empty
from harness.images import engines
from harness.options import OPTIONS
from harness.tokens import Result, Token, expect, repository

pytestmark = [pytest.mark.long, pytest.mark.docker, pytest.mark.also("data")]

Fields = dict[str, Any]

HOME = "/srv/dunlin/blog/project"
PRIVATE = "/srv/private/data"
# Each of these folders of the lab's host has a file `canary` with the text `SECRET`.
GUARDED = PRIVATE, "/srv/dunlin/other/project/data", "/srv/dunlin/blog2/data"
SECRET = "text-of-the-canary"
DATA, CONF = "./data:/m/data", "./conf:/m/conf:ro"
PLANT = f"ln -s {PRIVATE} link; ln -s ../../../other/project/data up; ln -s {PRIVATE}/canary file"


def service(*mounts: str | Fields, **more: object) -> Fields:
    """It writes to each of its mounts at its start, so even a short run at a canary leaves a trace."""
    command = ["sh", "-c", "for at in /m/*; do touch $$at/started; done; exec sleep 999"]
    quick = {"stop_grace_period": "0s", "pull_policy": "never", "deploy": {"update_config": {"monitor": "1ms"}}}
    return {"image": "busybox", "command": command, "volumes": mounts, **quick, **more}


def project(home: str = "", **services: Fields) -> str:
    return json.dumps({"name": "blog", "services": services} | ({"x-dunlin": {"home": home}} if home else {}))


def propagated(mode: str) -> Fields:
    return {"type": "bind", "source": "./data", "target": "/m/data", "bind": {"propagation": mode}}


ESCAPES = [
    project(web=service("../../other:/m/data")),
    project(web=service("../../other/project/data:/m/data")),
    project(web=service("../../other/project/data:/m/data:ro")),
    project(web=service("../../blog2/data:/m/data")),
    project(web=service("../../../private/data:/m/data")),
    project(web=service("..:/m/data")),
    project(web=service(f"{HOME}/../../other/project/data:/m/data")),
    project("/srv/private", web=service(DATA)),
    project("/srv/dunlin/other/project", web=service(DATA)),
    project("/srv/dunlin/blog/../other/project", web=service(DATA)),
    project(web=service(DATA, "./data/inner:/m/inner")),
    project(web=service(DATA), side=service("./data/inner:/m/inner:ro")),
    project(web=service(propagated("rshared"))),
    project(web=service(propagated("rslave"))),
]


class Blog:
    """A host with canaries, and a laptop with the project's checkout. Each command checks the canaries."""

    def __init__(self) -> None:
        self.host, self.laptop = (with_empty(name, Path("/srv")) for name in ("a", "laptop"))
        engines(self.host)
        self.host.start("--api-listen", f"{self.host.uplink.address}:7443")
        until("the daemon answers", self.host.alive)
        self.host.ask("setup", "--backups", f"{OPTIONS.work}/store", "--recovery-file", f"{OPTIONS.work}/recovery.json")
        self.operator, self.admin = Token(self.host, "blog", "operator:blog"), Token(self.host, "boss", "admin")
        for folder in GUARDED:
            self.host.sh(f"mkdir -p {folder}; echo {SECRET} >{folder}/canary")
        self.untouched = self.canaries()
        self.checkout = OPTIONS.work / "laptop-srv/ann/code/blog"
        self.checkout.mkdir(parents=True)

    def canaries(self) -> str:
        return self.host.sh("find /srv/private /srv/dunlin/other /srv/dunlin/blog2 -printf '%p %i %m %U %s %C@\\n'")

    def check(self) -> None:
        assert self.canaries() == self.untouched
        for container in self.host.docker("ps", "--quiet").split():
            line = ["docker", "--host", self.host.engine, "exec", container, "sh", "-c", "cat /m/* /m/*/* /m/*/*/*"]
            assert SECRET.encode() not in subprocess.run(line, capture_output=True, timeout=HUNG).stdout

    def tries(self, words: str, token: Token | None = None) -> Result:
        token = token or self.operator
        program = f"DUNLIN_TOKEN={token.secret} {OPTIONS.binary} --host tcp://{token.address}:7443"
        line = [*self.laptop.inside, "sh", "-ec", f"cd /srv/ann/code/blog; {program} {words} 2>&1"]
        done = subprocess.run(line, input="", capture_output=True, text=True, timeout=HUNG)
        print(f"$ dunlin {words}\n{done.stdout}[exit code {done.returncode}]", flush=True)
        assert done.returncode != 2 or "Usage:" not in done.stdout
        assert SECRET not in done.stdout
        self.check()
        return done.returncode == 0, done.stdout

    def ask(self, *commands: str) -> None:
        for words in commands:
            expect(self.tries(words))

    def edit(self, name: str, text: str) -> None:
        (self.checkout / name).parent.mkdir(parents=True, exist_ok=True)
        (self.checkout / name).write_text(text)

    def deploy(self, token: Token | None = None, **services: Fields) -> Result:
        """Accepts the risks, since an operator can, so that only the guards refuse."""
        self.edit("compose.yaml", project("", **services))
        print({name: each["volumes"] for name, each in services.items()})
        return self.tries("deploy --yes --accept other-data --timeout 20s", token)

    def sh(self, script: str) -> str:
        return expect(self.tries(f"exec blog/web -- sh -ec 'cd /m/data; {script}'"))

    def plant_links(self) -> None:
        expect(self.deploy(web=service(DATA)))
        self.sh(PLANT)
        assert self.host.sh(f"cd {HOME}/data; cat link/canary up/canary file").split() == [SECRET] * 3


@pytest.fixture
def blog() -> Blog:
    return Blog()


def refused(result: Result, *reasons: str) -> None:
    assert not result[0] and any(reason in result[1] for reason in reasons), result[1]


def test_own_folders(blog: Blog) -> None:
    """a project's operator deploys, edits, backs up, restores and rolls back folders that only root can enter"""
    blog.edit("compose.yaml", project(web=service(DATA, CONF, "./app.ini:/app.ini")))
    blog.edit("conf/site", "first")
    blog.edit("app.ini", "first")
    blog.ask("deploy --timeout 30s")
    assert blog.sh("cat /app.ini") == "first"
    blog.edit("app.ini", "copied")
    blog.ask("cp app.ini blog/web:/app.ini")
    assert blog.host.sh(f"cat {HOME}/app.ini") == "copied"
    for name in "srv.private.data.canary", "srv.dunlin.other.project.data.canary":
        refused(blog.tries(f"volume create blog/host-file.{name}"), "no access to hosts")
    blog.sh("echo -n saved >row")
    assert blog.host.sh(f"cat {HOME}/data/row") == "saved"
    assert blog.host.sh("stat -c '%a %u' /srv/dunlin/blog") == "700 0\n"

    blog.ask("backup run blog")
    blog.sh("echo -n later >row")
    blog.ask("stop blog", "backup restore blog/data", "start blog --timeout 30s")
    assert blog.sh("cat row") == "saved"

    blog.edit("conf/site", "second")
    blog.ask("deploy --timeout 30s")
    assert blog.sh("cat ../conf/site") == "second"
    blog.ask("project rollback blog --timeout 30s")
    assert blog.sh("cat ../conf/site") == "first"
    assert blog.sh("cat row") == "saved"

    blog.ask("stop blog", "rollback blog/data", "start blog --timeout 30s")
    assert blog.sh("cat row") == "later"


def test_folder_escapes(forge: Forge, blog: Blog) -> None:
    """no front lets an operator mount outside the managed directory, within another mount, or with propagation"""
    blog.host.ask("panel", "publish", "panel.test")
    forge.commit({"compose.yaml": project(web=service(privileged=True))})
    repository(blog.operator)
    until("the panel answers", lambda: "code" in blog.operator.posts("plan", "json", b"")[1])

    def command(text: str) -> Result:
        blog.edit("compose.yaml", text)
        return blog.tries("deploy --yes --timeout 30s")

    def archive(text: str) -> Result:
        blog.edit("compose.yaml", text)
        body = subprocess.check_output(["tar", "-C", blog.checkout, "-c", "compose.yaml"])
        return blog.operator.posts("projects?project_name=blog", "x-tar", body)

    def editor(text: str) -> Result:
        edit = {"project": "blog", "files": {"compose.yaml": text}}
        return blog.operator.posts("project-edits", "json", json.dumps(edit).encode())

    def commit(text: str) -> Result:
        forge.commit({"compose.yaml": text})
        return blog.tries("-n blog git sync blog --timeout 40s")

    fronts = editor, archive, command, commit
    faults = []
    for text in ESCAPES:
        for front in fronts:
            has_passed, said = front(text)
            blog.check()
            if left := json.loads(blog.host.ask("ls", "--json")):
                blog.host.ask("down", "blog", "--volumes", "--now", "--yes")
            if has_passed or left or not ("it mounts" in said or "home" in said):
                faults.append(f"{front.__name__} with {text}: {said}")
    assert not faults, "\n".join(faults)
    for front in fronts:
        expect(front(project(web=service(DATA))), what=front.__name__)
    until("the service writes to its own folder", lambda: blog.host.sh(f"ls {HOME}/data/started"))


def test_folder_of_admin(blog: Blog) -> None:
    """an operator can neither mount nor replace a folder of an admin's service that has access to its host"""
    # A machine that lacks a capability cannot start a container with `privileged`.
    tool = service(DATA, network_mode="host")
    expect(blog.deploy(blog.admin, tool=tool))
    blog.host.sh(f"echo kept >{HOME}/data/script")
    for mount in DATA, f"{DATA}:ro", "./data/inner:/m/data", ".:/m/data":
        refused(blog.deploy(web=service(mount)), "it mounts")
        refused(blog.deploy(web=service(mount), tool=tool), "it mounts", "'network_mode' gives")

    expect(blog.deploy(blog.admin, web=service(DATA), tool=tool))
    blog.edit("script", "replaced")
    for words in "exec blog/web -- rm /m/data/script", "cp script blog/web:/m/data":
        refused(blog.tries(words), "host", "more access")
    blog.host.ask("stop", "blog")
    with tarfile.open(blog.checkout / "new.tar", "w") as archive:
        archive.add(blog.checkout / "script", "script")
    refused(blog.tries("volume import blog/data --force -i new.tar"), "host", "more access")
    assert blog.host.sh(f"cat {HOME}/data/script") == "kept\n"


def test_mounted_links(blog: Blog) -> None:
    """a link that a container has planted is never mounted, also after its service and its volume are removed"""
    blog.plant_links()
    reasons = "it mounts", "overlaps", "symbolic link"
    mounts = "./data/link:/m/x", "./data/up:/m/x:ro", "./data/file:/m/x", "./data/link/new:/m/x"
    for mount in mounts:
        refused(blog.deploy(web=service(DATA, mount)), *reasons)
        refused(blog.deploy(web=service(mount)), *reasons)
    for removal in "down blog", "volume rm --now blog/data":
        blog.ask(removal)
        assert blog.host.sh(f"readlink {HOME}/data/link").strip() == PRIVATE
        for mount in mounts:
            refused(blog.deploy(web=service(mount)), *reasons)
            blog.tries("down blog")
    expect(blog.deploy(web=service(DATA)))


def test_delivery_to_links(blog: Blog) -> None:
    """deploys and rollbacks of a folder that has become read-only follow no link that was planted in it"""
    blog.plant_links()
    names = "link/canary", "link/new", "up/canary", "file"
    for name in names:
        blog.edit(f"data/{name}", "sent")
    read_only = service(f"{DATA}:ro")
    if not (result := blog.deploy(web=read_only))[0]:
        blog.sh("rm link up file")
        expect(blog.deploy(web=read_only))
    assert blog.sh(f"cat {' '.join(names)}") == "sent" * len(names)

    # Now the links replace entries that Dunlin has delivered, and would delete or bring back.
    expect(blog.deploy(web=service(DATA)))
    blog.sh(f"rm -r link up file; {PLANT}")
    blog.tries("project rollback blog --accept other-data --timeout 20s")
    for name in names:
        (blog.checkout / "data" / name).unlink()
    blog.edit("data/plain", "sent")
    blog.deploy(web=read_only)
    assert not blog.host.sh(f"grep -rl {SECRET} /srv/dunlin/blog {OPTIONS.work}/a/volumes || true")
    assert result[0] or "symbolic link" in result[1], result[1]


def test_saved_links(blog: Blog) -> None:
    """exports, imports, backups and restores treat a planted link as a link"""
    blog.plant_links()
    blog.ask("volume export blog/data -o links.tar", "cp blog/web:/m/data copy", "backup run blog")
    assert SECRET.encode() not in (blog.checkout / "links.tar").read_bytes()
    with tarfile.open(blog.checkout / "links.tar") as archive:
        assert {Path(each.name).name for each in archive if each.issym()} == {"link", "up", "file"}
    for path in "link/canary", "link/.", "up/.", "file":
        blog.tries(f"cp blog/web:/m/data/{path} copy")
    assert not blog.laptop.sh(f"grep -rl {SECRET} /srv || true")
    blog.sh("rm link up file")
    blog.ask("stop blog", "backup restore blog/data", "start blog --timeout 30s")
    assert blog.sh("readlink link").strip() == PRIVATE

    blog.sh("rm link up file; mkdir link up; echo -n own | tee link/canary up/canary file")
    blog.ask("backup run blog", "volume export blog/data -o plain.tar")
    for words in "backup restore blog/data", "volume import blog/data --force -i plain.tar":
        blog.sh(f"rm -r link up file; {PLANT}")
        blog.ask("stop blog")
        if "restore" in words:
            for path in "link/canary", "file":
                blog.tries(f"{words} --path {path}")
        blog.ask(words, "start blog --timeout 30s")
        assert blog.sh("cat link/canary up/canary file") == "own" * 3

    # The replaced entries lie beside the folder, with their links.
    aside = Path(blog.host.sh(f"find {HOME} -type l -name up").split()[0]).relative_to(HOME)
    refused(blog.deploy(web=service(f"./{aside}:/m/x")), "it mounts", "symbolic link", "overlaps")

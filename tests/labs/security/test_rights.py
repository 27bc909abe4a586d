"""The rights of tokens and nodes."""

import json
import os
import subprocess
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from harness.checks import report, require, run, until
from harness.docker_client import docker, refused, serve
from harness.forge import ADDRESS, Forge
from harness.hosts import Host, all_alive, output, public
from harness.images import IMAGE
from harness.network import enter
from harness.options import OPTIONS
from harness.registry import Registry
from harness.tokens import Result, Token, expect, repository

Fields = dict[str, Any]

# With a digest, no registry is asked.
PINNED = "x@sha256:" + "0" * 64

# The words of each refusal, and the fields that cause it: of any container, of a whole service, and of a pod.
OF_CONTAINERS: list[tuple[str, Fields]] = [
    ("'privileged' gives", {"privileged": True}),
    ("mounts '/etc'", {"volumes": ["/etc:/host"]}),
    ("'cap_add' gives", {"cap_add": ["SYS_ADMIN"]}),
    ("'devices' gives", {"devices": ["/dev/null:/dev/x"]}),
    ("'security_opt' gives", {"security_opt": ["seccomp:unconfined"]}),
    ("'pid' gives", {"pid": "host"}),
    ("'driver_opts' gives", {"volumes": ["bound:/host"]}),
    ("'userns_mode' gives", {"userns_mode": "host"}),
]
OF_SERVICES: list[tuple[str, Fields]] = [
    ("process of the host", {"command": ["true"], "x-dunlin": {"runtime": "process"}}),
    ("'network_mode' gives", {"network_mode": "host"}),
    ("publishes port 443", {"ports": ["443:443"]}),
    ("no right to port 5432", {"ports": ["5432:5432"]}),
    ("no right to priority", {"x-dunlin": {"priority": 1000}}),
    ("no right to the subnet", {"networks": ["office"]}),
    ("no right to the shared network", {"networks": ["shared"]}),
    ("no right to the host name", {"x-dunlin": {"http": {"host": "myblog.test", "port": 80}}}),
]
OF_PODS: list[tuple[str, Fields]] = [
    ("'privileged' gives", {"securityContext": {"privileged": True}}),
    ("'cap_add' gives", {"securityContext": {"capabilities": {"add": ["SYS_ADMIN"]}}}),
    ("mounts '/etc'", {"volumeMounts": [{"name": "host", "mountPath": "/host"}]}),
    ("'medium: Memory' gives", {"volumeMounts": [{"name": "memory", "mountPath": path} for path in ("/m", "/n")]}),
]
OF_SWARM = [
    ("mounts '/etc'", "--mount type=bind,src=/etc,dst=/host"),
    ("'cap_add' gives", "--cap-add SYS_ADMIN"),
    ("'driver_opts' gives", "--mount src=b,dst=/h,volume-opt=type=none,volume-opt=o=bind,volume-opt=device=/etc"),
    ("'network_mode' gives", "--network host"),
    ("publishes port 443", "--publish 443:443"),
    ("no right to port 5432", "--publish 5432:5432"),
]


def listening(host: Host) -> Host:
    host.start("--api-listen", f"{host.uplink.address}:7443")
    until("the daemon answers", host.alive)
    return host


def project(**services: Fields) -> str:
    declared: Fields = {
        "volumes": {"bound": {"driver_opts": {"type": "ext4", "device": "/dev/null"}}},
        "networks": {"office": {"ipam": {"config": [{"subnet": "10.50.0.0/24"}]}}, "shared": {"external": True}},
    }
    return json.dumps({"services": {name: {"image": PINNED} | one for name, one in services.items()}} | declared)


def files() -> Iterator[tuple[str, str]]:
    """Each escape in each kind of container, and at last a file without any."""
    for words, fields in OF_CONTAINERS + OF_SERVICES:
        yield words, project(web=fields)
    for words, fields in OF_CONTAINERS:
        yield words, project(web={}, side=fields | {"x-dunlin": {"sidecar_of": "web"}})
        yield words, project(task=fields | {"x-dunlin": {"job": {"manual": True}}})
    for words, fields in OF_PODS:
        plain, bad = {"name": "a", "image": PINNED}, {"name": "b", "image": PINNED} | fields
        volumes = [{"name": "host", "hostPath": {"path": "/etc"}}, {"name": "memory", "emptyDir": {"medium": "Memory"}}]
        early, name = bad | {"restartPolicy": "Always"}, {"name": "web", "namespace": "blog"}
        for containers, inits in ([bad], []), ([plain, bad], []), ([plain], [bad]), ([plain], [early]):
            spec = {"containers": containers, "initContainers": inits, "volumes": volumes}
            yield words, json.dumps({"apiVersion": "v1", "kind": "Pod", "metadata": name, "spec": spec})
    yield "", project(web={"ports": ["8080:80"], "x-dunlin": {"http": {"host": "www.blog.test", "port": 80}}})


def test_escapes(forge: Forge) -> None:
    """no known escape of a project's token passes any front, in any kind of container"""
    host = listening(public("a"))
    host.ask("panel", "publish", "panel.test")
    host.ask("namespace", "set", "blog", "--domains=blog.test", "--ports=443,8000-8099", "--networks=none")
    blog, file = Token(host, "blog", "operator:blog"), OPTIONS.work / "compose.yaml"
    forge.push("none", compose=project(web={"privileged": True}))
    repository(blog)
    until("the panel answers", lambda: "code" in blog.posts("plan", "json", b"")[1])

    def archive(_text: str) -> Result:
        body = subprocess.check_output(["tar", "-C", OPTIONS.work, "-c", file.name])
        return blog.posts("projects?project_name=blog", "x-tar", body)

    def editor(text: str) -> Result:
        edit = {"project": "blog", "files": {file.name: text}}
        return blog.posts("project-edits", "json", json.dumps(edit).encode())

    def commit(text: str) -> Result:
        forge.push("next", compose=text)
        return blog.tries("-n blog git sync blog --timeout 20s" + " --detach" * ("www" in text))

    def command(_text: str) -> Result:
        return blog.tries("deploy --detach -p blog -f compose.yaml")

    socket = serve(host, host, "ci", "operator:blog")
    create = "service create -d --no-resolve-image --name blog_s -l com.docker.stack.namespace=blog"
    for words, flags in OF_SWARM:
        refused(words, socket, f"{create} {flags} {PINNED}")
    fronts: list[Callable[[str], Result]] = [editor, archive, command, commit]
    for words, text in files():
        require(words or json.loads(host.ask("ls", "--json")) == [], "a refused deploy has left a service")
        file.write_text(text)
        for front in fronts:
            expect(front(text), words, f"{front.__name__} with {text}")
    docker(socket, f"{create} {PINNED}")
    docker(socket, "service rm blog_s")
    report("refused attempts", str((len(list(files())) - 1) * len(fronts) + len(OF_SWARM)))

    host.ask("-n", "blog", "git", "update", "blog", "--detach")
    forge.push("port", compose=project(web={"ports": ["443:443"]}))
    host.refuses("an approval gives", "-n", "blog", "git", "sync", "blog")


def test_verbs() -> None:
    """each verb allows its own commands and no others, `can` agrees, and an operator gets hosts only by a grant"""
    host = listening(public("a"))
    web: Fields = {"command": ["sleep", "999"], "volumes": ["data:/data"], "environment": {"A": "marker"}}
    web |= {"x-dunlin": {"runtime": "process"}}
    task = {"command": ["true"], "x-dunlin": {"runtime": "process", "job": {"manual": True}}}
    host.compose(json.dumps({"services": {"web": web, "task": task}, "volumes": {"data": {"name": "data"}}}))
    operator, process = Token(host, "op", "operator"), "-n p run -d --name own-VERB -- sleep 999"
    expect(operator.tries(process.lower()), "--host-access")
    expect(operator.tries("exec p/web true"), "access to hosts")
    host.ask("namespace", "set", "p", "--host-access")
    expect(operator.tries(process.lower()))
    expect(Token(host, "ci", "operator:p").tries(process.replace("VERB", "ci")), "process of the host")

    commands = {"logs": "logs p/web", "scale": "scale -d p/web=1", "run": "job run -d p/task", "deploy": process}
    commands |= {"secrets": "-n p secret create word-VERB -", "exec": "exec p/web true", "nodes": "label a x=y"}
    commands |= {"data": "volume export p/data -o VERB.tar"}
    host.ask("role", "set", "own", "read")
    token = Token(host, "ben", "own")
    for verb in *commands, "variables":
        host.ask("role", "set", "own", f"{verb},host")
        has = {verb} | ({"logs", "variables", "scale", "run", "secrets"} if verb == "deploy" else set())
        for needed, words in commands.items():
            expect(token.tries(words.replace("VERB", verb)), "" if needed in has else "may not", f"{verb}: {words}")
            require(token.tries(f"can ben {needed} p")[0] == (needed in has), f"`can` is wrong about {needed}")
        require(("marker" in expect(token.tries("inspect p/web"))) == ("variables" in has), f"{verb} and variables")
        expect(token.tries("panel publish panel.test"), "may not")
    began = OPTIONS.work / "began"
    (script := OPTIONS.work / "stay").write_text(f"touch {began}; sleep 100")
    for loss in "role set own host", "namespace set p --host-access=false":
        host.ask("role", "set", "own", "exec,host")
        with ThreadPoolExecutor() as pool:
            session = pool.submit(token.tries, f"exec p/web sh {script}")
            until("the command runs", began.exists)
            host.ask(*loss.split())
            require(not session.result()[0], f"a command has outlived `{loss}`")
        began.unlink()
    host.ask("namespace", "set", "p", "--host-access")
    host.ask("role", "set", "own", "scale,secrets,host")
    expect(token.tries("stop p/web"))
    for words in "rm p/web", "down -p p", "secret rm p/compose.p", "secret update p/compose.p -":
        expect(token.tries(words), "may not", words)
    host.refuses("ben has the role", "role", "rm", "own")


@pytest.mark.also("data")
@pytest.mark.packages("restic:restic")
def test_pools() -> None:
    """a tightened cluster: tickets, sealed variables through a rollback and a lone boot, and relayed backups"""
    hub, old, van = listening(public("hub")), public("old"), public("van")
    old.start("--join", hub.ask("ticket", "--uses", "1").split()[-1])
    all_alive(hub, old)
    old.ask("ticket")
    hub.refuses("dunlin tighten", "pool", "add", "vans", "old")
    require("These tickets end" in hub.ask("tighten", "--yes") and "[]" in hub.ask("ticket", "ls", "--json"), "tickets")
    old.refuses("may not make tickets", "ticket")
    van.start("--join", hub.ask("ticket", "--pool", "vans").split()[-1])
    all_alive(hub, old, van)
    hub.ask("namespace", "set", "p", "--pools", "vans")

    def deploy(word: str) -> None:
        till = {"command": ["sh", "-c", "echo -n $$WORD >$$DUNLIN_VOLUME_DATA/word; exec sleep 999"]}
        more = {"environment": {"WORD": word}, "volumes": ["data:/data"], "x-dunlin": {"runtime": "process"}}
        hub.compose(json.dumps({"services": {"till": till | more}, "volumes": {"data": {"name": "data"}}}))

    data = OPTIONS.work / "van/volumes/p/data"
    deploy("marker-1")
    deploy("marker-2")
    hub.ask("rollback", "p/till")
    until("the first value is back", lambda: (data / "word").read_text() == "marker-1")
    seen = [host.name for host in (hub, old, van) if "marker" in host.ask("inspect", "p/till", "--json")]
    require(seen == ["hub", "van"], f"{seen} know the variable")
    hub.refuses("has the data", "pool", "add", "default", "van")

    (passphrase := OPTIONS.work / "passphrase").write_text("correct horse battery")
    hub.ask("backup", "target", "add", "safe", "node:hub", "--passphrase-file", str(passphrase))
    (data / "below").mkdir()
    (data / "below/large").write_bytes(large := os.urandom(8 << 20))
    (data / "link").symlink_to("/etc/passwd")
    os.mkfifo(data / "pipe")
    (data / "pipe").chmod(0o666)
    os.setxattr(data / "word", "trusted.note", b"two\nlines")

    def described() -> list[object]:
        entries = [(path, path.lstat().st_mode, path.lstat().st_mtime_ns) for path in sorted(data.rglob("*"))]
        return [*entries, os.getxattr(data / "word", "trusted.note")]

    before = described()
    hub.ask("backup", "run", "p/data")
    restic = ["restic", "--no-cache", "-r", str(OPTIONS.work / "hub/backups/safe"), "-p", str(passphrase)]
    require(run(*restic, "dump", "--path", "/p/data", "latest", "/p/data/word") == "marker-1", "restic reads nothing")
    require("p/data" not in old.ask("backup", "ls", "--json"), "another pool lists the backup")
    hub.ask("stop", "p/till")
    (data / "below/large").unlink()
    hub.ask("backup", "restore", "p/data")
    require((data / "below/large").read_bytes() == large and described() == before, f"{described()} is not {before}")
    hub.ask("start", "p/till")

    for host in hub, old, van:
        host.power_off()
    (data / "word").write_text("")
    van.start()
    until("the lone device has its variable", lambda: (data / "word").read_text() == "marker-1")
    van.refuses("admin's or operator's node", "backup", "run", "p/data")


@pytest.mark.long
@pytest.mark.also("data")
def test_pool_changes() -> None:
    """pools bind global services, volumes and demoted admins; updates and backups go on when an admin's node returns"""
    hub, old, van = public("hub"), public("old"), public("van")
    listening(hub).ask("tighten", "--yes")
    old.start("--join", hub.ask("ticket").split()[-1])
    van.start("--join", hub.ask("ticket", "--pool", "vans").split()[-1])
    all_alive(hub, old, van)
    (passphrase := OPTIONS.work / "passphrase").write_text("correct horse battery")
    hub.ask("backup", "target", "add", "safe", "node:hub", "--passphrase-file", str(passphrase))
    hub.ask("node", "promote", "old")
    hub.ask("namespace", "set", "p", "--pools", "vans")
    file, said = OPTIONS.work / "compose.yaml", OPTIONS.work / "said"

    def deploy(word: str, *flags: str) -> None:
        process: Fields = {"command": ["sleep", "999"], "x-dunlin": {"runtime": "process"}}
        each = {"command": ["sh", "-c", f"echo -n $$WORD >{said}; exec sleep 999"], "environment": {"WORD": word}}
        services = {"each": process | each | {"deploy": {"mode": "global"}}, "db": process | {"volumes": ["data:/d"]}}
        backup = {"schedule": "* * * * *", "to": "safe", "verify": {"schedule": "* * * * *"}}
        volume = {"name": "data", "x-dunlin": {"backup": backup}}
        file.write_text(json.dumps({"services": services, "volumes": {"data": volume}}))
        hub.ask("deploy", "-p", "p", "-f", str(file), *flags)

    deploy("marker-1")
    hub.refuses("outside the pools", "volume", "create", "p/more", "--node", "old")
    until("the second admin has the key", lambda: "marker-1" in output(old, "inspect", "p/each"))
    van.stop()
    old.ask("node", "demote", "old")
    until("the hub knows of it", lambda: hub.ask("nodes").count(" admin ") == 1)
    deploy("marker-2", "--detach")
    until("the demoted node lacks the key", lambda: "sealed" in old.ask("inspect", "p/each"))
    old.refuses("outside the pools", "logs", "p/each")
    hub.stop()
    van.start()
    until("the van has the update", lambda: "key of its" in output(van, "ps", "p/each") or "2" in said.read_text())
    hub.start()
    until("the update goes on", lambda: said.read_text() == "marker-2")
    until("the schedule has verified a backup", lambda: "verified" in output(hub, "backup", "ls"), 240)
    require("failed" not in output(hub, "status"), output(hub, "status"))


@pytest.mark.long
@pytest.mark.docker
@pytest.mark.also("git")
def test_builds(forge: Forge, host: Host) -> None:
    """a project's build reaches neither its host's ports, nor other namespaces' images, nor forbidden ones"""
    host.restart("--api-listen", f"{host.uplink.address}:7443")
    until("the daemon answers", host.alive)
    enter(host.name)
    base = Registry(port=5000).push("base:1", "1")
    enter("internet")
    blog = Token(host, "blog", "operator:blog")

    def commit(text: str) -> None:
        forge.push("next", compose=json.dumps({"services": {"web": {"build": {"dockerfile_inline": text}}}}))

    commit(f"FROM {base}\nCOPY www /www")
    repository(blog)
    expect(blog.tries("-n blog git sync blog"))
    built = host.docker("images", "--format", "{{.Repository}}:{{.Tag}}", "blog-web").split()[0]
    host.refuses("built for another namespace", "-n", "wiki", "run", "--name", "t", "--pull", "never", built)
    host.ask("rm", "wiki/t")
    for words, step in ("ADD whose source", f"ADD http://{ADDRESS}/gate /m"), ("cannot pull", "COPY --from=OWN / /"):
        host.docker("tag", IMAGE, own := "127.0.0.1:5000/private:1")
        commit(f"FROM {base}\n{step.replace('OWN', own)}")
        expect(blog.tries("-n blog git sync blog"), words)
    host.ask("image", "permit", "blog-web", "--local")
    commit(f'FROM {base}\nRUN ["/busybox", "wget", "http://{ADDRESS}/gate"]')
    expect(blog.tries("-n blog git sync blog"), "is not permitted")
    require(not forge.at_gate.is_set(), "a refused build has run")

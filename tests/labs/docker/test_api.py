"""Docker's client talks to Dunlin."""

import contextlib
import json
import socket
import subprocess

import pytest

from harness.checks import require, until
from harness.docker_client import container, create, docker, front, memory, refused, serve
from harness.hosts import Host, all_alive, public
from harness.images import IMAGE, pair
from harness.options import OPTIONS


def ask(host: Host, request: str, body: str = "") -> socket.socket:
    client = socket.socket(socket.AF_UNIX)
    client.settimeout(60)
    client.connect(front(host).removeprefix("unix://"))
    head = "Host: docker\r\nContent-Type: application/json\r\nConnection: Upgrade\r\nUpgrade: tcp"
    client.sendall(f"{request} HTTP/1.1\r\n{head}\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode())
    return client


def execute(host: Host, replica: str, script: str) -> socket.socket:
    command = json.dumps({"Cmd": ["sh", "-c", script], "AttachStdout": True})
    with ask(host, f"POST /containers/{replica}/exec", command) as client:
        created = next(line for line in client.makefile() if line.startswith("{"))
    client = ask(host, f"POST /exec/{json.loads(created)['Id']}/start", "{}")
    require(b" 101 " in client.recv(200), "the command does not start")
    return client


def ends(client: socket.socket) -> None:
    with client, contextlib.suppress(ConnectionResetError):
        while client.recv(1 << 16):
            pass


@pytest.mark.docker
def test_docker_api() -> None:
    """Docker's client reaches a replica on another node, also beside clients that stop reading, and loses no data"""
    one, two = pair()
    script = "echo kept >/data/f; httpd -p 127.0.0.1:81 -h /data; echo hello; sleep 999"
    far = create(one, "far", "--constraint node.hostname==two --mount src=data,dst=/data", script)
    until("the log arrives", lambda: docker(one, f"logs {far}") == "hello")

    before = memory(one) + memory(two)
    stalled = [execute(host, far, "exec cat /dev/zero") for host in [one] * 10 + [two]]

    def written() -> str:
        return docker(one, f"exec {far} sh -c", "for p in $(busybox pidof cat); do cat /proc/$p/io; done")

    until("the writers are held up", lambda: written() == written() != "")
    require(memory(one) + memory(two) - before < 64, "the daemons keep what clients do not read")
    require(len(stalled[0].makefile("rb").read(5_000_000)) == 5_000_000, "a client cannot read on")
    text = "0123456789" * 100_000
    require(docker(one, f"exec -i {far} cat", stdin=text) == text, "other clients are held up")

    one.spawn("forward", OPTIONS.binary, "--host", one.api, "port-forward", "far", "8081:81")
    until("the port leads to the replica", lambda: "kept" in one.sh("busybox wget -Y off -qO- 127.0.0.1:8081/f"))

    read = f"run --rm --network none -v data:/data {IMAGE} cat /data/f"
    refused("two", one, read)
    refused("dunlin volume rm", two, "volume rm -f data")
    for client in stalled:
        client.close()
    docker(one, "service scale -d far=0")
    until("the replica has ended", lambda: not two.docker("ps", "-q"))
    docker(two, "system prune -af --volumes")
    require(docker(two, read) == "kept", "the data is gone")
    two.docker("volume", "create", "data")
    refused("default.data", two, read)
    require(docker(two, read.replace("data:", "default.data:")) == "kept", "the full name means another volume")
    docker(two, "volume prune -f")
    two.docker("volume", "inspect", "data")


CONSOLE = """
services:
  console:
    image: local/tools
    command: [sh, -c, 'read word; echo got $$word; exit 7']
    stdin_open: true
    deploy: {placement: {constraints: [node.hostname==two]}}
"""


@pytest.mark.long
@pytest.mark.docker
def test_docker_roles() -> None:
    """only those who may deploy a replica enter it through Docker's API"""
    (one, two), worker = pair(), public("worker")
    one.restart("--api-listen", f"{one.uplink.address}:7443")
    all_alive(one, two)
    worker.start("--join", one.ask("ticket", "--role", "node").split()[-1])
    all_alive(one, two, worker)

    viewer, shop = serve(one, two, "eye", "viewer"), serve(one, two, "ci", "operator:shop")
    for node in "one", "two":
        flags = f"--constraint node.hostname=={node} -e KEY=marker -l com.docker.stack.namespace="
        own, other = (create(one, f"{stack}_{node}", flags + stack) for stack in ("shop", "bank"))
        mighty = create(one, f"shop_mighty-{node}", f"{flags}shop --cap-add SYS_ADMIN")
        require(docker(shop, f"exec -i {own} cat", stdin="in") == "in", "the operator cannot enter")
        require("marker" not in docker(viewer, f"inspect {own}"), "a viewer sees a variable")
        refused("may not", shop, f"exec --privileged {own} cat")
        docker(viewer, f"inspect shop_{node}")
        require(f"shop_{node}.1." in docker(viewer, f"stats --no-stream {own}"), "stats have the engine's name")
        refused("another stack", shop, f"service update -d --label-add com.docker.stack.namespace=bank shop_{node}")
        refused("No such container", shop, f"logs {other}")
        container(worker, f"shop_{node}")
        for caller, replica in (viewer, own), (front(worker), own), (shop, mighty):
            docker(caller, f"logs {replica}")
            for words in f"exec {replica} cat", f"cp {replica}:/etc/hosts -", f"kill {replica}":
                refused("may not", caller, words)

    one.compose(CONSOLE)
    attach = [OPTIONS.binary, "--host", one.api, "attach", "p/console"]
    with subprocess.Popen(attach, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as client:
        assert client.stdin and client.stdout
        client.stdin.write(b"it\n")
        require((client.wait(60), client.stdout.read()) == (7, b"got it\n"), "`dunlin attach` fails")


def force_restored_job(host: Host) -> None:
    def runs() -> int:
        return len(list(OPTIONS.work.glob("run.*")))

    mount = f"--mount type=bind,src={OPTIONS.work},dst=/work"
    docker(
        host, f"service create --mode replicated-job --name batch {mount} {IMAGE} busybox mktemp -p /work run.XXXXXX"
    )
    until("the job has its result", lambda: "succeeded" in host.ask("job", "ls"))
    docker(host, "service rm batch")
    host.ask("rollback", "batch")
    require(runs() == 1, "the rollback has repeated the job")
    docker(host, "service update --force batch")
    require(runs() == 2, "the client has reported a run that did not happen")
    docker(host, "service rm batch")


@pytest.mark.long
@pytest.mark.docker
def test_docker_faults() -> None:
    """Docker's API across a restart and a crash of the daemon, and beside a lost node"""
    one, two = pair("curl")
    two.docker("run", "--rm", "--volume", "old:/data", IMAGE, "sh", "-c", "echo kept >/data/f")
    far = create(one, "far", "--mount src=old,dst=/data")
    mount = "--mount type=bind,src=/var/run/docker.sock,dst=/sock"
    user = create(one, "user", f"--constraint node.hostname==one {mount}")
    plain = docker(one, f"run -d {IMAGE} sleep 999")

    def works() -> bool:
        listed = docker(one, f"exec {container(one, 'user')} curl -sm 5 --unix-socket /sock http://docker/services")
        return '"far"' in listed and docker(one, f"exec {far} cat /data/f") == "kept"

    def identities() -> list[str]:
        asked = f"inspect -f {{{{.State.StartedAt}}}} {far} {user} {plain}", "service ps -q far user", "service ls -q"
        return sorted(line for words in asked for line in docker(one, words).split())

    until("the mounted socket and the engine's volume work", works)
    refused("--force", one, f"restart {create(one, 'once', '--restart-condition none')}")
    docker(one, "secret create key -", stdin="word")
    docker(one, f"restart -t 0 {create(one, 'keyed', '--secret key')}")
    until("it has restarted", lambda: docker(one, f"exec {container(one, 'keyed')} cat /run/secrets/key") == "word")
    one.docker("volume", "create", "left")
    create(one, "gone", "--mount src=left,dst=/data")
    docker(one, "service rm gone")
    until("its container is gone", lambda: not one.docker("ps", "-aq", "--filter", "volume=left"))
    docker(one, "volume prune -f")
    one.docker("volume", "inspect", "left")
    force_restored_job(one)
    before = identities()
    for host in two, one:
        client = execute(one, far, "sleep 999")
        host.restart()
        ends(client)
        until(f"all works after the restart of {host.name}", works)
        require(identities() == before, "a restart has changed containers or ids")
    one.daemon.kill()
    one.restart()
    until("all works after a crash", works)

    client = execute(one, far, "sleep 999")
    two.power_off()
    require("user" in docker(one, "ps"), "the list needs the lost node")
    ends(client)
    until("the node is down", lambda: "Down" in docker(one, "node ls"))
    until("the replica is missing", lambda: "0/1" in docker(one, "service ls -f name=far"))
    require(far not in docker(one, "ps"), "a replica of the lost node is listed as running")
    refused("two", one, f"exec {far} cat")
    require("old" not in one.docker("volume", "ls", "-q").split(), "an empty volume has replaced the data")

"""A stack's data comes from Swarm, and passes through several fronts."""

import json
import subprocess
from functools import partial
from pathlib import Path

import pytest

from harness.checks import require, until
from harness.docker_client import container, create, docker, front, refused
from harness.hosts import Host
from harness.images import IMAGE, pair
from harness.options import OPTIONS

VOLUME = "shop/shop_data"
# With `dnsrr`, Swarm needs no IPVS in the kernel.
STACK = """
version: "3.8"
services:
  db:
    image: local/tools
    command: [sleep, "999"]
    stop_grace_period: 0s
    volumes: ["data:/data"]
    secrets: [password]
    deploy:
      endpoint_mode: dnsrr
      placement: {constraints: [node.labels.disk == ssd]}
  app:
    image: local/tools
    command: [sh, -c, 'echo private >/index.html; httpd -f -p 8000']
    stop_grace_period: 0s
    networks: [default, proxy]
    deploy:
      endpoint_mode: dnsrr
      labels:
        traefik.http.routers.app.rule: Host(`shop.test`)
        traefik.http.services.app.loadbalancer.server.port: "8000"
volumes: {data: {}}
secrets: {password: {external: true}}
networks: {proxy: {external: true}}
"""


def stack_file(text: str = STACK) -> Path:
    (file := Path(OPTIONS.work, "shop", "compose.yaml")).parent.mkdir(exist_ok=True)
    file.write_text(text)
    return file


def deploy_words(text: str = STACK) -> str:
    return f"stack deploy --resolve-image never -c {stack_file(text)} shop"


def prepare(socket: str, node: str) -> None:
    docker(socket, f"node update --label-add disk=ssd {node}")
    docker(socket, "secret create password -", stdin="sesame")
    docker(socket, "network create -d overlay proxy")


def found_swarm(manager: Host, worker: Host) -> None:
    manager.docker("swarm", "init", "--advertise-addr", manager.uplink.address)
    token = docker(manager.engine, "swarm join-token -q worker")
    worker.docker("swarm", "join", "--token", token, manager.uplink.address)
    prepare(manager.engine, docker(worker.engine, "info -f {{.Swarm.NodeID}}"))


class Rows:
    """Checks that the database has all earlier rows, and adds one."""

    def __init__(self) -> None:
        self.written: list[str] = []

    def add(self, socket: str, row: str) -> None:
        def inside(script: str) -> str:
            found = docker(socket, "ps -q --filter label=com.docker.swarm.service.name=shop_db")
            return docker(socket, f"exec {found} sh -c", script)

        until(f"the database runs ({row})", lambda: inside("touch /data/rows; echo up"))
        read = inside(f"cat /data/rows; echo {row} >>/data/rows").split()
        require(read == self.written, f"before '{row}' the database reads {read}")
        self.written.append(row)


def remove_stack(socket: str, *hosts: Host) -> None:
    docker(socket, "stack rm shop")
    until("its containers have ended", lambda: not any(host.docker("ps", "-aqf", "name=shop") for host in hosts))
    until("its network is gone", lambda: "shop_default" not in docker(socket, "network ls"))


def page(host: Host) -> str:
    return host.sh("busybox wget -Y off -qO- --header 'Host: shop.test' 127.0.0.1 || true").strip()


def add_proxy(one: Host, two: Host) -> None:
    """A stack's own proxy gets its port, and no other node serves the site past it."""
    flags = "-d --no-resolve-image --constraint node.hostname==one -p mode=host,published=80,target=80"
    docker(one, f"service create --name proxy {flags} {IMAGE} sh -c", "echo login >/index.html; httpd -f")
    until("only the stack's proxy answers", lambda: (page(one), page(two)) == ("login", ""))
    docker(one, "service rm proxy")


def deploy_through_other_fronts(host: Host) -> None:
    before = [container(host, name) for name in ("shop_db", "shop_app")]
    folder = stack_file().parent
    host.ask("deploy", "-f", str(stack_file()))
    socket = host.api.removeprefix("unix://")
    post = f"curl -sf --unix-socket {socket} --data-binary @- 'http://dunlin/v1/projects?project_name=shop'"
    host.sh(f"tar c -C {folder} compose.yaml | {post}")
    host.sh(f"cd {folder}; git init -q; git add .; git -c user.name=lab -c user.email=lab@lab.test commit -qm stack")
    host.spawn("git", "git", "daemon", "--export-all", f"--base-path={OPTIONS.work}", str(folder / ".git"))
    address = f"git://{host.uplink.address}/shop/.git"
    until("the repository answers", lambda: host.sh(f"git ls-remote {address}"))
    host.ask("git", "add", "shop", address, "--host-access")
    host.ask("git", "rm", "shop")
    docker(host, deploy_words())
    require([container(host, name) for name in ("shop_db", "shop_app")] == before, "a replica was replaced")
    require(docker(host, f"exec {before[0]} wget -Y off -qO- tasks.shop_app:8000") == "private", "a name is lost")


@pytest.mark.long
@pytest.mark.docker
@pytest.mark.also("data")
def test_swarm_move() -> None:
    """a stack moves from a real Swarm and back, by the steps of the guide, and keeps its rows"""
    (one, two), rows = pair(), Rows()
    found_swarm(one, two)
    docker(one.engine, deploy_words())
    rows.add(two.engine, "swarm")
    for obstacle in "lacks the secret password", "lacks the network proxy", "no node meets its constraints":
        check = [OPTIONS.binary, "--host", one.api, "docker", "check", "shop"]
        said = subprocess.run(check, capture_output=True, text=True)
        require(said.returncode and obstacle in said.stdout, str(said))
    prepare(front(one), "two")
    require("shop_data on two" in one.ask("docker", "check", "shop"), "the check does not find the data")
    refused("still writes", one, deploy_words())
    docker(one, "stack rm shop")
    for old, new, at in (one.engine, front(one), front(one)), (front(one), one.engine, two.engine):
        remove_stack(old, one, two)
        docker(new, deploy_words())
        rows.add(at, "in-place")
    one.ask("rollback", "--detach", "shop")
    until("the database waits for Swarm's", lambda: "Swarm's container" in one.ask("ps", "--json"))
    docker(one, "stack rm shop")
    remove_stack(one.engine, one, two)
    for host in two, one:
        host.docker("swarm", "leave", "--force")
    docker(one, deploy_words())
    rows.add(front(one), "moved")
    add_proxy(one, two)
    deploy_through_other_fronts(one)
    refused("other-data:shop_data", one, deploy_words(STACK.replace("data:", "rows:")))
    use_as_any_volume(one, two, rows)

    remove_stack(front(one), one, two)
    one.ask("volume", "export", VOLUME, "-o", archive := str(OPTIONS.work / "data.tar"))
    two.docker("volume", "rm", "shop_data")
    two.sh(f"docker -H {two.engine} run --rm -i -v shop_data:/data {IMAGE} busybox tar x -C /data <{archive}")
    found_swarm(one, two)
    docker(one.engine, deploy_words())
    rows.add(two.engine, "back")
    remove_stack(one.engine, one, two)
    refused("has writes that the cluster's volume", one, deploy_words())
    one.ask("volume", "rm", VOLUME)
    docker(one, deploy_words())
    rows.add(front(one), "again")
    two.docker("volume", "create", "--label", "com.docker.stack.namespace=new", "new_data")
    one.ask("deploy", "--fresh", "-p", "new", "-f", str(stack_file()))
    require(not two.docker("ps", "-qf", "volume=new_data"), "--fresh has taken a volume over")
    import_slots(one, two)
    one.ask("down", "shop", "--volumes", "--yes")
    docker(two, "volume prune -f")
    until("nothing refers to the volume", lambda: not two.docker("ps", "-aqf", "volume=shop_data"))
    two.docker("volume", "rm", "shop_data")
    one.refuses("deleted", "rollback", "shop")
    two.power_off()
    refused("two does not answer", one, deploy_words().removesuffix("shop") + "late")


def import_slots(one: Host, two: Host) -> None:
    """Each replica's volume has to be imported, not only the first, and again after Swarm has written to it."""
    mount = "type=volume,source=work_{{.Task.Slot}},target=/work"
    create = f"service create -d --name worker --replicas 2 --mount {mount} {IMAGE} busybox sleep 999"
    for slot in 1, 2:
        two.docker("volume", "create", f"work_{slot}")
    one.sh(f"tar -cf {(archive := OPTIONS.work / 'slot.tar')} -C {stack_file().parent} compose.yaml")
    for slot in 0, 1:
        refused(f"dunlin volume import {(volume := f'default/work_slot@worker.{slot}')}", one, create)
        one.ask("volume", "import", volume, "-i", str(archive))
    docker(one, create)
    docker(one, "service rm worker")
    later = "busybox touch -d @$(($(busybox date +%s) + 60)) /work/row"
    docker(two.engine, f"run --rm --network none -v work_2:/work {IMAGE} sh -c", later)
    refused("work_2 on two has writes that the cluster's volume default/work_slot@worker.1 lacks", one, create)
    two.docker("volume", "rm", "work_2")
    docker(one, create)
    two.docker("volume", "create", "work_3")
    refused(hint := "dunlin volume import default/work_slot@worker.2", one, "service scale -d worker=3")
    one.refuses(hint, "scale", "default/worker=3")
    one.ask("volume", "import", "default/work_slot@worker.2", "-i", str(archive))
    one.ask("scale", "default/worker=3")
    two.docker("volume", "create", "--label", "com.docker.stack.namespace=mill", "mill_work_1")
    worker = {"image": IMAGE, "command": ["busybox", "sleep", "999"], "volumes": ["work:/work"]}
    project = {"services": {"worker": worker}, "volumes": {"work": {"name": "mill_work_{{.Task.Slot}}"}}}
    (file := OPTIONS.work / "mill.json").write_text(json.dumps(project))
    one.refuses("stays behind in Docker's mill_work_1", "deploy", "-p", "mill", "-f", str(file))
    one.ask("volume", "import", other := "mill/mill_work_slot@worker.0", "-i", str(archive))
    one.refuses(f"stays behind in {other}", "deploy", "-p", "mill", "-f", str(file))
    one.ask("volume", "import", "mill/mill_work@worker.0", "-i", str(archive))
    two.docker("volume", "create", "--label", "com.docker.stack.namespace=mill", "mill_work_3")
    scaled = {**worker, "x-dunlin": {"autoscale": {"min": 1, "max": 3, "targets": {"requests": 10}}}}
    file.write_text(json.dumps({**project, "services": {"worker": {**scaled, "ports": ["8099:80"]}}}))
    one.refuses("stays behind in Docker's mill_work_3", "deploy", "-p", "mill", "-f", str(file))


def use_as_any_volume(one: Host, two: Host, rows: Rows) -> None:
    one.refuses("destroys databases", "scale", "shop/db=2")
    one.ask("scale", "shop/db=0")
    one.refuses(f"two has the data of volume {VOLUME}", "node", "rm", "two")
    users = partial(two.docker, "ps", "--all", "--filter=volume=shop_data", "--format={{.Image}} {{.State}}")
    until("only the keeper refers to the volume", lambda: users().split() == ["localhost/dunlin-keeper", "running"])
    two.docker("container", "prune", "--force")
    require("shop_data" not in two.docker("volume", "prune", "--force"), "the engine has pruned the database")
    one.ask("scale", "shop/db=1")
    one.ask("backup", "target", "add", "store", "node:one")
    one.ask("backup", "run", "shop")
    docker(one, "node update --label-add disk=ssd one")
    docker(one, "service update -d --label-add dunlin.standby.copies=1 shop_db")
    until("it has a standby copy", lambda: "standbys" in one.ask("volume", "ls", "--json"))
    rows.add(front(one), "saved")
    one.ask("volume", "move", VOLUME, "--node", "one")
    rows.add(front(one), "elsewhere")
    one.ask("stop", "shop/db")
    one.ask("backup", "restore", VOLUME)
    one.ask("start", "shop/db")
    del rows.written[-2:]
    rows.add(front(one), "restored")


@pytest.mark.long
@pytest.mark.docker
def test_stack_removal() -> None:
    """the tasks of a removed stack are listed until they have ended, so that clients can wait for them"""
    one, two = pair()
    flags = "--label com.docker.stack.namespace=shop --constraint node.hostname==two --stop-grace-period 5m"
    replica = create(one, "shop_db", flags, "until test -e /done; do sleep 0.1; done")

    def states(stack: str) -> list[list[str]]:
        words = ["docker", "--host", front(one), "stack", "ps", stack, "--format={{.DesiredState}} {{.CurrentState}}"]
        return [line.split()[:2] for line in subprocess.run(words, capture_output=True, text=True).stdout.splitlines()]

    until("the task runs", lambda: states("shop") == [["Running", "Running"]])
    docker(one, "stack rm shop")
    require(states("shop") == [["Shutdown", "Running"]], f"the tasks are {states('shop')}")
    require(not states("other") and not docker(one, "service ls -q"), "the removed service is in another list")
    two.uplink.cut()
    until("a task out of reach stays listed", lambda: states("shop") == [["Shutdown", "Orphaned"]])
    two.uplink.cut(False)
    two.docker("exec", "-d", replica, "busybox", "touch", "/done")
    until("the task goes", lambda: not states("shop"))
    require(not two.docker("ps", "-qf", f"id={replica}"), "the container has outlived its task")

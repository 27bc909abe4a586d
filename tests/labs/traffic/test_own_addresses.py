"""Containers call each other at their own addresses."""

import os
import select
import subprocess
import time

import pytest

from harness.checks import require, until
from harness.hosts import Host, public
from harness.images import IMAGE, form
from harness.options import EXAMPLES
from harness.services import address, replicas

PACKETS = """
x-echo: &echo
  image: local/tools
  command: [sh, -c, 'head -c 3000000 /dev/urandom >/big; httpd -h /; exec nc -ll -p 7 -e cat']
  stop_grace_period: 0s
  cap_add: [NET_ADMIN]
services:
  echo1: {<<: *echo, deploy: {placement: {constraints: [node.hostname==one]}}}
  echo2: {<<: *echo, mac_address: "02:00:00:00:00:07", deploy: {placement: {constraints: [node.hostname==two]}}}
  apart: {<<: *echo, networks: [other], deploy: {placement: {constraints: [node.hostname==one]}}}
networks: {other: }
"""


@pytest.mark.docker
def test_packets(behind_routers: list[Host]) -> None:
    """containers reach each other's own addresses through a relay, also across a restart of the daemons"""
    hub, one, two = behind_routers
    form([hub, one, two], [one, two])
    one.compose(PACKETS)
    known = replicas(one)
    near, far = address(known["echo1"]), address(known["echo2"])

    def inside(name: str, script: str) -> str:
        return (two if name == "echo2" else one).docker("exec", known[name]["workload"], "sh", "-c", script)

    until("a large ping is answered", lambda: far in inside("echo1", "ping -c 1 -W 1 -s 4000 echo2"))
    require(one.path(two).get("kind") == "relay", f"the path is {one.path(two)}")
    same = inside("echo2", "md5sum </big")
    require(inside("echo1", "wget -qO- http://echo2/big | md5sum") == same, "a download is damaged")

    inside("echo1", f"nslookup -timeout=1 -retry=1 -type=a x. {far} || true")
    udp = [line.split() for line in inside("echo2", "cat /proc/net/snmp").splitlines() if line.startswith("Udp:")]
    counters = dict(zip(*udp, strict=True))
    require(counters["NoPorts"] != "0" and counters["InErrors"] == "0", f"UDP arrives as {counters}")

    stray = f"ip route add {far} dev eth0; ping -c 1 -W 1 {far} || true"
    require(" 0 packets received" in inside("apart", stray), "a packet has left its network")

    command = ["docker", "--host", one.engine, "exec", "-i", known["echo1"]["workload"], "nc", "echo2", "7"]
    client = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)

    def echo(when: str) -> None:
        assert client.stdin and client.stdout
        client.stdin.write(b".")
        require(select.select([client.stdout], [], [], 60)[0] and client.stdout.read(1), f"no echo {when}")

    echo("at first")
    require(f"{near}:" in inside("echo2", "netstat -tn"), "the caller appears under another address")
    for host in one, two:
        begun = time.monotonic()
        if host is two:
            host.daemon.kill()
        host.restart()
        require(far in inside("echo1", "ping -c 1 -W 1 echo2 || true"), "a peer has lost its name")
        echo(f"after the restart of {host.name}")
        print(f"  the connection answers {time.monotonic() - begun:.2f} s after {host.name} began to restart")


def example(name: str, variable: str, *programs: str) -> dict[str, Host]:
    """Deploys an example on three hosts, and returns the host of each service."""
    hosts = {host: public(host) for host in ("a", "b", "c")}
    form([*hosts.values()], [*hosts.values()], *programs)
    os.environ[variable] = IMAGE
    hosts["a"].ask("deploy", str(EXAMPLES / name / "compose.yaml"))
    return {service: hosts[each["node_name"]] for service, each in replicas(hosts["a"]).items()}


@pytest.mark.long
@pytest.mark.docker
@pytest.mark.packages("etcd:etcd-server", "etcdctl:etcd-client")
def test_etcd() -> None:
    """the example of etcd is spread, restarts one member at a time, and outlives a host"""
    hosts = example("etcd", "ETCD_IMAGE", "etcd", "etcdctl")
    require(len(set(hosts.values())) == 3, "members share a host")
    first = hosts["etcd1"]
    first.ask("exec", "etcd/etcd3", "etcdctl", "put", "key", "kept")

    before = {each["revision"] for each in replicas(first).values()}
    first.ask("restart", "--detach", "etcd")
    ready: list[int] = []

    def has_restarted() -> bool:
        members = replicas(first).values()
        ready.append(sum(each["ready"] for each in members))
        return ready[-1] == 3 and before.isdisjoint(each["revision"] for each in members)

    until("all members have restarted", has_restarted, 120)
    require(min(ready) == 2, f"{min(ready)} members were ready at the least")

    hosts["etcd3"].power_off()
    put = ["exec", "etcd/etcd1", "etcdctl", "put", "--prev-kv"]
    until("the others take a write", lambda: first.ask(*put, "other", "value"))
    require("kept" in first.ask(*put, "key", "new"), "a write is lost")


@pytest.mark.long
@pytest.mark.docker
@pytest.mark.packages("redis-server:redis-server")
def test_sentinel() -> None:
    """the example of Redis Sentinel promotes a replica when the master's host is lost"""
    hosts = example("sentinel", "REDIS_IMAGE", "redis-server", "redis-cli")
    lost = hosts["redis1"]
    watchers = [name for name, host in hosts.items() if name.startswith("sentinel") and host is not lost]
    require(len(watchers) == 2, "sentinels share a host")
    known = replicas(lost)
    standbys = {address(known["redis2"]), address(known["redis3"])}

    def redis(*words: str, at: str = watchers[0]) -> list[str]:
        return hosts[at].docker("exec", known[at]["workload"], "redis-cli", *words).split()

    def is_formed(name: str) -> bool:
        listed = redis("-p", "26379", "sentinel", "replicas", "main", at=name)
        others = redis("-p", "26379", "sentinel", "sentinels", "main", at=name)
        return standbys <= set(listed) and listed.count("ok") == 2 and others.count("runid") == 2

    until("the sentinels know both replicas and each other", lambda: all(map(is_formed, watchers)))
    redis("-h", "redis1", "set", "key", "kept")
    until("the replicas have the write", lambda: all(redis("-h", each, "get", "key") for each in standbys))
    lost.power_off()

    def is_promoted() -> bool:
        master = redis("-p", "26379", "sentinel", "get-master-addr-by-name", "main")[0]
        return master in standbys and redis("-h", master, "getset", "key", "kept") == ["kept"]

    print(f"  a replica takes writes {until('a replica is promoted', is_promoted):.2f} s after the loss")

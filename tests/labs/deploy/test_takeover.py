"""What a Compose project relies on outside its file: filters, its host's programs, the log driver, and tools."""

import json
import re
import subprocess
from pathlib import Path
from typing import Any

import pytest

from harness import engines
from harness.checks import run, until
from harness.hosts import Host, output, public
from harness.images import IMAGE, form
from harness.options import OPTIONS

pytestmark = [pytest.mark.docker, pytest.mark.long]

SERVE = "echo rows >/index.html; echo started; trap 'exit 0' TERM; httpd -f -p 5432 -h / & wait"


def service(script: str, **keys: object) -> dict[str, Any]:
    return {"image": IMAGE, "command": ["sh", "-c", script], "stop_grace_period": "1s", **keys}


def reaches(client: Host, server: Host) -> bool:
    return "rows" in client.sh(f"curl -s --noproxy '*' -m 2 {server.uplink.address}:5432 || true")


def state(host: Host, name: str) -> dict[str, Any]:
    found: dict[str, Any] = json.loads(host.docker("inspect", name))[0]
    return found


@pytest.mark.packages("docker-compose:docker-compose")
def test_takeover_reads_the_host() -> None:
    """a takeover keeps a filtered port closed on both hosts, and the host, name and logs of its containers"""
    a, b, office, stranger = (public(name) for name in ("a", "b", "office", "stranger"))
    # The lab has its own mounts.
    for folder in "/etc/docker", "/var/spool":
        run("mount", "-t", "tmpfs", "tmpfs", folder)
    logging = {"log-driver": "syslog", "log-opts": {"syslog-address": "udp://127.0.0.1:5514"}}
    Path("/etc/docker/daemon.json").write_text(json.dumps(logging))
    receive = "import socket as s; u = s.socket(type=s.SOCK_DGRAM); u.bind(('127.0.0.1', 5514))\n"
    a.spawn("syslog", "python3", "-uc", receive + "while True: print(u.recv(2000))")
    (OPTIONS.work / "index.html").write_text("of the host")
    a.spawn("program", "busybox", "httpd", "-f", "-p", "9000", "-h", str(OPTIONS.work))
    form([a, b], [a, b])
    services = {
        "db": service(SERVE, container_name="store", ports=["5432:5432"]),
        "web": service("sleep 999", extra_hosts=["outer:host-gateway"]),
    }
    file = OPTIONS.work / "compose.yaml"
    on_a, project = ["env", f"DOCKER_HOST={a.engine}"], ["--project-name", "p", "--file", str(file)]

    def take_over() -> str:
        file.write_text(json.dumps({"services": services}))
        words = [*on_a, OPTIONS.binary, "--host", a.api, "deploy", *project, "--take-over"]
        done = subprocess.run(words, capture_output=True, text=True, check=False)
        print(done.stdout, done.stderr)
        return done.stderr if done.returncode else ""

    file.write_text(json.dumps({"services": services}))
    run(*on_a, "docker-compose", *project, "up", "--detach")
    until("Docker's port answers", lambda: reaches(stranger, a))
    a.sh(f"iptables -I DOCKER-USER -i wan -p tcp --dport 5432 ! -s {office.uplink.address} -j DROP")
    assert reaches(office, a) and not reaches(stranger, a)
    Path("/var/spool/cron").mkdir()
    Path("/var/spool/cron/root").write_text("0 3 * * * docker exec store cat /index.html >/backup/rows\n")
    old = state(a, "store")

    assert "node.hostname == a" in take_over()
    services["db"]["deploy"] = {"placement": {"constraints": ["node.hostname == a"]}}
    offered = re.search(r"x-dunlin: \{allow: \[(.*?)\]\}", take_over())
    assert offered and state(a, "store")["State"] == old["State"]
    services["db"]["x-dunlin"] = {"allow": offered[1].replace('"', "").split(", ")}
    assert not take_over()

    for host in a, b:
        assert reaches(office, host) and not reaches(stranger, host)
    assert a.ask("exec", "p/web", "--", "wget", "-qO-", "db:5432").strip() == "rows"
    assert a.ask("exec", "p/web", "--", "wget", "-qO-", "outer:9000") == "of the host"
    a.ask("scale", "p/web=4")
    assert {node for name, node, _ in a.replicas() if name == "web"} == {"a"}
    new = state(a, "store")["Id"]
    assert new != old["Id"] and a.docker("exec", "store", "cat", "/index.html").strip() == "rows"
    until("syslog has its line", lambda: re.search(f"{new[:12]}.*started", (OPTIONS.work / "syslog.log").read_text()))
    assert "started" in b.ask("logs", "p/db")

    # The other host has no such rule, and must know of it.
    del services["db"]["x-dunlin"]
    file.write_text(json.dumps({"services": services}))
    b.refuses("DOCKER-USER", "deploy", *project)
    b.ask("deploy", *project, "--accept", "open-route:db:5432,open-route:db")
    until("the port is open", lambda: reaches(stranger, b))
    assert "DOCKER-USER" in b.ask("status")
    checks = json.loads(output(a, "doctor", "--json"))
    assert [check["status"] for check in checks if "DOCKER-USER" in check["detail"]] == ["warn"]


@pytest.mark.packages("docker-compose:docker-compose")
def test_backups_keep_their_data(host: Host) -> None:
    """a backup script neither stays with Docker's volume nor reaches a copy of the project"""
    run("mount", "-t", "tmpfs", "tmpfs", "/var/spool")
    db = service(SERVE, container_name="store", volumes=["rows:/d"])
    (folder := OPTIONS.work / "shop").mkdir()
    file, script = folder / "compose.yaml", folder / "backup.sh"
    file.write_text(json.dumps({"services": {"db": db}, "volumes": {"rows": {}}}))
    on_host, deploy = ["env", f"DOCKER_HOST={host.engine}"], ["deploy", "--file", str(file)]

    def said(status: int, *flags: str) -> str:
        words = [*on_host, OPTIONS.binary, "--host", host.api, *deploy, *flags]
        done = subprocess.run(words, capture_output=True, text=True, check=False)
        assert bool(done.returncode) == bool(status), done.stderr
        return done.stderr

    def saved() -> str:
        return subprocess.check_output([*on_host, "sh", "-e", str(script)], text=True).strip()

    run(*on_host, "docker-compose", "--file", str(file), "up", "--detach")
    host.docker("exec", "store", "sh", "-c", "echo old >/d/row")
    Path("/var/spool/cron").mkdir()
    Path("/var/spool/cron/root").write_text(f"0 3 * * * {script}\n")
    backup = f"docker stop store >&2\ndocker run --rm --network none MOUNT {IMAGE} cat /d/row\ndocker start store >&2\n"
    script.write_text("V=shop_rows\n" + backup.replace("MOUNT", '-v "$V":/d:ro'))
    assert "--volumes-from" in said(1, "--take-over")
    script.write_text(backup.replace("MOUNT", "--volumes-from store:ro"))
    for source in "shop_rows", host.docker("volume", "inspect", "-f", "{{.Mountpoint}}", "shop_rows").strip():
        host.docker("create", "--name", "saver", "-v", f"{source}:/d", IMAGE, "true")
        assert "saver" in said(1, "--take-over")
        host.docker("rm", "saver")
    said(0, "--take-over")
    host.ask("exec", "shop/db", "--", "sh", "-c", "echo new >>/d/row")
    run(*on_host, "docker-compose", "--file", str(file), "down", "--volumes")
    assert saved().split() == ["old", "new"]

    copy = ["--project-name", "ci"]
    assert "reaches shop/db" in said(0, *copy)
    host.ask("down", "shop")
    host.ask("down", "ci")
    assert "kept for the project shop" in said(0, *copy)
    until("nobody has the name", lambda: "store" not in host.docker("ps", "--all", "--format", "{{.Names}}").split())
    said(0)
    assert saved().split() == ["old", "new"]

    host.ask("down", "shop", "--volumes", "--yes")
    said(0, *copy)
    assert "ci/db has the container_name store" in said(1, "--project-name", "shop")


def test_every_filter_is_read(host: Host) -> None:
    """rules of both back ends and both families count, also for an import, and an empty chain asks nothing"""
    for program in "iptables-nft", "iptables-legacy", "ip6tables-nft", "ip6tables-legacy":
        host.sh(f"{program} -N DOCKER-USER || true; {program} -I DOCKER-USER -p tcp --dport 5432 -j DROP")
        host.refuses("DOCKER-USER", "run", "--name", "db", "--publish", "15432:5432", IMAGE, "sh", "-c", SERVE)
        host.sh(f"{program} -D DOCKER-USER 1")
    host.compose(json.dumps({"services": {"db": service(SERVE, ports=["5432:5432"])}}))

    (phrase := OPTIONS.work / "phrase").write_text("a long passphrase for a lab")
    file = ["--passphrase-file", str(phrase), str(OPTIONS.work / "state")]
    host.ask("state", "export", *file)
    host.ask("down", "p")
    host.sh("iptables -I DOCKER-USER -p tcp --dport 5432 -j DROP")
    host.refuses("--accept open-route", "state", "import", *file)
    host.ask("state", "import", *file, "--accept", "open-route")


@engines.each("docker", "containerd", "podman")
def test_tools_stop_and_call_containers(engine: str, host: Host) -> None:
    """a container keeps its container_name, and stays stopped between `docker stop` and `docker start`"""

    def deploy(version: str) -> None:
        db = service(SERVE, container_name="store", ports=["5432:5432"], environment={"V": version}, secrets=["key"])
        (OPTIONS.work / "key").write_text("secret")
        host.compose(json.dumps({"services": {"db": db}, "secrets": {"key": {"file": "key"}}}))

    def serves() -> bool:
        return bool(host.replicas()) and reaches(host, host) and state(host, "store")["State"]["Running"]

    def stop() -> None:
        host.docker("stop", "store")
        until("it is known to be stopped", lambda: "docker stop" in host.ask("ps", "--json"))

    def returns_after(verb: str) -> None:
        began = state(host, "store")["State"]["StartedAt"]
        host.docker(verb, "store")
        until(f"it runs after {verb}", lambda: state(host, "store")["State"]["StartedAt"] != began and serves())

    deploy("1")
    first = state(host, "store")["Id"]
    stop()
    assert "docker stop" in output(host, "status")
    # A whole deploy takes longer than a restart would have.
    host.ask("run", "--name", "other", IMAGE, "sleep", "999")
    host.ask("rm", "other")
    assert not state(host, "store")["State"]["Running"]
    host.docker("start", "store")
    until("it serves after docker start", serves)
    assert host.ask("exec", "p/db", "--", "cat", "/run/secrets/key") == "secret"

    returns_after("kill")
    returns_after("restart")
    stop()
    host.ask("restart", "p/db")
    until("it serves after dunlin restart", serves)
    host.restart()
    until("the next daemon has it", lambda: "started" in host.ask("logs", "p/db") and serves())
    assert host.ask("exec", "p/db", "--", "cat", "/index.html").strip() == "rows"
    assert state(host, "store")["Id"] == first

    deploy("2")
    assert host.docker("exec", "store", "sh", "-c", "echo $V").strip() == "2"
    host.ask("down", "p")
    until("the name is free", lambda: "store" not in host.docker("ps", "--all", "--format", "{{.Names}}"))


def test_engine_restart_is_no_stop(host: Host) -> None:
    """a container that its engine has stopped to restart runs again"""
    host.compose(json.dumps({"services": {"db": service(SERVE, container_name="store", ports=["5432:5432"])}}))
    pid_file = OPTIONS.work / "a-engine.pid"
    run("kill", pid_file.read_text())
    until("the engine has ended", lambda: not pid_file.exists())
    host.start_engine()
    until("it serves again", lambda: reaches(host, host) and state(host, "store")["State"]["Running"])


def test_engines_log_limit() -> None:
    """json-file keeps the engine's limit, and gets one if the engine has none"""
    run("mount", "-t", "tmpfs", "tmpfs", "/etc/docker")
    for name, options in ("a", {"max-size": "70m"}), ("b", {}):
        Path("/etc/docker/daemon.json").write_text(json.dumps({"log-opts": options}))
        form([host := public(name)], [host])
        host.compose(json.dumps({"services": {"db": service("sleep 999", container_name="store")}}))
        found = state(host, "store")["HostConfig"]["LogConfig"]["Config"]
        assert found == (options or {"max-size": "5242880", "max-file": "2"})
        assert host.docker("ps", "--all", "--format", "{{.Names}}").split() == ["store"]

"""Docker's client and requests against a node's `docker.sock`."""

from pathlib import Path

from harness.checks import Failure, require, run, until
from harness.hosts import Host
from harness.images import IMAGE
from harness.options import OPTIONS


def front(host: Host) -> str:
    return host.api.replace("api.sock", "docker.sock")


def docker(at: Host | str, words: str, *more: str, stdin: str = "") -> str:
    address = at if isinstance(at, str) else front(at)
    return run("docker", "--host", address, *words.split(), *more, stdin=stdin).strip()


def refused(expected: str, at: Host | str, words: str) -> None:
    try:
        docker(at, words)
    except Failure as error:
        require(expected in str(error).partition("` failed")[2], str(error))
    else:
        raise Failure(f"`docker {words}` was not refused")


def container(at: Host, service: str) -> str:
    words = f"ps -q --filter label=com.docker.swarm.service.name={service}"
    until(f"{service} runs", lambda: docker(at, words))
    return docker(at, words)


def create(at: Host, name: str, flags: str, script: str = "sleep 999") -> str:
    usual = "-d --no-resolve-image --stop-grace-period 0s --restart-delay 100ms"
    docker(at, f"service create {usual} --name {name} {flags} {IMAGE} sh -c", script)
    return container(at, name)


def serve(one: Host, two: Host, name: str, role: str) -> str:
    """A socket on `two` that reaches `one` with this role."""
    token, path = one.ask("token", "create", name, "--role", role).strip(), OPTIONS.work / name
    words = [OPTIONS.binary, "--host", f"tcp://{one.uplink.address}:7443", "docker", "serve", str(path)]
    two.spawn(name, "env", f"DUNLIN_TOKEN={token}", *words)
    until("the socket answers", lambda: docker(f"unix://{path}", "version"))
    return f"unix://{path}"


def memory(host: Host) -> int:
    """The daemon's megabytes, without its program."""
    return int(Path(f"/proc/{host.daemon.pid}/status").read_text().split("RssAnon:")[1].split()[0]) // 1024

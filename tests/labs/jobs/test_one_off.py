"""`compose run` and `exec` on another host than the one that is asked: their bytes, exit codes, terminals and ends."""

import fcntl
import json
import os
import pty
import random
import select
import signal
import struct
import subprocess
import termios
import time
from dataclasses import dataclass
from pathlib import Path

import pytest

from harness import engines
from harness.checks import HUNG, until
from harness.hosts import Host, all_alive, public, speed_up
from harness.images import IMAGE, form
from harness.options import OPTIONS

pytestmark = [pytest.mark.long, pytest.mark.docker]

RUN, EXEC = ["run", "--rm"], ["exec"]
DUMP = random.Random(1).randbytes(24 << 20)

# Longer than a node waits for a silent client, and than Docker keeps the output of a program that has ended.
PAUSE = 35


@dataclass
class Project:
    asked: Host
    far: Host
    folder: Path

    def line(self, *words: str) -> list[str]:
        return [OPTIONS.binary, "--host", self.asked.api, "compose", *words]

    def call(self, *words: str, stdin: bytes = b"") -> subprocess.CompletedProcess[bytes]:
        return subprocess.run(self.line(*words), cwd=self.folder, input=stdin, capture_output=True, timeout=HUNG)

    def spawn(self, *words: str) -> subprocess.Popen[bytes]:
        pipe = subprocess.PIPE
        return subprocess.Popen(self.line(*words), cwd=self.folder, stdin=pipe, stdout=pipe, stderr=pipe)

    def begin(self, script: str) -> subprocess.Popen[bytes]:
        """A run whose script has printed its first line."""
        client = self.spawn(*RUN, "app", "sh", "-c", script)
        assert client.stdout and client.stdout.readline(), client.communicate()
        return client

    def is_clean(self) -> bool:
        containers = self.far.docker("ps", "--all", "--format", "{{.Names}}")
        return "-run-" not in containers + self.asked.ask("ls")


def project(*, far_binary: str = "") -> Project:
    """The service `app` runs only on `far`."""
    asked, far = public("asked"), public("far")
    far.binary = far_binary or far.binary
    form([asked, far], [far])
    (folder := OPTIONS.work / "shop").mkdir()
    app = {"image": IMAGE, "command": ["sleep", "9999"], "stop_grace_period": "1s", "volumes": ["data:/data"]}
    (folder / "compose.yaml").write_text(json.dumps({"services": {"app": app}, "volumes": {"data": {}}}))
    made = Project(asked, far, folder)
    done = made.call("up", "--detach")
    assert done.returncode == 0, done.stderr
    return made


def on_terminal(shop: Project, verb: list[str]) -> None:
    ours, theirs = pty.openpty()
    before, seen = termios.tcgetattr(theirs), bytearray()

    def shows(text: str) -> None:
        def has_it() -> bool:
            while select.select([ours], [], [], 0)[0]:
                seen.extend(os.read(ours, 4096))
            return text.encode() in seen

        until(f"the terminal shows {text!r}", has_it, 30)

    def resize(rows: int, columns: int) -> None:
        fcntl.ioctl(ours, termios.TIOCSWINSZ, struct.pack("4H", rows, columns, 0, 0))

    resize(31, 101)
    script = "trap 'exit 9' INT; read a; echo got $a; while :; do busybox stty size; sleep 0.1; done"
    line = ["setsid", "--ctty", "--wait", *shop.line(*verb, "app", "sh", "-c", script)]
    client = subprocess.Popen(line, cwd=shop.folder, stdin=theirs, stdout=theirs, stderr=theirs)
    until("the terminal is raw", lambda: not termios.tcgetattr(theirs)[3] & termios.ICANON)
    os.write(ours, b"hello\r")
    shows("got hello")
    shows("31 101")
    resize(40, 120)
    shows("40 120")
    os.write(ours, b"\x03")
    assert client.wait(HUNG) == 9
    assert termios.tcgetattr(theirs) == before


@engines.each("docker", *engines.NEWEST)
def test_streams(engine: str) -> None:
    """binary input and output of any length arrive whole and apart, with the exit code, also on a terminal"""
    shop = project()
    for verb in RUN, EXEC:
        done = shop.call(*verb, "app", "sh", "-c", "echo -n $DUNLIN_NODE >&2; cat; exit 7", stdin=DUMP)
        assert (done.returncode, done.stderr, len(done.stdout)) == (7, b"far", len(DUMP))
        assert done.stdout == DUMP
        # Most of this input stays unread. Podman may then break the connection, which must not pass as success.
        done = shop.call(*verb, "app", "head", "-c", "5", stdin=DUMP)
        is_broken = "podman" in engine and done.returncode != 0 and b"unixpacket" in done.stderr
        assert is_broken or (done.returncode, done.stdout) == (0, DUMP[:5]), done.stderr
        on_terminal(shop, verb)
    assert shop.call(*RUN, "--interactive=false", "app", "cat", stdin=b"unread").stdout == b""
    done = shop.call(*RUN, "app", "no-such-program")
    assert (done.returncode != 0, done.stdout) == (True, b"") and b"no-such-program" in done.stderr

    for number, code in (signal.SIGINT, 3), (signal.SIGTERM, 4):
        client = shop.begin("trap 'exit 3' INT; trap 'exit 4' TERM; echo; while :; do sleep 0.1; done")
        client.send_signal(number)
        assert client.wait(HUNG) == code
    client = shop.begin("while :; do echo secret; done")
    assert "secret" not in shop.asked.ask("logs", *runs(shop))
    assert client.stdout
    client.stdout.close()
    assert client.wait(HUNG) == 128 + signal.SIGPIPE
    until("nothing is left", shop.is_clean)
    assert "could not be advanced" not in shop.asked.log() + shop.far.log()

    job = shop.call("run", "--detach", "app", "sh", "-c", "echo for the log").stdout.decode().strip()
    until("a detached run has a log", lambda: "for the log" in shop.asked.ask("logs", job))


def runs(shop: Project) -> list[str]:
    replicas = json.loads(shop.asked.ask("ps", "--json"))
    return [each["service"] for each in replicas if "-run-" in each["service"]]


@engines.each("docker", *engines.NEWEST)
def test_slow_reader(engine: str) -> None:
    """a reader that pauses loses nothing, wherever on the way the end of the output waits"""
    shop = project()
    sizes = [300_000, *range(1 << 20, 6 << 20, 1 << 19), 40 << 20]
    clients = [
        (size, shop.spawn(*verb, "app", "sh", "-c", f"touch /data/{verb[0]}{size}; head -c {size} /dev/zero"))
        for verb, some in ((RUN, sizes[::3] + sizes[-1:]), (EXEC, sizes[::2]))
        for size in some
    ]
    until("all have begun", lambda: len(shop.asked.ask("exec", "shop/app", "busybox", "ls", "/data").split()) == 11)
    time.sleep(PAUSE)
    for size, client in clients:
        out, error = client.communicate(timeout=HUNG)
        assert (client.returncode, len(out)) == (0, size), error


def test_broken_streams() -> None:
    """a run whose client, daemon, engine or host is lost fails, is stopped, never runs again, and leaves nothing"""
    speed_up(10)
    shop = project()

    def begin(name: str) -> subprocess.Popen[bytes]:
        return shop.begin(f"trap 'exit 0' TERM; echo {name} >>/data/ran; echo; while :; do sleep 0.1; done")

    def fails(client: subprocess.Popen[bytes]) -> None:
        assert client.wait(HUNG) != 0
        all_alive(shop.asked, shop.far)
        until("nothing is left", shop.is_clean)

    # The program must not take the end of its client for the end of its input.
    client = shop.begin("echo; cat; echo whole >>/data/ran")
    client.kill()
    fails(client)

    client = begin("removed")
    shop.asked.ask("rm", *(name.split("--")[0] for name in runs(shop)))
    fails(client)

    for host in shop.asked, shop.far:
        client = begin(host.name)
        host.daemon.kill()
        host.daemon.wait()
        host.start()
        fails(client)

    client = begin("away")
    shop.far.uplink.cut()
    assert client.wait(HUNG) != 0
    shop.far.uplink.cut(False)
    fails(client)

    assert shop.call(*RUN, "app", "cat", "/data/ran").stdout.split() == [b"removed", b"asked", b"far", b"away"]

    # The output ends with the engine, while the program goes on and succeeds.
    client = shop.begin("echo; sleep 3; echo the rest")
    os.kill(int((OPTIONS.work / "far-engine.pid").read_text()), signal.SIGKILL)
    assert client.wait(HUNG) != 0


@pytest.mark.also("upgrade")
def test_former_release(former: str) -> None:
    """a node of the former release takes no run that has a client, and still takes a detached one"""
    shop = project(far_binary=former)
    client = shop.spawn(*RUN, "app", "touch", "/data/ran")
    assert client.stderr and b"the command waits" in client.stderr.readline()
    [job] = [each["service"] for each in json.loads(shop.asked.ask("ls", "--json")) if "-run-" in each["service"]]
    assert "newer release" in shop.asked.ask("explain", job)
    client.send_signal(signal.SIGINT)
    assert client.wait(HUNG) == 128 + signal.SIGINT
    until("nothing is left", shop.is_clean)

    job = shop.call("run", "--detach", "app", "sh", "-c", "echo has $(busybox ls /data).").stdout.decode().strip()
    until("the detached run has ended", lambda: "has ." in shop.asked.ask("logs", job))


def test_flags(host: Host) -> None:
    """the flags of Compose's `run` change the container and its mounts, or are refused with a reason"""
    (folder := OPTIONS.work / "shop").mkdir()
    (folder / "out").mkdir()
    (folder / "run.env").write_text("A=file\nB=file\n")
    app = {"image": IMAGE, "entrypoint": ["sleep"], "command": ["9999"], "stop_grace_period": "0s", "ports": ["81:80"]}
    (folder / "compose.yaml").write_text(json.dumps({"services": {"app": app}}))
    shop = Project(host, host, folder)

    def said(*words: str) -> str:
        done = shop.call(*RUN, *words)
        assert done.returncode == 0, done.stderr
        return done.stdout.decode()

    assert (
        said("--entrypoint", "sh -c 'echo $A $B'", "--env-from-file", "run.env", "-e", "B=flag", "app") == "file flag\n"
    )
    plain = ["--entrypoint", ""]
    said(*plain, "--cap-add", "NET_ADMIN", "app", "ip", "link", "set", "lo", "down")
    said(*plain, "-v", "./out:/out", "-v", "./run.env:/in:ro", "app", "cp", "/in", "/out/copy")
    assert (folder / "out/copy").read_text() == "A=file\nB=file\n"
    assert said(*plain, "-v", ".:/here", "app", "cat", "/here/out/copy") == "A=file\nB=file\n"

    job = said(*plain, "-d", "-l", "mark=1", "app", "httpd", "-f", "-h", "/bin").strip()
    until("the job can be entered", lambda: host.ask("exec", job, "sh", "-c", "echo entered"))
    assert host.docker("ps", "--quiet", "--filter", "label=mark=1")
    host.spawn("forward", OPTIONS.binary, "--host", host.api, "port-forward", job, "82:80")
    until("its port answers", lambda: host.sh("busybox wget -q -O /dev/null http://127.0.0.1:82/sh && echo ok"))
    for flag in "--name=x", "--use-aliases", "--remove-orphans", "--publish=82:80":
        assert b"is not supported" in shop.call("run", flag, "app").stderr
    assert b"cannot publish" in shop.call("run", "--service-ports", "app").stderr

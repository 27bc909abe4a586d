"""The two sides: each edits its checkout, runs a step's command, and asks the application what serves."""

import http.client
import json
import re
import subprocess
import time
from abc import ABC, abstractmethod
from dataclasses import dataclass

from harness.checks import HUNG, until
from harness.hosts import Host
from harness.judges.hosts import Hosts
from harness.options import OPTIONS

from .draw import Scenario, Step
from .project import PROFILE, Project, Service
from .streams import marked

Result = subprocess.CompletedProcess[bytes]

# The progress of builds and pulls, which would bury a failure's story.
PROGRESS = re.compile(r"\s*(--->|Step \d|Removing interm|Sending build|Successfully built|#\d|[0-9a-f]{12}\b|$)")
BUILD_ATTEMPTS = 10


@dataclass(frozen=True)
class Answer:
    code: str
    schema: str | None
    schema_at_start: str | None


# The answer at each published port and route, or `None` where nothing serves.
Answers = dict[str, Answer | None]


def address(service: Service) -> str:
    return service.route or f"port {service.port}"


def get(host: Host, port: int, name: str, path: str) -> str | None:
    connection = http.client.HTTPConnection(name)
    try:
        connection.sock = host.connect(port, timeout=5)
        connection.request("GET", path)
        response = connection.getresponse()
        return response.read().decode().strip() if response.status == 200 else None
    except (OSError, http.client.HTTPException):
        return None
    finally:
        connection.close()


def ask(host: Host, port: int, service: Service) -> Answer | None:
    name = service.route or "localhost"
    if not (code := get(host, port, name, "/code")):
        return None
    if not service.waits:
        return Answer(code, None, None)
    return Answer(code, get(host, port, name, "/schema"), get(host, port, name, "/schema-at-start"))


def has_failed(result: Result) -> bool:
    """Whether the command itself has failed, and not a program that it has run."""
    return bool(result.returncode) and not marked(result.stdout + result.stderr)


def messages(output: bytes) -> list[str]:
    """The last lines that the command itself has printed."""
    lines = output.replace(marked(output), b"").decode(errors="replace").splitlines()
    return [line[:300] for line in dict.fromkeys(lines) if not PROGRESS.match(line)][-30:]


class Side(ABC):
    def __init__(self, scenario: Scenario, client: Host, node: Host) -> None:
        self.scenario = scenario
        self.client = client
        self.node = node
        self.name = scenario.steps[0].project.name
        self.said = ""

    @abstractmethod
    def command(self, step: Step) -> list[str]:
        """The command line of a step of Compose's own."""

    def edit(self, project: Project) -> None:
        folder = OPTIONS.work / f"{self.client.name}-srv" / self.name
        for name, text in project.files().items():
            file = folder / name
            if not file.exists() or file.read_text() != text:
                file.parent.mkdir(parents=True, exist_ok=True)
                file.write_text(text)
        if self.scenario.is_in_git:
            self.client.sh(f"cd /srv/{self.name}; git init; git add --all; git commit --allow-empty --message edit")

    def call(self, host: Host, words: list[str], stdin: bytes = b"") -> Result:
        folder = f"/srv/{self.name}" if host is self.client else "/"
        line = [*host.inside, "env", "--chdir", folder, f"DOCKER_HOST={host.engine}", *words]
        return subprocess.run(line, input=stdin, capture_output=True, timeout=HUNG)

    def take(self, step: Step) -> Result:
        self.edit(step.project)
        host = self.node if step.kind == "docker pull" else self.client
        words = ["docker", *step.arguments()] if step.kind.startswith("docker ") else self.command(step)
        begun = time.monotonic()
        done = self.call(host, words, step.program.input() if step.program else b"")
        ending = f"[exit code {done.returncode} after {time.monotonic() - begun:.1f} s]"
        self.said = "\n".join([*messages(done.stdout), *messages(done.stderr), ending])
        return done


class Compose(Side):
    def __init__(self, scenario: Scenario, hosts: Hosts, program: str) -> None:
        super().__init__(scenario, hosts.judge, hosts.judge)
        self.program = program

    def command(self, step: Step) -> list[str]:
        words = step.arguments()
        # Unless it is told not to, Dunlin's `up` builds each image that it cannot pull.
        can_pull = step.project.repository("build and image") in self.scenario.published and "never" not in words
        if step.kind == "up" and not can_pull and not {"--build", "--no-build"} & set(words):
            words.insert(words.index("up") + 1, "--build")
        return [self.program, *words]

    def take(self, step: Step) -> Result:
        # With containerd's image store, Compose's parallel builds of one tag collide before a container has changed.
        for _ in range(BUILD_ATTEMPTS):
            done = super().take(step)
            if not has_failed(done) or b'": already exists' not in done.stderr:
                break
        return done

    def answers(self, project: Project) -> Answers:
        """Compose has no proxy, so a route's answer is that of the file's service with this route."""
        labels = [f"--filter=label=com.docker.compose.{each}" for each in (f"project={self.name}", "oneoff=False")]
        listed = self.node.docker("ps", *labels, "--format", '{{.Label "com.docker.compose.service"}} {{.Ports}}')
        ports = dict(re.findall(r"^(\S+) 0\.0\.0\.0:(\d+)->", listed, re.MULTILINE))
        answers: Answers = dict.fromkeys(map(address, project.servers))
        running = [service for service in project.servers if service.name in ports]

        def all_answer() -> bool:
            answers.update({address(each): ask(self.node, int(ports[each.name]), each) for each in running})
            return all(answers[address(each)] for each in running)

        until("Compose's containers answer", all_answer)
        return answers

    def remove(self) -> None:
        self.call(self.client, [self.program, "--profile", PROFILE, "down", "--volumes", "--remove-orphans"])


class Dunlin(Side):
    def __init__(self, scenario: Scenario, hosts: Hosts) -> None:
        super().__init__(scenario, hosts.laptop if scenario.is_on_laptop else hosts.home, hosts.home)
        self.program = hosts.dunlin(self.client)
        self.nodes = hosts.nodes

    def command(self, step: Step) -> list[str]:
        return [*self.program, "compose", *step.arguments()]

    def answers(self, project: Project, node: Host) -> Answers:
        return {address(service): ask(node, service.port or 80, service) for service in project.servers}

    def revisions(self) -> dict[str, str]:
        """Shows a change that does not serve yet."""
        listed = json.loads(self.node.ask("--namespace", self.name, "ls", "--json"))
        return {each["service"]: each["revision"] for each in listed}

    def remove(self) -> None:
        self.call(self.client, [*self.program, "down", self.name, "--volumes", "--now", "--yes", "--detach"])

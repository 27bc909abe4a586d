"""Draws a scenario, which is a pure function of its seed. It draws only work that has one result under Compose."""

import random
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Literal

from .project import JOB, PROFILE, REGISTRY, Project, Service, Source
from .streams import BODIES, READERS, Program

Kind = Literal["up", "build", "pull", "run", "exec", "docker build", "docker pull"]

FEWEST_STEPS = 5
SIZES = 0, 2_000, 3_000_000, 7_000_000
NEW_NAMES = "api", "website", "zone", "site_2", "admin", "portal"


@dataclass(frozen=True)
class Step:
    kind: Kind
    # The project after the step's edits.
    project: Project
    words: tuple[str, ...]
    edits: tuple[str, ...] = ()
    # The repository that gets a new image before the command.
    pushed: str | None = None
    has_profile: bool = False
    program: Program | None = None

    def arguments(self) -> list[str]:
        """What follows `docker compose`, `dunlin compose` or, in a step of its own kind, `docker`."""
        if self.kind.startswith("docker "):
            return [self.kind.removeprefix("docker "), *self.words]
        profile = ("--profile", PROFILE) if self.has_profile else ()
        program = self.program.command() if self.program else []
        return [*self.project.file_flags(), *profile, self.kind, *self.words, *program]

    def __str__(self) -> str:
        before = [f"edit {edit}" for edit in self.edits] + [f"push {self.pushed}"] * bool(self.pushed)
        command = " ".join([f"--profile {PROFILE}"] * self.has_profile + [self.kind, *self.words])
        return ", ".join([*before, f"{command} {self.program}" if self.program else command])


@dataclass(frozen=True)
class Scenario:
    is_on_laptop: bool
    is_in_git: bool
    # The repositories that the registry has at the start.
    published: tuple[str, ...]
    steps: tuple[Step, ...]
    # Whether its images say when they were built. Those of reproducible builds do not.
    is_dated: bool

    def __str__(self) -> str:
        project = self.steps[0].project
        place = f"{'on the laptop' if self.is_on_laptop else 'on the node a'}{', in git' * self.is_in_git}"
        lines = [f"{place}; the registry has {' '.join(self.published) or 'nothing'}", *map(str, project.services)]
        lines += ["the registry's images have no date"] * (not self.is_dated)
        lines += [f"{JOB} mounts {project.migrations_mount}"] * bool(project.job)
        lines += [f"each command has {' '.join(project.file_flags())}"] * bool(project.file_flags())
        lines += [f"{number}. {step}" for number, step in enumerate(self.steps)]
        return "\n".join(f"  {line}" for line in lines)


def draw_project(chance: random.Random, seed: int) -> Project:
    name = f"daily{seed}"
    # Compose's `--build` covers a whole project, so one project does not mix the two ways to build.
    built: Source = chance.choice(["build", "build and image"])
    first: Source = built if chance.random() < 0.75 else "image"
    sources: list[Source] = [built, built, "image"]
    if first == "build and image":
        sources.append("borrowed")
    job = Service(JOB, chance.choice(sources)) if chance.random() < 0.5 else None
    names = ["web"] + ["worker"] * (chance.random() < 0.4) + [PROFILE] * (chance.random() < 0.3)
    servers = []
    for number, server in enumerate(names):
        has_port = chance.random() < 0.55
        waits = bool(job) and (number == 0 or chance.random() < 0.3)
        service = Service(
            server,
            chance.choice(sources) if number else first,
            port=10_000 + seed % 5_000 * 4 + number if has_port else None,
            route=None if has_port else f"{server}.{name}.test",
            waits=waits,
            needs_first=number > 0 and chance.random() < 0.3,
            is_on_other_node=not waits and chance.random() < 0.5,
            has_profile=server == PROFILE,
        )
        servers.append(service)
    mount = "./migrations:/migrations" + chance.choice(["", ":ro"])
    return Project(name, tuple(servers), job, mount, chance.choice(["compose.override.yaml"] * 3 + ["live.yaml"]))


class Day:
    """Each habit, such as `deploy` or `rename`, adds one or two steps."""

    def __init__(self, seed: int) -> None:
        self.chance = random.Random(seed)
        self.project = draw_project(self.chance, seed)
        self.is_on_laptop = self.maybe(0.3)
        self.tags: list[Source] = [each for each in ("image", "build and image") if self.project.has(each)]
        self.published = [each for each in self.tags if each == "image" or self.maybe(0.6)]
        self.steps: list[Step] = []
        # The edits and the push that the next step begins with.
        self.edits: list[str] = []
        self.pushed: str | None = None

    def maybe(self, share: float) -> bool:
        return self.chance.random() < share

    def _flags(self, shares: dict[str, float]) -> list[str]:
        return [word for flag, share in shares.items() if self.maybe(share) for word in flag.split()]

    def _add(self, kind: Kind, words: list[str], has_profile: bool = False, program: Program | None = None) -> None:
        self.steps.append(Step(kind, self.project, tuple(words), tuple(self.edits), self.pushed, has_profile, program))
        self.edits = []
        self.pushed = None

    def _edit(self, *parts: str) -> None:
        for part in parts:
            self.project = replace(self.project, **{part: getattr(self.project, part) + 1})
            self.edits.append(part)

    def _edit_anything(self) -> None:
        builds = self.project.has("build", "build and image")
        parts = ["dotenv", "env_file", "environment", "override"] + ["code", "code", "code", "recipe"] * builds
        if self.maybe(0.8):
            self._edit(self.chance.choice(parts))
        if self.project.job and self.maybe(0.55):
            self._edit("migration")

    def _profile(self) -> bool:
        return self.project.servers[-1].has_profile and self.maybe(0.5)

    def _up(self, *flags: str) -> None:
        words = ["-d", *flags, *self._flags({"--force-recreate": 0.12, "--remove-orphans": 0.12})]
        if self.maybe(0.3):
            words += [*self._flags({"--no-deps": 0.4}), self.chance.choice(self.project.servers).name]
        self._add("up", words, has_profile=self._profile())

    def _call(self, kind: Kind, words: list[str], service: Service) -> None:
        stream = self.chance.choice([*BODIES])
        size = self.chance.choice(SIZES) if stream in READERS else 0
        program = Program(stream, size, self.chance.choice([0, 0, 0, 1, 3, 42]))
        self._add(kind, [*words, *self._flags({"-T": 0.7, "-e FLAG=set": 0.3}), service.name], program=program)

    def _run(self, *flags: str) -> None:
        words = [*flags, *self._flags({"--rm": 0.8, "--no-deps": 0.3})]
        self._call("run", words, self.chance.choice(self.project.servers))

    def _use_image(self, *flags: str) -> None:
        if self.maybe(0.25):
            self._run()
        else:
            self._up(*flags)

    def _push(self) -> Source:
        source = self.chance.choice(self.published)
        self.pushed = self.project.repository(source)
        return source

    def start(self) -> None:
        self._add("up", ["-d", *self._flags({"--build": 0.4})], has_profile=self._profile())

    def deploy(self) -> None:
        self._edit_anything()
        self._up(*self.chance.choice([[], [], [], ["--build"], ["--build"], ["--build"], ["--no-build"]]))

    def release(self) -> None:
        """New code that needs a new migration."""
        is_built = self.project.servers[0].source in ("build", "build and image")
        self._edit("migration", "code" if is_built and self.maybe(0.6) else "environment")
        self._up(*self._flags({"--build": 0.6}))

    def build(self) -> None:
        self._edit(self.chance.choice(["code", "recipe"]))
        built = [each.name for each in self.project.services if each.source in ("build", "build and image")]
        is_named = self.maybe(0.3) or built == [PROFILE]
        self._add("build", [self.chance.choice(built)] * is_named, has_profile=self._profile())
        self._use_image(*self._flags({"--no-build": 0.5}))

    def break_build(self) -> None:
        self._edit("environment")
        self.project = replace(self.project, is_broken=True)
        self.edits.append("a fault into the Dockerfile")
        self._add("up", ["-d", "--build"])
        self.project = replace(self.project, is_broken=False)
        self.edits.append("the fault out")

    def build_by_hand(self) -> None:
        self._edit("code")
        source = "build and image" if self.is_on_laptop else self.chance.choice(self.tags)
        self._add("docker build", ["-t", f"{REGISTRY}/{self.project.repository(source)}", "app"])
        self._use_image(*self._flags({"--no-build": 0.3, "--pull never": 0.2}))

    def pull(self) -> None:
        source = self._push()
        if self.maybe(0.5):
            self._add("docker pull", [f"{REGISTRY}/{self.project.repository(source)}"])
        else:
            named = [each.name for each in self.project.services if each.source == source]
            is_named = self.maybe(0.3) or self.published != self.tags
            self._add("pull", [self.chance.choice(named)] * is_named, has_profile=self._profile())
        self._use_image()

    def deploy_after_push(self) -> None:
        self._push()
        policies = [[], ["--pull", "missing"]] + [["--pull", "always"]] * 3 * (self.published == self.tags)
        self._up(*self.chance.choice(policies))

    def rename(self) -> None:
        old = self.chance.choice([each for each in self.project.servers if not each.has_profile])
        new = replace(old, name=NEW_NAMES[(len(self.steps) + len(self.project.name)) % len(NEW_NAMES)])
        self.project = replace(self.project, servers=tuple(new if one is old else one for one in self.project.servers))
        self.edits.append(f"the name {old.name} to {new.name}")
        # Only a change tells the new service from the old one.
        self._edit("environment")
        # Under Compose an orphan would keep its port.
        self._add("up", ["-d", *self._flags({"--remove-orphans": 1 if old.port else 0.4, "--build": 0.3})])

    def run(self) -> None:
        if self.maybe(0.5):
            self._edit_anything()
        self._run(*self._flags({"--build": 0.3}))

    def execute(self) -> None:
        self._call("exec", [], self.chance.choice([each for each in self.project.servers if not each.has_profile]))


def draw(seed: int) -> Scenario:
    day = Day(seed)
    builds = day.project.has("build", "build and image")
    # On a laptop, only the build of a service with `build:` is the user's own.
    has_own_tag = day.project.has("build and image") if day.is_on_laptop else bool(day.tags)
    habits: dict[Callable[[], None], float] = {
        day.deploy: 7,
        day.release: 3 * bool(day.project.job),
        day.build: 2 * builds,
        day.break_build: 0.5 * builds,
        day.build_by_hand: 1.5 * has_own_tag,
        day.pull: 4 * bool(day.published),
        day.deploy_after_push: 2 * bool(day.published),
        day.rename: 2,
        day.run: 4,
        day.execute: 2,
    }
    day.start()
    while len(day.steps) < FEWEST_STEPS:
        day.chance.choices([*habits], [*habits.values()])[0]()
    published = tuple(map(day.project.repository, day.published))
    return Scenario(day.is_on_laptop, day.maybe(0.5), published, tuple(day.steps), day.maybe(0.75))

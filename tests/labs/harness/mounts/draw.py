"""Draws a scenario, which is a pure function of its seed."""

import random
from dataclasses import dataclass
from pathlib import PurePosixPath
from typing import Literal

Form = Literal["plain", "nested", "linked", "mount point", "project"]
Action = Literal["write", "up", "restart", "add", "down", "drain", "failover", "restore"]
Checkout = Literal["home", "clone", "laptop"]

FORMS: dict[Form, int] = {"plain": 12, "nested": 6, "linked": 3, "mount point": 2, "project": 1}
ACTIONS: dict[Action, int] = {"write": 2, "up": 6, "restart": 4, "add": 3, "down": 2, "drain": 4, "restore": 3}
CHECKOUTS: dict[Checkout, int] = {"home": 2, "clone": 1, "laptop": 1}
# Dunlin would take numbered services for the members of a quorum.
NAMES = "app", "worker", "cron", "export", "mail", "search"
STEPS = 4


@dataclass(frozen=True)
class Source:
    """People edit a folder's file `conf`, and containers write beside it. A single file has one of these uses."""

    name: str
    path: str
    form: Form
    is_file: bool
    is_data: bool
    # Whether it is in the project's folder, with no link or mount point on the way.
    is_in_project: bool
    parent: "Source | None"

    @property
    def is_edited(self) -> bool:
        return not (self.is_file and self.is_data)

    @property
    def is_tracked(self) -> bool:
        return self.is_in_project and self.is_edited

    @property
    def file(self) -> str:
        return self.path if self.is_file else f"{self.path}/conf"

    def __str__(self) -> str:
        kind = f"{'data' if self.is_data else 'configuration'} {'file' if self.is_file else 'folder'}"
        return f"{self.path}: {kind}, {self.form}{', in git' * self.is_tracked}"


@dataclass(frozen=True)
class Mount:
    source: Source
    target: str
    is_read_only: bool

    def __str__(self) -> str:
        return f"{self.source.path}:{self.target}{':ro' * self.is_read_only}"


Services = dict[str, tuple[Mount, ...]]


@dataclass(frozen=True)
class Step:
    action: Action
    # The project after this step.
    services: Services
    checkout: Checkout = "home"
    edited: Source | None = None
    by_rename: bool = False

    def __str__(self) -> str:
        edit = f"edit {self.edited.file} {'by rename' if self.by_rename else 'in place'}, " if self.edited else ""
        action = {"add": f"add {[*self.services][-1]}", "down": "down, up"}.get(self.action, self.action)
        return edit + action + f" from the {self.checkout}" * (self.checkout != "home")


@dataclass(frozen=True)
class Scenario:
    project: str
    # Every path of the scenario is below this folder.
    root: str
    sources: tuple[Source, ...]
    steps: tuple[Step, ...]

    def folder(self, checkout: Checkout = "home") -> PurePosixPath:
        return PurePosixPath(self.root, checkout, self.project)

    def __str__(self) -> str:
        services = [f"{name} mounts {' '.join(map(str, all))}" for name, all in self.steps[-1].services.items()]
        steps = [f"{number}. {step}" for number, step in enumerate(self.steps)]
        return "\n".join(f"  {line}" for line in (*self.sources, *services, *steps))


def draw_source(chance: random.Random, root: str, earlier: list[Source]) -> Source:
    (form,) = chance.choices([*FORMS], [*FORMS.values()])
    folders = [source for source in earlier if not source.is_file]
    if form == "nested" and not folders or form == "project" and earlier:
        form = "plain"
    is_file = form not in ("mount point", "project") and chance.random() < 0.4
    is_data = chance.random() < (0.3 if is_file else 0.65)
    name = f"{'data' if is_data else 'etc'}{len(earlier)}{'.txt' * is_file}"
    is_nested = form == "nested" or form != "plain" and folders and chance.random() < 0.3
    parent = chance.choice(folders) if is_nested else None
    above = parent.path if parent else chance.choice([".", ".", ".", f"{root}/outside"])
    if form == "project":
        return Source(name, ".", form, is_file, is_data, True, None)
    is_in_project = form in ("plain", "nested") and (parent.is_in_project if parent else above == ".")
    return Source(name, f"{above}/{name}", form, is_file, is_data, is_in_project, parent)


def draw_mounts(chance: random.Random, sources: list[Source], share: float) -> tuple[Mount, ...]:
    mounts: dict[Source | None, Mount] = {}
    for source in [source for source in sources if chance.random() < share] or [chance.choice(sources)]:
        outer = mounts.get(source.parent)
        above = outer.target if outer and source.form != "linked" and chance.random() < 0.5 else "/m"
        mounts[source] = Mount(source, f"{above}/{source.name}", chance.random() < (0.15 if source.is_data else 0.7))
    return tuple(mounts.values())


def draw_step(chance: random.Random, action: Action, sources: list[Source], earlier: list[Step]) -> Step:
    services = earlier[-1].services
    mounts = [mount for own in services.values() for mount in own]
    if action == "restore" and not any(mount.source.is_data and not mount.is_read_only for mount in mounts):
        action = "up"
    if action in ("write", "drain", "failover", "restore"):
        return Step(action, services)
    checkout: Checkout = "home" if action == "restart" else chance.choices([*CHECKOUTS], [*CHECKOUTS.values()])[0]
    if action == "add":
        # The first deploy with a relative path chooses the home.
        checkout = checkout if any(mount.source.path.startswith(".") for mount in mounts) else "home"
        return Step(action, services | {NAMES[len(services)]: draw_mounts(chance, sources, 0.5)}, checkout)
    # A deploy answers for an untracked file only on the host with the data, and `restart` also after a move.
    has_moved = any(step.action in ("drain", "failover") for step in earlier)
    sees_all = action == "restart" or checkout == "home" and not has_moved
    editable = [mount.source for mount in mounts if mount.source.is_tracked or sees_all and mount.source.is_edited]
    if action == "down" or not editable or chance.random() < 0.1:
        return Step(action, services, checkout)
    return Step(action, services, checkout, chance.choice(editable), chance.random() < 0.5)


def draw(seed: int) -> Scenario:
    chance, root = random.Random(seed), f"/srv/seed{seed}"
    sources: list[Source] = []
    for _ in range(chance.randint(1, 3)):
        sources.append(draw_source(chance, root, sources))
    services = {name: draw_mounts(chance, sources, 0.8) for name in NAMES[: chance.randint(1, 2)]}
    actions = chance.choices([*ACTIONS], [*ACTIONS.values()], k=STEPS)
    # A failover takes longer than all other steps together.
    if chance.random() < 0.15:
        actions[chance.randrange(STEPS)] = "failover"
    steps = [Step("up", services), Step("write", services)]
    for action in actions:
        steps.append(draw_step(chance, action, sources, steps))
    # Only a write shows that services no longer share a folder.
    steps.append(Step("write", steps[-1].services))
    return Scenario(f"shop{seed}", root, tuple(sources), tuple(steps))

"""Compares copies and backups with the writers' model. It takes nothing from Dunlin but the time of each copy."""

import array
import bisect
import io
import json
import os
import subprocess
import sys
import tarfile
import time
from pathlib import Path

from harness.checks import HUNG, require, until
from harness.options import OPTIONS
from harness.refreshes import writers
from harness.refreshes.project import PATIENCE, Project, folder_of
from harness.refreshes.writers import OUTSIDE, PAGE, WRITERS, Model, resting_files

# The content of each file by its path, and `None` for a folder.
Tree = dict[str, bytes | bytearray | None]


class WrongCopy(AssertionError):
    pass


def read_tree(top: Path) -> Tree:
    tree: Tree = {}
    for folder, folders, files in os.walk(top):
        prefix = f"{folder}/".removeprefix(f"{top}/")
        tree |= {prefix + name: None for name in folders}
        for name in files:
            with open(f"{folder}/{name}", "rb", buffering=0) as file:
                tree[prefix + name] = file.readall()
    return tree


def differences(found: Tree, expected: Tree) -> list[str]:
    said = [f"{name} is missing" for name in expected.keys() - found.keys()]
    said += [f"{name} should not exist" for name in found.keys() - expected.keys()]
    for name in found.keys() & expected.keys():
        if found[name] != expected[name]:
            one, other = found[name] or b"", expected[name] or b""
            starts = range(0, max(len(one), len(other)), PAGE)
            pages = [at // PAGE for at in starts if one[at : at + PAGE] != other[at : at + PAGE]]
            said.append(f"{name} has {len(one)} of {len(other)} bytes, and {len(pages)} wrong pages: {pages[:8]}")
    return sorted(said)


def tree_of(model: Model) -> Tree:
    files = {name: content for name, content in model.files.items() if not name.startswith(OUTSIDE)}
    return {**dict.fromkeys(model.folders), **files}


class Judge:
    def __init__(self, project: Project, seed: int) -> None:
        self.project, self.seed = project, seed
        self.resting: Tree = {**resting_files()}
        self.resting |= {str(folder): None for name in self.resting for folder in Path(name).parents[:-1]}
        # Each series of copies has models of its own, since a model only goes forward.
        self.models: dict[tuple[str, int], Model] = {}
        self.judged = 0

    def start_writers(self, **standby: object) -> None:
        (outside := folder_of(self.project.holder) / OUTSIDE).mkdir()
        command = [sys.executable, writers.__file__, str(self.seed), str(self.project.control), str(outside)]
        self.project.deploy(command, standby=standby)
        until("all writers have begun", lambda: all(self.counts(time.time())), PATIENCE)

    def journal(self, writer: int) -> "array.array[float]":
        """The time after each operation."""
        return array.array("d", (self.project.control / f"writer{writer}").read_bytes())

    def counts(self, moment: float) -> list[int]:
        """The operations that each writer had finished before this moment."""
        return [bisect.bisect_left(self.journal(writer), moment) for writer in range(WRITERS)]

    def check(self, series: str, tree: Tree, moment: float) -> None:
        """The tree must be that of one freeze, which was no earlier than `moment`."""
        tree, problems, counts = tree.copy(), list[str](), list[int]()
        for writer, least in enumerate(self.counts(moment)):
            prefix = f"writer{writer}/"
            tree.pop(prefix[:-1], None)
            own = {name.removeprefix(prefix): tree.pop(name) for name in list(tree) if name.startswith(prefix)}
            counts.append(count := int(own.pop("count", None) or 0))
            if count < least:
                problems.append(f"{prefix}count is {count}, but was {least} before the copy's time")
            problems += [prefix + each for each in self.compare(series, writer, count, own)]
        problems += differences(tree, self.resting) + self.check_one_moment(counts)
        if problems:
            raise WrongCopy("\n".join([f"{series} of {moment:.3f} is wrong, with seed {self.seed}:", *problems[:30]]))
        self.judged += 1

    def compare(self, series: str, writer: int, count: int, found: Tree) -> list[str]:
        model = self.models.setdefault((series, writer), Model(self.seed, writer))
        if model.count > count + 1:
            return [f"count has gone back from {model.count} to {count}"]
        while model.count < count:
            model.step()
        if not (first := differences(found, tree_of(model))) or model.count > count:
            return first
        model.step()
        if not (second := differences(found, tree_of(model))):
            return []
        first = min(first, second, key=len)
        return [*first, *self.history(writer, count + 1, first[0].split()[0])]

    def history(self, writer: int, count: int, name: str) -> list[str]:
        """The last operations on a file, under any of its names."""
        model = Model(self.seed, writer)
        past = []
        for _ in range(count):
            operation = model.step()
            file = model.mappings.get(operation.mapping) if operation.kind == "store" else None
            past.append((operation, id(file or model.files.get(operation.to or operation.name))))
        times, wanted = self.journal(writer), id(model.files.get(name, name))
        return [
            f" operation {number + 1} of {count}, at {times[min(number, len(times) - 1)]:.3f}: {operation}"
            for number, (operation, file_id) in enumerate(past)
            if file_id == wanted or name in (operation.name, operation.to)
        ][-6:]

    def check_one_moment(self, counts: list[int]) -> list[str]:
        """Each writer must have the operations that it had finished before another began one that the copy has."""
        journals = [self.journal(writer) for writer in range(WRITERS)]
        begun = max((each[count - 2] for each, count in zip(journals, counts, strict=True) if count > 1), default=0)
        least = self.counts(begun)
        is_whole = all(count >= each for count, each in zip(counts, least, strict=True))
        return [] if is_whole else [f"the counts {counts} are of no single moment: they were {least} at {begun:.3f}"]

    def read_copy(self, node: str) -> tuple[Tree, float]:
        """Reads a standby copy while no update is being applied to it. Returns it with its stored time."""
        folder, read = self.project.copy_on(node), list[tuple[Tree, float]]()

        def is_read() -> bool:
            state = (folder / "state").read_text()
            require(not (folder / "changes").exists(), "an update is being applied")
            tree = read_tree(folder / "data")
            require(not (folder / "changes").exists() and (folder / "state").read_text() == state, "it was updated")
            read.append((tree, json.loads(state)["at"] / 1000))
            return True

        until(f"the copy on {node} is read between two updates", is_read, PATIENCE)
        return read[0]

    def check_copies(self) -> None:
        """Waits for a refresh of both copies. A refresh without differences changes only the listed time."""
        for node, listed in self.project.refreshed(2).items():
            tree, stored = self.read_copy(node)
            self.check(f"the copy on {node}", tree, max(listed, stored))

    def check_backup(self) -> None:
        """Makes a backup, and reads it with restic."""
        begun = time.time()
        self.project.holder.ask("backup", "run", self.project.volume)
        listed = max(each["at"] for each in json.loads(self.project.holder.ask("backup", "ls", "--json"))) / 1000
        restic = [
            "restic",
            "--no-cache",
            "--no-lock",
            "-r",
            f"{OPTIONS.work}/target",
            "-p",
            f"{OPTIONS.work}/passphrase",
        ]
        archive = subprocess.check_output([*restic, "dump", "latest", "/"], timeout=HUNG)
        tree: Tree = {}
        with tarfile.open(fileobj=io.BytesIO(archive)) as entries:
            for entry in entries:
                # The backup has the volume in NAMESPACE/NAME.
                if name := "/".join(Path(entry.name.lstrip("/")).parts[2:]):
                    file = entries.extractfile(entry)
                    tree[name] = file.read() if file else None
        self.check("the backup", tree, max(begun, listed))

    def rest(self, seconds: float) -> None:
        """Lets all writers rest, and judges the copies until they are this much newer than the last write."""
        (self.project.control / "rest").touch()
        while min(self.project.times().values()) < max(self.journal(each)[-1] for each in range(WRITERS)) + seconds:
            self.check_copies()

    def resume(self) -> None:
        (self.project.control / "rest").unlink()

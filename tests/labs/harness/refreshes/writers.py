"""Seeded writers, and the model that says what their files hold after any number of operations.

Run as a program, this file is the service: `writers.py SEED CONTROL OUTSIDE`. So it imports nothing of the harness.

An operation is one system call that changes data, or one byte stored in a mapping, so no freeze divides it. The writer
then stores its count in the volume, and appends the time to its journal in CONTROL. A freeze therefore finds the files
of `count` operations, or of one more.
"""

import ctypes
import mmap
import os
import random
import struct
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

WRITERS = 3
# More than the 5,000 files from which the daemon uses file events.
RESTING = 6000
PAGE, MIB = 4096, 1 << 20
LARGEST = 8 * MIB
# Names in this folder are on the volume's file system, but not in the volume.
OUTSIDE = "outside"
# The mappings with lower numbers last as long as the writer.
LASTING = 4
# From linux/falloc.h.
KEEP_SIZE, PUNCH_HOLE = 1, 2

LIBC = ctypes.CDLL(None, use_errno=True)
LIBC.mmap.restype = ctypes.c_ssize_t
LIBC.mmap.argtypes = [ctypes.c_void_p, ctypes.c_size_t, ctypes.c_int, ctypes.c_int, ctypes.c_int, ctypes.c_int64]
LIBC.munmap.argtypes = [ctypes.c_void_p, ctypes.c_size_t]
LIBC.fallocate64.argtypes = [ctypes.c_int, ctypes.c_int, ctypes.c_int64, ctypes.c_int64]


class Operation(NamedTuple):
    kind: str
    name: str = ""
    to: str = ""
    at: int = 0
    size: int = 0
    mapping: int = 0
    # The seed of the written bytes.
    content: int = 0
    # The seconds that the writer waits afterwards.
    rest: float = 0

    def data(self) -> bytes:
        return random.Random(self.content).randbytes(self.size)


def resting_files() -> dict[str, bytes]:
    return {f"resting/{number // 100}/{number}": f"{number}\n".encode() * (number % 40) for number in range(RESTING)}


class Model:
    """One writer's files. Hard links and mappings share a `bytearray`."""

    def __init__(self, seed: int, writer: int) -> None:
        self.count = 0
        self.files: dict[str, bytearray] = {}
        self.folders: set[str] = set()
        self.mappings: dict[int, bytearray] = {}
        self.operations = Plan(self, random.Random(f"{seed}/{writer}")).operations()

    def step(self) -> Operation:
        self.apply(operation := next(self.operations))
        self.count += 1
        return operation

    def apply(self, operation: Operation) -> None:
        name, to, at, end = operation.name, operation.to, operation.at, operation.at + operation.size
        file = self.files.get(name, bytearray())
        if operation.kind in ("pwrite", "direct", "allocate", "truncate"):
            file.extend(bytes(max(end - len(file), 0)))
        match operation.kind:
            case "mkdir":
                self.folders.add(name)
            case "create":
                self.files[name] = file
            case "pwrite" | "direct":
                file[at:end] = operation.data()
            case "punch":
                file[at:end] = bytes(len(file[at:end]))
            case "truncate":
                del file[end:]
            case "link":
                self.files[to] = file
            case "unlink":
                del self.files[name]
            case "rename":
                self.files[to] = self.files.pop(name)
            case "rename folder":
                self.folders ^= {name, to}
                for old in [each for each in self.files if each.startswith(f"{name}/")]:
                    self.files[to + old.removeprefix(name)] = self.files.pop(old)
            case "map":
                self.mappings[operation.mapping] = file
            case "store":
                self.mappings[operation.mapping][at:end] = operation.data()
            case "unmap":
                del self.mappings[operation.mapping]


class Plan:
    """Draws each operation after the model has applied the one before it.

    A later change of a file or its folder would make the daemon read the file, and so hide a missed write. Therefore
    a phase uses only a few kinds of operations and a few files, and the others rest.
    """

    def __init__(self, model: Model, chance: random.Random) -> None:
        self.model, self.chance, self.names = model, chance, 0

    def operations(self) -> Iterator[Operation]:
        chance = self.chance
        yield from self.begin()
        kinds = [self.pwrite, self.direct, self.store, self.store, self.map_briefly, self.hole, self.truncate]
        kinds += [self.rename, self.replace, self.link, self.link_briefly, self.sync]
        while True:
            small, large = ([name for name in self.model.files if name.startswith(each)] for each in ("small", "large"))
            names, chosen = chance.sample(small, 4) + chance.sample(large, 2), chance.sample(kinds, 3)
            for _ in range(chance.randint(5, 25)):
                if (name := chance.choice(names)) in self.model.files:
                    for operation in chance.choice(chosen)(name):
                        yield operation._replace(rest=operation.rest or chance.uniform(0, 0.08))
            if chance.random() < 0.05:
                yield Operation("rest", rest=chance.uniform(11, 14))
            elif chance.random() < 0.1:
                folder = chance.choice(small).partition("/")[0]
                yield Operation("rename folder", folder, self.new_name("small"))

    def begin(self) -> Iterator[Operation]:
        for kind, folders, files in ("small", 8, 6), ("large", 4, 1), ("mapped", LASTING, 1):
            for number in range(folders):
                yield Operation("mkdir", folder := self.new_name(kind))
                for _ in range(files):
                    is_large = kind == "large" or (kind == "mapped" and number % 2)
                    size = self.chance.randint(2 * MIB, 5 * MIB) if is_large else self.chance.randint(1, 40_000)
                    yield Operation("create", name := self.new_name(f"{folder}/"))
                    yield self.writing("pwrite", name, 0, size)
                    if kind == "mapped":
                        yield Operation("map", name, mapping=number)

    def new_name(self, prefix: str) -> str:
        self.names += 1
        return f"{prefix}{self.names}"

    def beside(self, name: str) -> str:
        """A new name in any folder for files of this size."""
        folders = sorted(each for each in self.model.folders if each[:5] == name[:5])
        return self.new_name(f"{self.chance.choice(folders)}/")

    def writing(self, kind: str, name: str, at: int, size: int) -> Operation:
        return Operation(kind, name, at=at, size=size, content=self.chance.getrandbits(64))

    def span(self, name: str) -> tuple[int, int]:
        """Mostly within the file, and sometimes beyond its end, which leaves a hole."""
        length = len(self.model.files[name])
        limit = LARGEST if length > MIB else 100_000
        size = self.chance.choice([1, 100, PAGE, 2 * PAGE, 50_000])
        return min(self.chance.randint(0, length + length // 8 + PAGE), limit), self.chance.randint(1, size)

    def pwrite(self, name: str) -> Iterator[Operation]:
        yield self.writing("pwrite", name, *self.span(name))

    def direct(self, name: str) -> Iterator[Operation]:
        at, size = self.span(name)
        yield self.writing("direct", name, at - at % PAGE, size + -size % PAGE)

    def storing(self, mapping: int) -> Operation:
        """Half of the stores go to the first page, which is then often dirty already."""
        length = len(self.model.mappings[mapping])
        at = self.chance.randrange(self.chance.choice([length, min(length, PAGE)]))
        return self.writing("store", "", at, 1)._replace(mapping=mapping)

    def store(self, _: str) -> Iterator[Operation]:
        yield self.storing(self.chance.randrange(LASTING))

    def map_briefly(self, name: str) -> Iterator[Operation]:
        if self.model.files[name]:
            yield Operation("map", name, mapping=LASTING)
            for _ in range(self.chance.randint(1, 3)):
                yield self.storing(LASTING)
            yield Operation("unmap", mapping=LASTING)

    def hole(self, name: str) -> Iterator[Operation]:
        at, size = self.span(name)
        yield Operation(self.chance.choice(["punch", "punch", "allocate"]), name, at=at, size=size)

    def truncate(self, name: str) -> Iterator[Operation]:
        """A file that grows again has zeros where its data was, and may get its old blocks back."""
        length = len(self.model.files[name])
        yield Operation("truncate", name, size=self.chance.choice([0, *[self.chance.randint(0, length)] * 3]))
        if name.startswith("large") or self.chance.random() < 0.5:
            yield Operation("truncate", name, size=length)
            yield self.writing("pwrite", name, self.chance.randint(0, length // 2), length // 2)

    def rename(self, name: str) -> Iterator[Operation]:
        """Either gives a file a new name, or lets two files exchange their names."""
        yield Operation("rename", name, aside := self.beside(name))
        other = self.chance.choice([each for each in self.model.files if each[:5] == name[:5]])
        if other != aside and self.chance.random() < 0.5:
            yield Operation("rename", other, name)
            yield Operation("rename", aside, other)

    def replace(self, name: str) -> Iterator[Operation]:
        yield Operation("create", new := self.chance.choice([self.beside(name), self.new_name(f"{OUTSIDE}/")]))
        yield self.writing("pwrite", new, 0, len(self.model.files[name]) or 1)
        yield Operation("rename", new, name)

    def link(self, name: str) -> Iterator[Operation]:
        """Gives a file a lasting second name, or takes one away."""
        if sum(each is self.model.files[name] for each in self.model.files.values()) > 1:
            yield Operation("unlink", name)
        elif sum(each[:5] == name[:5] for each in self.model.files) < (6 if name.startswith("large") else 60):
            yield Operation("link", name, self.beside(name))

    def link_briefly(self, name: str) -> Iterator[Operation]:
        yield Operation("link", name, link := self.chance.choice([self.beside(name), self.new_name(f"{OUTSIDE}/")]))
        yield from self.chance.choice([self.pwrite, self.direct, self.map_briefly])(link)
        yield Operation("unlink", link)

    def sync(self, name: str) -> Iterator[Operation]:
        yield Operation("sync", name)


class Writer:
    def __init__(self, folder: Path, outside: Path) -> None:
        self.folder, self.outside = folder, outside
        # The address and length of each mapping.
        self.mappings: dict[int, tuple[int, int]] = {}

    def path(self, name: str) -> Path:
        return self.outside / Path(name).name if name.startswith(OUTSIDE) else self.folder / name

    def perform(self, operation: Operation) -> None:
        path = self.path(operation.name)
        match operation.kind:
            case "rest":
                pass
            case "mkdir":
                path.mkdir()
            case "link":
                os.link(path, self.path(operation.to))
            case "unlink":
                path.unlink()
            case "rename" | "rename folder":
                path.rename(self.path(operation.to))
            case "store":
                ctypes.memmove(self.mappings[operation.mapping][0] + operation.at, operation.data(), 1)
            case "unmap":
                assert LIBC.munmap(*self.mappings.pop(operation.mapping)) == 0
            case kind:
                flags = {"create": os.O_CREAT | os.O_EXCL, "direct": os.O_DIRECT}.get(kind, 0)
                file = os.open(path, os.O_RDWR | flags, 0o644)
                self.perform_on(file, operation)
                os.close(file)

    def perform_on(self, file: int, operation: Operation) -> None:
        at, size = operation.at, operation.size
        match operation.kind:
            case "pwrite":
                assert os.pwrite(file, operation.data(), at) == size
            case "direct":
                with mmap.mmap(-1, size) as aligned:
                    aligned.write(operation.data())
                    assert os.pwrite(file, aligned, at) == size
            case "punch" | "allocate":
                mode = KEEP_SIZE | PUNCH_HOLE if operation.kind == "punch" else 0
                assert LIBC.fallocate64(file, mode, at, size) == 0, os.strerror(ctypes.get_errno())
            case "truncate":
                os.ftruncate(file, size)
            case "sync":
                os.fdatasync(file)
            case "map":
                # Python's own mappings keep a descriptor open.
                length = os.fstat(file).st_size
                address = LIBC.mmap(None, length, mmap.PROT_READ | mmap.PROT_WRITE, mmap.MAP_SHARED, file, 0)
                assert address != -1, os.strerror(ctypes.get_errno())
                self.mappings[operation.mapping] = address, length


def write(model: Model, writer: Writer, journal: Path) -> None:
    writer.folder.mkdir()
    writer.outside.mkdir()
    counter = os.open(writer.folder / "count", os.O_WRONLY | os.O_CREAT, 0o644)
    times = os.open(journal, os.O_WRONLY | os.O_CREAT, 0o644)
    while True:
        writer.perform(operation := model.step())
        os.pwrite(counter, b"%12d" % model.count, 0)
        os.write(times, struct.pack("d", time.time()))
        time.sleep(operation.rest)
        while journal.with_name("rest").exists():
            time.sleep(0.1)


def main(seed: int, control: Path, outside: Path) -> None:
    volume = Path(os.environ["DUNLIN_VOLUME_DATA"])
    # A second start fails here, since the writers cannot resume.
    (volume / "resting").mkdir()
    for name, content in resting_files().items():
        (volume / name).parent.mkdir(exist_ok=True)
        (volume / name).write_bytes(content)
    for number in range(WRITERS):
        if not os.fork():
            name = f"writer{number}"
            write(Model(seed, number), Writer(volume / name, outside / name), control / name)
    os.wait()
    sys.exit("a writer has ended")


if __name__ == "__main__":
    main(int(sys.argv[1]), Path(sys.argv[2]), Path(sys.argv[3]))

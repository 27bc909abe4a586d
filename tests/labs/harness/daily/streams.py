"""The programs of `run` and `exec`. Marks tell their output from the messages of the command around them."""

import random
from dataclasses import dataclass
from typing import Literal

from .project import IDENTITY, SHELL

Stream = Literal["none", "dump", "load", "filter", "errors"]

BEGIN = "<<<begin>>>"
END = "<<<end>>>"
BODIES: dict[Stream, str] = {
    "none": "printf 'a line\\r\\nno end of line'",
    "dump": "cat /busybox /busybox /busybox",
    "load": "md5sum",
    "filter": "cat",
    "errors": "cat >&2",
}
READERS = "load", "filter", "errors"


@dataclass(frozen=True)
class Program:
    stream: Stream
    input_size: int
    status: int

    def command(self) -> list[str]:
        lines = [
            f"printf '{BEGIN}'; printf '{BEGIN}a warning\\n' >&2",
            f'{IDENTITY}; echo "flag=$FLAG schema=$(cat /db/schema 2>/dev/null)"',
            BODIES[self.stream],
            f"printf '{END}'; printf '{END}' >&2; exit {self.status}",
        ]
        return [*SHELL, "\n".join(lines)]

    def input(self) -> bytes:
        return random.Random(self.input_size).randbytes(self.input_size)

    def __str__(self) -> str:
        return f"[{self.stream}, {self.input_size} bytes in, exit {self.status}]"


def marked(output: bytes) -> bytes:
    """The program's part with its marks, or what has arrived of it."""
    start = output.find(BEGIN.encode())
    end = output.find(END.encode())
    if start < 0 and end < 0:
        return b""
    return output[max(start, 0) : end + len(END) if end >= 0 else None]


def difference(expected: bytes, seen: bytes) -> str:
    pairs = enumerate(zip(expected, seen, strict=False))
    first = next((at for at, (one, other) in pairs if one != other), min(len(expected), len(seen)))
    shown = slice(max(first - 60, 0), first + 60)
    sides = {"Compose": expected, "Dunlin ": seen}
    lines = [f"  {name} {len(output)} bytes: {output[shown]!r}" for name, output in sides.items()]
    return "\n".join([f"  from byte {first}", *lines])

"""The steps that the lab takes when a refusal names them."""

import re
import shlex

from harness.losses import advised

# The lab takes the first row of which a refusal names every command. No row may accept a loss of data.
FOLLOWED = [
    (r"cp \S+ \S+:\S+", r"deploy --accept unsent-edit\S*"),
    (r"cp \S+ \S+:\S+", r"deploy"),
    (r"deploy --accept unsent-edit\S*",),
    (r"deploy",),
    (r"volume move \S+ --node \S+",),
]

# The node has an edit that only a restart has applied. The deploy keeps that file aside.
CONFLICT = re.compile(r"would replace .* content of its own.*`--accept other-data`", re.DOTALL)
BY_HAND = re.compile(r"copy (/\S+) to (/\S+) on (\w+)")
MISSING = re.compile(r"(/\S+) \(of ")


def steps_named(refusal: str) -> list[str]:
    if CONFLICT.search(refusal):
        return ["deploy --accept other-data"]
    named = dict.fromkeys(map(shlex.join, advised(refusal)))
    for row in FOLLOWED:
        matches = [[command for command in named if re.fullmatch(pattern, command)] for pattern in row]
        if all(matches):
            return [command for command in named if any(command in commands for commands in matches)]
    return []

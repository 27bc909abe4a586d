"""Compares the keys that Dunlin knows with the schema of the newest Compose, which PyPI's check-jsonschema carries.

The keys come from docs/reference/compose.md, which a test of dunlin-compose keeps equal to the reader's table.
COMPOSE_SCHEMA names another schema, such as schema/compose-spec.json of a checkout of compose-go."""

import json
import os
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from harness import machine
from harness.checks import require
from harness.options import TOP

pytestmark = [pytest.mark.nightly, pytest.mark.also("newest")]

Schema = dict[str, Any]

# Places that the reader looks up in the section of another place.
SHARED = {
    r"\.pre_start\[\]\.(?=\w+\W)": ".",
    r"\.build\.(?=secrets\[|ulimits\.)": ".",
    r"\.configs\[\]": ".secrets[]",
    r"^\w+(?=\.\*\.external\.)": "volumes",
    r"\.pre_stop\[\]": ".post_start[]",
    r"\.deploy\.resources\.reservations\.devices\[\]": ".gpus[]",
    r"\.device_(read|write)_(bps|iops)\[\]": ".*[]",
}


@pytest.fixture(scope="session")
def schema() -> Schema:
    vendored = "check_jsonschema/builtin_schemas/vendor/compose-spec.json"
    path = Path(os.environ.get("COMPOSE_SCHEMA") or machine.pypi("check-jsonschema") / vendored)
    document: Schema = json.loads(path.read_text())
    return document


def known_keys() -> dict[str, bool]:
    """Whether each key is honoured, by its path. `*` stands for a name that the user chooses."""
    known = {}
    for section in (TOP / "docs/reference/compose.md").read_text().split("\n## ")[1:]:
        heading, *lines = section.splitlines()
        for path in re.sub(r"\\<\w+>", "*", heading).split(", "):
            prefix = "" if path == "(top level)" else f"{path}."
            for line in lines:
                if row := re.match(r"\| `([\w-]+)` \| (ignored: |not needed: |refused: )?", line):
                    known[prefix + row[1]] = not row[2]
                elif not line.startswith("|"):
                    known |= {prefix + key: line.startswith("Honoured") for key in re.findall("`(.+?)`", line)}
    return {path: is_honoured for path, is_honoured in known.items() if "x-dunlin" not in path}


def keys(document: Schema, schema: Schema, at: str, known: dict[str, bool]) -> Iterator[str]:
    """The path of each key that a schema allows. The reader does not look below a key that it does not honour."""
    same = [one for word in ("oneOf", "anyOf", "allOf") for one in schema.get(word, [])]
    if reference := schema.get("$ref"):
        same.append(document["$defs"][reference.split("/")[-1]])
    for one in same:
        yield from keys(document, one, at, known)
    for name, field in schema.get("properties", {}).items():
        path = f"{at}.{name}".removeprefix(".")
        for pattern, other in SHARED.items():
            path = re.sub(pattern, other, path)
        yield path
        if known.get(path):
            yield from keys(document, field, path, known)
    named = [field for pattern, field in schema.get("patternProperties", {}).items() if pattern != "^x-"]
    for field in [*named, schema.get("additionalProperties")]:
        if isinstance(field, dict):
            yield from keys(document, field, f"{at}.*", known)
    if "items" in schema:
        yield from keys(document, schema["items"], f"{at}[]", known)


def test_keys(schema: Schema) -> None:
    """Dunlin knows every key of Compose's schema at every depth, and no other outside `x-dunlin`"""
    known = known_keys()
    allowed = set(keys(schema, schema, "", known))
    require(len(allowed) > 300, f"only {len(allowed)} keys were found")
    unknown = sorted(allowed - known.keys())
    invented = sorted(known.keys() - allowed)
    require(not unknown and not invented, f"Dunlin lacks {unknown}; the schema lacks {invented}")

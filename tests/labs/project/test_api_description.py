"""Compares docs/openapi.json with real answers, and with the description of the last release."""

import importlib
import json
import re
from collections import Counter
from collections.abc import Iterator
from typing import Any

import pytest

from harness import machine
from harness.checks import require, run, until
from harness.hosts import Host, cluster, public
from harness.losses import copied_since
from harness.options import OPTIONS, TOP

Schema = dict[str, Any]

RELEASED = "17c7c10e"
# The changelog names each of these.
REMOVED_ROUTES = ["/v1/replace"]
DESCRIPTION: Schema = json.loads((TOP / "docs/openapi.json").read_text())

PROJECT = """services:
  web:
    command: [PROGRAM, whoami]
    ports: ["8080:80"]
    volumes: [data:/data]
    secrets: [web]
    configs: [web]
    x-dunlin: {runtime: process, http: "shop.test:80"}
  broken: {command: [sh, -c, "echo no; exit 1"], x-dunlin: {runtime: process}}
  nightly: {command: ["true"], x-dunlin: {runtime: process, job: {}}}
volumes: {data: {x-dunlin: {standby: {every: 5s}}}}
secrets: {web: {file: compose.yaml, name: web}}
configs: {web: {content: text, name: web}}
"""


@pytest.fixture(scope="session")
def jsonschema() -> Any:  # noqa: ANN401
    machine.make_importable("jsonschema")
    return importlib.import_module("jsonschema")


def busy_cluster() -> Host:
    cluster(host := public("one"), public("two"))
    host.compose(PROJECT.replace("PROGRAM", OPTIONS.binary), "--detach")
    host.ask("backup", "target", "add", "attic", str(OPTIONS.work / "attic"))
    host.ask("token", "create", "pipeline", "--role", "viewer")
    host.ask("user", "add", "ann", "--role", "viewer")
    until("the volume has a standby copy", lambda: host.replicas() and copied_since(host, 0))
    host.ask("backup", "run", "p")
    return host


def test_answers(jsonschema: Any) -> None:  # noqa: ANN401
    """every GET of a cluster with services, data and a fault answers as its description says"""
    host, wrong, answered = busy_cluster(), [], 0
    for route, methods in DESCRIPTION["paths"].items():
        if "get" not in methods:
            continue
        name = "p" if "projects" in route else "web"
        url = "http://dunlin" + route.format(namespace="p", name=name, volume="p_data")
        said = run("curl", "-s", "--unix-socket", host.api.removeprefix("unix://"), "-w", "\n%{http_code}", url)
        body, _, status = said.rpartition("\n")
        responses = methods["get"]["responses"]
        ((kind, content),) = responses.get(status, responses["default"])["content"].items()
        validator = jsonschema.Draft202012Validator(
            content.get("schema", {}) | {"components": DESCRIPTION["components"]}
        )
        for text in {"application/json": [body], "application/x-ndjson": body.splitlines()}.get(kind, []):
            wrong += [
                f"{route} {error.json_path}: {error.message:.200}" for error in validator.iter_errors(json.loads(text))
            ]
        answered += status == "200"
    require(not wrong, "\n".join(sorted(set(wrong))))
    require(answered >= 50, f"only {answered} routes have answered")


def promises(document: Schema, schema: Schema, at: str, within: tuple[str, ...] = ()) -> Iterator[str]:
    """Each field and value that a schema allows, by its path. The names of schemas do not matter."""
    if (reference := schema.get("$ref")) and reference not in within:
        yield from promises(
            document, document["components"]["schemas"][reference.split("/")[-1]], at, (*within, reference)
        )
    yield from (f"{at}={value}" for value in schema.get("enum", []))
    for name, field in schema.get("properties", {}).items():
        yield f"{at}.{name}"
        yield from promises(document, field, f"{at}.{name}", within)
    inner = [schema.get("items"), schema.get("additionalProperties")]
    for other in inner + [one for key in ("oneOf", "anyOf", "allOf", "prefixItems") for one in schema.get(key, [])]:
        if isinstance(other, dict):
            yield from promises(document, other, at, within)


def operations(document: Schema) -> Iterator[str]:
    for route, methods in document["paths"].items():
        for method, operation in methods.items():
            yield (at := f"{method} {route}")
            for parameter in operation.get("parameters", []):
                yield f"{at} ?{parameter['name']}"
                yield from promises(document, parameter.get("schema", {}), f"{at} ?{parameter['name']}")
            for name, part in {"request": operation.get("requestBody", {}), **operation["responses"]}.items():
                for content in part.get("content", {}).values():
                    yield from promises(document, content.get("schema", {}), f"{at} {name} ")


def test_released_description() -> None:
    """the description keeps every route, parameter, field and value of the last release"""
    machine.skip_unless(f"git -C {TOP} cat-file -e {RELEASED}", f"needs the commit {RELEASED}")
    document = json.loads(run("git", "-C", str(TOP), "show", f"{RELEASED}:docs/openapi.json"))
    for route in REMOVED_ROUTES:
        del document["paths"][route]
    released = set(operations(document))
    require(len(released) > 5_000, f"only {len(released)} promises were found")
    lost = sorted(released - set(operations(DESCRIPTION)))
    require(not lost, f"{len(lost)} are lost: {lost[:20]}")


def test_names_of_schemas() -> None:
    """no two types describe themselves under one name, since the later would replace the earlier"""
    files = run("git", "-C", str(TOP), "grep", "-l", "ToSchema", "--", "*.rs").split()
    types = r"ToSchema\)(?:,\s*schema\(as = (\w+))?[^{;]*?pub (?:struct|enum) (\w+)"
    names = Counter(alias or name for file in files for alias, name in re.findall(types, (TOP / file).read_text()))
    require(len(names) > 300, f"only {len(names)} types were found")
    require(max(names.values()) == 1, f"two types are called {names.most_common(1)[0][0]}")

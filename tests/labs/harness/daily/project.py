"""A project at one moment, and its files, which are the same on both sides."""

import json
from dataclasses import dataclass
from typing import Literal

# Engines trust a registry without TLS only on loopback, so each host has one at this port.
REGISTRY_PORT = 5000
REGISTRY = f"127.0.0.1:{REGISTRY_PORT}"
BASE = "base:1"

# The keys with which a service gets its image. `borrowed` names only the tag that another service builds.
Source = Literal["build", "build and image", "borrowed", "image"]

# Each image has /busybox, whose shell runs its applets, and the file /version.
SHELL = "/busybox", "sh", "-c"
IDENTITY = 'echo "$(cat /version) recipe=$RECIPE dotenv=$DOTENV env_file=$FILE environment=$PLAIN override=$OVER"'
SERVE = f"""mkdir /www; {IDENTITY} >/www/code; cat /db/schema >/www/schema-at-start; ln -s /db/schema /www/schema
trap exit TERM; httpd -f -h /www & wait"""
# A second run changes nothing. The pause lets a service that does not wait start first.
MIGRATE = "sleep 0.3; echo $(cat /migrations/*.sql) >/db/new; mv /db/new /db/schema"
JOB = "migrate"
PROFILE = "debug"


@dataclass(frozen=True)
class Service:
    name: str
    source: Source
    # A service answers at its published port, or else at its route.
    port: int | None = None
    route: str | None = None
    waits: bool = False
    needs_first: bool = False
    is_on_other_node: bool = False
    has_profile: bool = False

    def __str__(self) -> str:
        notes = {
            f"port {self.port}": self.port,
            f"route {self.route}": self.route,
            f"waits for {JOB}": self.waits,
            "needs the first": self.needs_first,
            "on b": self.is_on_other_node,
            f"profile {PROFILE}": self.has_profile,
        }
        return ", ".join([f"{self.name}: {self.source}", *(note for note, holds in notes.items() if holds)])


@dataclass(frozen=True)
class Project:
    name: str
    servers: tuple[Service, ...]
    job: Service | None
    migrations_mount: str
    override_file: str
    # The version of each part that a step can edit. An override of 0 has no variable.
    code: int = 0
    recipe: int = 0
    dotenv: int = 0
    env_file: int = 0
    environment: int = 0
    override: int = 0
    migration: int = 0
    is_broken: bool = False

    @property
    def services(self) -> tuple[Service, ...]:
        return (*self.servers, self.job) if self.job else self.servers

    def has(self, *sources: Source) -> bool:
        return any(service.source in sources for service in self.services)

    def repository(self, source: Source) -> str:
        return f"{self.name}/{'tool' if source == 'image' else 'app'}:latest"

    def entry(self, service: Service) -> dict[str, object]:
        entry: dict[str, object] = {}
        if service.source in ("build", "build and image"):
            entry["build"] = "./app"
        if service.source != "build":
            entry["image"] = f"{REGISTRY}/{self.repository(service.source)}"
        if service is self.job:
            return entry | {"command": escaped(MIGRATE), "volumes": [self.migrations_mount, "db:/db"]}
        routes = {"http": [{"host": service.route, "certificate": "off"}]} if service.route else {}
        placement = {"placement": {"constraints": ["node.hostname==b"]}} if service.is_on_other_node else {}
        entry |= {
            "command": escaped(SERVE),
            "environment": {"DOTENV": "${DOTENV}", "PLAIN": str(self.environment)},
            "env_file": "app.env",
            "ports": [f"{service.port}:80" if service.port else "80"],
            "stop_grace_period": "1s",
            "deploy": {"update_config": {"monitor": "1ms"}} | placement,
            "x-dunlin": {"stop_delay": "0s"} | routes,
        }
        needs = {self.servers[0].name: {"condition": "service_started"}} if service.needs_first else {}
        if service.waits:
            entry["volumes"] = ["db:/db"]
            needs[JOB] = {"condition": "service_completed_successfully"}
        if needs:
            entry["depends_on"] = needs
        if service.has_profile:
            entry["profiles"] = [PROFILE]
        return entry

    def files(self) -> dict[str, str]:
        services = {service.name: self.entry(service) for service in self.services}
        volumes: dict[str, object] = {"db": {}} if self.job else {}
        copied = "missing" if self.is_broken else "code"
        files = {
            "compose.yaml": json.dumps({"name": self.name, "services": services, "volumes": volumes}, indent=1),
            ".env": f"DOTENV={self.dotenv}\n",
            "app.env": f"FILE={self.env_file}\n",
            "app/code": f"{self.name} code={self.code}\n",
            "app/Dockerfile": f"FROM {REGISTRY}/{BASE}\nENV RECIPE={self.recipe}\nCOPY {copied} /version\n",
        }
        if self.override or self.file_flags():
            changed = {self.servers[0].name: {"environment": {"OVER": str(self.override)}}}
            files[self.override_file] = json.dumps({"services": changed})
        if self.job:
            files |= {f"migrations/{number}.sql": f"table{number}\n" for number in range(self.migration + 1)}
        return files

    def file_flags(self) -> tuple[str, ...]:
        return () if self.override_file == "compose.override.yaml" else ("-f", "compose.yaml", "-f", self.override_file)


def escaped(script: str) -> list[str]:
    return [*SHELL, script.replace("$", "$$")]

"""Leaves that join a hub, and the files that they are given."""

import json

from harness.checks import until
from harness.hosts import Host
from harness.options import OPTIONS


def ticket(hub: Host, site: str, *flags: str) -> str:
    labels = ["--label", f"zone={site}", "--label", f"store={site.upper()}"]
    return hub.ask("ticket", "--leaf", *labels, *flags).split()[-1]


def join(hub: Host, leaf: Host, site: str, *flags: str) -> None:
    leaf.start("--join", ticket(hub, site, *flags))
    until(f"{leaf.name} has joined", lambda: leaf.name in hub.alive() and hub.name in leaf.alive())


def given(site: str) -> str:
    file = OPTIONS.work / f"p--at-{site}"
    return file.read_text().strip() if file.exists() else ""


def holders(host: Host, service: str) -> list[str]:
    replicas = json.loads(host.ask("ps", service, "--json"))
    return [one["node_name"] for one in replicas if one["ready"]]


def add_target(hub: Host) -> None:
    (words := OPTIONS.work / "words").write_text("words")
    hub.ask("backup", "target", "add", "t", str(OPTIONS.work / "t"), "--passphrase-file", str(words))

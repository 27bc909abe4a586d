"""Three nodes with a small shop, for the panel to show."""

from harness.checks import until
from harness.hosts import Host, output, public
from harness.options import OPTIONS


def start(host: Host, *others: Host, profile: str = "local") -> None:
    join = ["--join", others[0].ask("ticket", "--role", "admin").split()[-1]] if others else []
    host.start("--profile", profile, "--http", "off", "--https", f"{host.uplink.address}:8443", *join)
    until(f"{host.name} answers", host.nodes)


def open_shop(compose: str) -> dict[str, Host]:
    """Deploys a file whose services have 1, 2 and 3 replicas, and one that fails. `web2` is to serve the panel."""
    hosts = {name: public(name) for name in ("web1", "web2", "db1")}
    first, asked, third = hosts.values()
    start(first)
    for host in asked, third:
        start(host, first)
    (file := OPTIONS.work / "compose.yaml").write_text(compose.replace("PROGRAM", OPTIONS.binary))
    output(first, "deploy", "--timeout", "5s", str(file))
    asked.ask("backup", "target", "add", "offsite", str(OPTIONS.work / "backups"))
    until("the services run", lambda: all(ready in asked.ask("ls") for ready in ("1/1", "2/2", "3/3")))
    until("mailer fails", lambda: "crash" in asked.ask("ps") or "back-off" in asked.ask("ps"))
    return hosts

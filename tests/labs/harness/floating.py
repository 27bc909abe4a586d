"""A LAN for floating addresses."""

from harness.checks import until
from harness.hosts import Host, answering_node, beside, cluster, home

V4, V6, VRRP = "192.168.1.50", "2001:db8::50", "192.168.1.60"


def form() -> tuple[list[Host], Host, int]:
    """Three nodes with a replica each, a client, and the published port."""
    first = home("a", "port-restricted")
    *hosts, client = first, beside(first, "b"), beside(first, "c"), beside(first, "client")
    for number, host in enumerate([*hosts, client], 1):
        host.ip(f"addr add 2001:db8::{number}/64 dev wan")
    cluster(*hosts)
    port = first.deploy("web", "--global")
    until("the service runs", lambda: len(first.replicas()) == 3)
    return hosts, client, port


def holders(hosts: list[Host], address: str) -> list[Host]:
    return [host for host in hosts if f" {address}/" in host.sh("ip addr show dev wan")]


def serves(client: Host, address: str, port: int) -> str:
    with client.connect(port, address, 0.1) as connection:
        return answering_node(connection, "localhost")

"""The paths between nodes, and between their containers."""

import json
import socket
import struct
import time

from harness.checks import require, until
from harness.hosts import Host
from harness.network import Namespace, Router

SUBNET = "10.7.0.0/24"
PORT = 4793


def plug(switch: Router, end: Namespace, number: int) -> None:
    """Gives a host a second interface, in the private network."""
    switch.ip(
        f"link add port{number} type veth peer name vlan netns {end.name}", f"link set port{number} master lan up"
    )
    end.ip(f"addr add 10.7.0.{number}/24 dev vlan", "link set dev vlan up")


def path(host: Host, other: Host) -> str:
    """`direct`, the reason against it, or nothing if the pair is not listed."""
    nodes = json.loads(host.ask("private-network", "ls", "--json"))["nodes"]
    paths = [each for node in nodes if node["name"] == host.name for each in node["paths"] if each["to"] == other.name]
    return "".join("is direct" if each["direct"] else each["why"] for each in paths)


def tunnelled(vni: int, source: str, destination: str) -> bytes:
    """A VXLAN packet with a datagram for a closed port of a container."""
    ends = socket.inet_aton(source) + socket.inet_aton(destination)
    header = struct.pack("!BBHIBB", 0x45, 0, 28, 0, 64, socket.IPPROTO_UDP)
    checksum = 0xFFFF - sum(struct.unpack("!9H", header + ends)) % 0xFFFF
    frame = b"\x02\x42" + ends[4:] + b"\x02\x42" + ends[:4] + b"\x08\x00"
    packet = header + struct.pack("!H", checksum) + ends + struct.pack("!4H", 9, 9, 8, 0)
    return struct.pack("!II", 0x08000000, vni << 8) + frame + packet


def path_is(kind: str, one: Host, other: Host, seconds: float = 60) -> float:
    def holds() -> bool:
        paths = [one.path(other), other.path(one)]
        require(all(path.get("kind") == kind for path in paths), f"the paths are {paths}")
        return True

    return until(f"the path between {one.name} and {other.name} is {kind}", holds, seconds)


def download(caller: Host, port: int, seconds: float = 3) -> float:
    """Returns the Mbit/s of one stream, without its first second."""
    buffer = bytearray(1 << 20)
    with caller.connect(port, timeout=20) as connection:
        connection.sendall(b"B")
        for span in 1, seconds:
            begun, total = time.monotonic(), 0
            while time.monotonic() - begun < span:
                total += (size := connection.recv_into(buffer))
                require(size, "the stream was closed")
        return total * 8e-6 / (time.monotonic() - begun)

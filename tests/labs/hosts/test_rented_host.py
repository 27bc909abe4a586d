"""A rented server: its public address is on a router, a VPN has names of its own, and a proxy in front ends TLS."""

import json
import re
import secrets
import ssl
from functools import partial
from pathlib import Path

import pytest

from harness import resolved
from harness.applications.gitea import Gitea
from harness.certificates import acme_authority, certificate
from harness.checks import until
from harness.hosts import Host, all_alive, home, output, public
from harness.network import internet
from harness.options import OPTIONS

AUTHORITY, RESOLVER = "192.0.2.14", "192.0.2.53"
VPN_DOMAIN, NAS = "tail.example.net", "100.100.100.7"
NAMES = [f"site{number}.example.org" for number in range(29)]

NGINX = """daemon off; pid {work}/nginx.pid; error_log stderr; events {{}}
http {{
  access_log off; client_max_body_size 0;
  server {{
    listen 80; listen 443 ssl; ssl_certificate {key}; ssl_certificate_key {key};
    location / {{
      proxy_pass http://{origin}; proxy_http_version 1.1;
      proxy_set_header Host $host;
      proxy_set_header X-Forwarded-For $remote_addr;
      proxy_set_header X-Forwarded-Proto $scheme;
    }}
  }}
}}"""


@pytest.fixture(scope="session")
def systemd_resolved() -> Path:
    return resolved.unpack()


def rented() -> Host:
    """All of its public address leads to its private one, as in a cloud."""
    host = home("rented", "port-restricted")
    host.router.nft(f"add rule inet filter prerouting iifname wan dnat ip to {host.router.network}.10")
    return host


def in_front_of(origin: Host) -> Host:
    front, settings = public("front"), OPTIONS.work / "nginx.conf"
    key = certificate("DNS:gitea.example.org")
    settings.write_text(NGINX.format(work=OPTIONS.work, key=key, origin=origin.uplink.address))
    front.spawn("nginx", "nginx", "-c", str(settings))
    return front


def test_address_by_nat() -> None:
    """a process answers at an advertised address that is on no interface, and through another node"""
    host, other = rented(), public("other")
    host.start("--advertise", host.uplink.address)
    until("it answers", host.nodes)
    other.start("--join", host.ask("ticket").split()[-1])
    all_alive(host, other)
    port = host.deploy("hello", on=host)
    until("the other node reaches it", lambda: other.whoami(port) == "rented")
    assert '"node":"rented"' in internet().sh(f"curl -sS --noproxy '*' {host.uplink.address}:{port}")


def check_names(host: Host, front: Host) -> None:
    def lookup(name: str) -> str:
        return host.ask("exec", "gitea/server", "--", "sh", "-c", f"getent hosts {name} || echo none").split()[0]

    def status(name: str) -> str:
        return re.findall(r"status: (\w+)", host.sh(f"dig +tries=1 +time=2 {name}"))[0]

    assert lookup(f"nas.{VPN_DOMAIN}") == NAS
    assert lookup("www.example.org") == front.uplink.address
    # The public server has a wildcard below `gitea`.
    assert lookup("tasks.db.gitea") == lookup("tasks.db") != "192.0.2.99"
    # In a loop, a denial would end as a failure, or not in time.
    for server in "127.0.0.53", "10.93.0.1":
        assert status(f"@{server} {secrets.token_hex(4)}.example.com") == "NXDOMAIN"


@pytest.mark.long
@pytest.mark.docker
@pytest.mark.also("traffic")
@pytest.mark.packages("pebble:pebble", "nginx:nginx-light", "dig:bind9-dnsutils", "docker-compose:docker-compose")
def test_rented_host(systemd_resolved: Path, gitea: Gitea) -> None:
    """Gitea is taken over behind NAT and a proxy, finds a VPN's names, and gets 30 certificates with one account"""
    host, others = rented(), [public("two"), public("three")]
    front = in_front_of(host)
    internet().ip(f"addr add {AUTHORITY}/32 dev lo")
    resolved.serve_names(internet(), RESOLVER, {".example.org": front.uplink.address, ".gitea": "192.0.2.99"})
    directory, public_client = acme_authority(AUTHORITY, RESOLVER)
    resolver = resolved.Resolved(systemd_resolved, host, RESOLVER, VPN_DOMAIN, NAS)
    # The last of nsenter's options wins.
    host.inside.append(f"--wdns={gitea.folder}")

    gitea.load(host)
    gitea.docker_compose(host, "up", "--detach")
    gitea.install(host)
    gitea.write(host)
    assert host.docker("exec", "gitea", "getent", "hosts", f"nas.{VPN_DOMAIN}").split()[0] == NAS

    flags = ["--advertise", host.uplink.address]
    for each in host, *others:
        each.environment.append(f"SSL_CERT_FILE={OPTIONS.work}/ca.pem")
    host.start(*flags)
    until("it answers", host.nodes)
    ticket = host.ask("ticket", "--role", "admin", "--uses", "2").split()[-1]
    for other in others:
        other.start("--join", ticket)
    all_alive(host, *others)
    routes = json.dumps([{"host": name, "port": 3000} for name in ["gitea.example.org", *NAMES]])
    gitea.edit("docker-compose.yml", "    container_name:", f"    x-dunlin: {{http: {routes}}}\n    container_name:")
    gitea.dunlin(host, "deploy", "--take-over")
    gitea.wait(host)
    gitea.check(host)

    check_names(host, front)
    resolver.install_dunlin()
    assert host.sh("dig +short db.gitea.dunlin.internal").startswith("10.93.")
    until("the daemon has noticed", lambda: "NXDOMAIN" in host.sh("dig +tries=1 +time=1 first.example.com"))
    check_names(host, front)

    host.ask("https", "enable", "ops@example.org", "--directory", directory)
    for name in "gitea.example.org", *NAMES:
        until(f"{name} has a public certificate", partial(shakes_hands, public_client, host, name), 120)
    said = (OPTIONS.work / "pebble.log").read_text()
    assert re.findall(r"There are now (\d+) accounts", said) == ["1"]
    assert "INVALID" not in said

    gitea.tls = ssl.create_default_context(cafile=OPTIONS.work / "ca.pem")
    for _ in range(20):
        assert gitea.request(front, "/", status=307).headers["Location"] == "https://gitea.example.org/"
    until("`status` names the setting", lambda: "--http-trusted-proxies" in output(others[0], "status"))
    assert front.uplink.address in output(others[0], "status")
    host.restart(*flags, "--http-trusted-proxies", front.uplink.address)
    gitea.wait(front)
    gitea.write(front)
    gitea.check(front)
    until("the warning ends", lambda: "in a loop" not in output(others[0], "status"))


def shakes_hands(client: ssl.SSLContext, host: Host, name: str) -> bool:
    with client.wrap_socket(internet().connect(443, host.uplink.address), server_hostname=name):
        return True

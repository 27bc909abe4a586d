"""Identities of services."""

import json
import re
from typing import Any

import pytest

from harness.checks import require, run, until
from harness.docker_client import docker
from harness.hosts import Host, found, output, public
from harness.images import IMAGE, form
from harness.leaves import join
from harness.options import OPTIONS
from harness.services import replicas

NGINX = """
daemon off; pid /tmp/pid; error_log stderr; events {}
http {
  access_log off;
  client_body_temp_path /tmp/a; proxy_temp_path /tmp/b; fastcgi_temp_path /tmp/c;
  uwsgi_temp_path /tmp/d; scgi_temp_path /tmp/e;
  server {
    listen 8443 ssl;
    ssl_certificate /run/secrets/identity.crt;
    ssl_certificate_key /run/secrets/identity.key;
    ssl_client_certificate /run/secrets/identity-ca.crt;
    ssl_verify_client on;
    if ($$ssl_client_s_dn != "CN=p/web") { return 403; }
    return 200 $$ssl_client_serial;
  }
}
"""


def container(node: str, command: list[str], identity: object, **more: object) -> dict[str, Any]:
    return {
        "image": IMAGE,
        "command": command,
        "stop_grace_period": "0s",
        "deploy": {"placement": {"constraints": [f"node.hostname=={node}"]}},
        "x-dunlin": {"identity": identity},
        **more,
    }


def field(certificate: str, *options: str) -> str:
    return run("openssl", "x509", "-noout", *options, stdin=certificate).strip()


@pytest.mark.long
@pytest.mark.docker
@pytest.mark.also("traffic")
@pytest.mark.packages("nginx:nginx-light")
def test_identity() -> None:
    """nginx admits one service by its certificate and refuses another, across renewals and the removal of an admin"""
    first, second, plain = public("first"), public("second"), public("plain")
    form([first, second], [second], "nginx", "curl")
    plain.start_engine()
    plain.docker("load", "--input", str(OPTIONS.work / "image.tar"))
    plain.start("--join", first.ask("ticket").split()[-1])
    until("the plain node has joined", lambda: "plain" in first.alive())

    nginx = ["/usr/sbin/nginx", "-e", "stderr", "-c", "/nginx"]
    api = container("plain", nginx, None, user="1000", expose=[8443], tmpfs=["/tmp:mode=1777"], configs=["nginx"])
    api["x-dunlin"] = {"identity": {"lifetime": "30s", "uid": 1000}, "secret_signal": "SIGHUP"}
    client = ["sh", "-c", "test -s /run/secrets/identity.pem && exec sleep 999"]
    names = {"aliases": ["web", "web.p.dunlin.internal"]}
    services = {
        "api": api,
        "web": container("second", client, {"lifetime": "30s"}),
        "other": container("plain", client, True, hostname="web", networks={"default": names}),
    }
    first.compose(json.dumps({"services": services, "configs": {"nginx": {"content": NGINX}}}))
    known = replicas(first)

    def inside(name: str, *words: str) -> str:
        return (second if name == "web" else plain).docker("exec", known[name]["workload"], *words)

    def call(name: str) -> str:
        files = ["--cert", "/run/secrets/identity.pem", "--cacert", "/run/secrets/identity-ca.crt"]
        return inside(name, "/usr/bin/curl", "-sS", "-w", " %{http_code}", *files, "https://api.p.dunlin.internal:8443")

    def certificate(name: str) -> str:
        return inside(name, "cat", "/run/secrets/identity.crt")

    until("the first call is admitted", lambda: call("web").endswith(" 200"))
    listed = field(certificate("other"), "-subject", "-ext", "subjectAltName")
    require("web" not in listed and re.search(r"URI:spiffe://\w+/p/other$", listed), f"the names are {listed}")
    key = inside("api", "busybox", "stat", "-c", "%u %a", "/run/secrets/identity.key")
    require(key.strip() == "1000 400", f"the key has the owner and mode {key}")

    oldest, serials = certificate("api"), set()

    def has_outlived_the_first() -> bool:
        serial, status = call("web").rsplit(" ", 1)
        require(status == "200" and call("other").endswith(" 403"), f"the admitted client gets {status}")
        serials.add(serial)
        return run("sh", "-c", "openssl x509 -checkend 0 || true", stdin=oldest).strip() == "Certificate will expire"

    # Not `until`, which would pass over a failed call.
    while not has_outlived_the_first():
        pass
    has_outlived_the_first()
    require(len(serials) >= 3, f"nginx has seen {len(serials)} certificates of its client")
    print(f"  nginx has admitted {len(serials)} certificates of one client, and has outlived its own first one")

    def authorities(name: str) -> int:
        return inside(name, "cat", "/run/secrets/identity-ca.crt").count("BEGIN")

    require(authorities("other") == 2, "the bundle lacks an admin's authority")
    bundle = inside("other", "cat", "/run/secrets/identity-ca.crt")
    first.ask("node", "update", "second", "--role", "node")
    until("the lowered admin's authority is gone", lambda: authorities("other") == 1)
    first.ask("node", "update", "second", "--role", "admin")
    until("the raised admin has an authority", lambda: authorities("other") == 2)
    renewed = inside("other", "cat", "/run/secrets/identity-ca.crt")
    require(set(renewed.split("-----")) != set(bundle.split("-----")), "a withdrawn authority has returned")
    first.power_off()
    second.ask("remove", "first")
    until("the removed admin's authority is gone", lambda: all(authorities(name) == 1 for name in services))
    until("both clients have a new one's", lambda: call("web").endswith(" 200") and call("other").endswith(" 403"))
    after = replicas(second)
    require(all(after[name]["workload"] == known[name]["workload"] for name in services), "a container was replaced")
    require(not any(each["restarts"] for each in after.values()), "a replica has restarted")

    docker(second, "service update --detach --env-add TRIED=yes p_other")
    script = "test $TRIED && cat /run/secrets/identity.crt"
    until("Docker's client keeps the identity", lambda: second.ask("exec", "p/other", "--", "sh", "-c", script))


@pytest.mark.long
@pytest.mark.also("sites")
def test_offline_identity() -> None:
    """a site without its link takes over and reboots with its certificates, and says when they end"""
    hub, one, two = public("hub"), public("one"), public("two")
    found(hub)
    for leaf in one, two:
        join(hub, leaf, "shop")

    def service(name: str, identity: object) -> dict[str, Any]:
        copy = f"cat $$DUNLIN_SECRETS_DIR/identity.crt >{OPTIONS.work}/$$DUNLIN_NODE.{name}; exec sleep 999"
        return {"command": ["sh", "-c", copy], "x-dunlin": {"runtime": "process", "identity": identity}}

    services = {"till": service("till", True), "brief": service("brief", {"lifetime": "30s"})}
    hub.compose(json.dumps({"x-dunlin": {"per": "site"}, "services": services}))
    until("both leaves have both certificates", lambda: len([*OPTIONS.work.glob("*/identities/*.sealed")]) == 4)
    kept = OPTIONS.work.glob("*/identities/*.sealed")
    require(not any(b"PRIVATE KEY" in file.read_bytes() for file in kept), "a key is not sealed")

    def started(host: Host, name: str) -> str:
        return str((OPTIONS.work / f"{host.name}.{name}").read_text())

    lost, left = (one, two) if replicas(hub)["till"]["node_name"] == "one" else (two, one)
    hub.power_off()
    lost.power_off()
    until("the other leaf takes over", lambda: started(left, "till") and started(left, "brief"), 90)
    till = started(left, "till")
    require(field(till, "-subject").endswith("p--at-shop/till"), "the certificate names another service")
    field(till, "-checkend", str(89 * 86_400))

    until("status says that one has expired", lambda: f"on {left.name} expired at" in output(left, "status"), 90)
    print(output(left, "status"))
    explained = output(left, "explain", "p--at-shop/brief")
    require("expired at" in explained, f"explain says: {explained}")
    left.power_off()
    for name in services:
        (OPTIONS.work / f"{left.name}.{name}").unlink()
    left.start()
    until("both start after a reboot", lambda: started(left, "till") == till and started(left, "brief"), 90)

    hub.start()
    until("the link renews it", lambda: hub.name in left.alive() and "expired" not in output(left, "status"), 120)


@pytest.mark.long
def test_missing_identity() -> None:
    """a replica waits for its certificate while no admin's node is up, and a job's run gets the job's"""
    admin, plain = public("admin"), public("plain")
    found(admin)
    plain.start("--join", admin.ask("ticket", "--role", "operator").split()[-1])
    until("the second node has joined", lambda: "plain" in admin.alive() and "admin" in plain.alive())
    here = {"placement": {"constraints": ["node.hostname==plain"]}}
    own = {"runtime": "process", "identity": True}
    copy = f"cat $$DUNLIN_SECRETS_DIR/identity.crt >{OPTIONS.work}/job.crt"
    job = {"command": ["sh", "-c", copy], "deploy": here, "x-dunlin": {**own, "job": {}}}
    admin.compose(json.dumps({"services": {"job": job}}))
    until(
        "the run has the job's name", lambda: field((OPTIONS.work / "job.crt").read_text(), "-subject")[-5:] == "p/job"
    )

    admin.power_off()
    until("the admin's node is down", lambda: "admin" not in plain.alive())
    web = {"command": ["sleep", "999"], "deploy": here, "x-dunlin": own}
    plain.compose(json.dumps({"services": {"job": job, "web": web}}), "--detach")
    until("explain names the certificate", lambda: "waits for the certificate" in output(plain, "explain", "p/web"))
    until("status names it", lambda: "certificate of p/web on plain is missing" in output(plain, "status"))
    print(output(plain, "status"))
    require(not plain.replicas(), "it has started without a certificate")
    admin.start()
    until("it starts once an admin's node is back", plain.replicas)

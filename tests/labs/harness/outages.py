"""The setting of the outages: an image with Debian's WordPress, three hosts, an ACME authority and a receiver."""

import json
import os
import shutil
import ssl
import subprocess
import threading
import urllib.request
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

from harness.certificates import certificate
from harness.checks import require, until
from harness.hosts import Host, public
from harness.network import internet
from harness.options import OPTIONS

# Each host has a registry on its loopback address, and all share one storage.
IMAGE = "127.0.0.1:5000/wordpress"
PLUGINS = "/var/lib/wordpress/wp-content/mu-plugins"
PACKAGES = "wordpress wordpress-theme-twentytwentyone mariadb-server apache2 libapache2-mod-php"
# Sixteen sites on one machine make its daemons slow at times.
FLAGS = ["--no-port-mapping", "--profile", "wan"]

FILES = {
    "etc/wordpress/config-default.php": """<?php
define('DB_HOST', getenv('DB_HOST'));
define('DB_PASSWORD', getenv('DB_PASSWORD'));
define('DISABLE_WP_CRON', true);
define('WP_HTTP_BLOCK_EXTERNAL', true);
// Otherwise WordPress does not log why it has no database.
define('WP_DEBUG', true);
define('WP_DEBUG_DISPLAY', false);
set_error_handler(fn() => true, E_DEPRECATED);
""",
    "etc/apache2/sites-available/000-default.conf": """ServerName localhost
DocumentRoot /usr/share/wordpress
ErrorLog /dev/stderr
CustomLog /dev/stdout common
StartServers 2
MinSpareServers 1
MaxRequestWorkers 10
""",
    "etc/mysql/mariadb.conf.d/90-small.cnf": """[mysqld]
user = mysql
bind-address = 0.0.0.0
skip-name-resolve
innodb_log_file_size = 4M
innodb_buffer_pool_size = 16M
innodb_use_native_aio = 0
""",
    "install": f"""mkdir -p /run/mysqld /run/apache2 {PLUGINS}; chown mysql /run/mysqld
mariadbd &
mariadb-admin --wait=10 ping
mariadb -e "create database wordpress; grant all on wordpress.* to wordpress identified by 'secret'"
DB_HOST=localhost DB_PASSWORD=secret HTTP_HOST=localhost php -r 'define("WP_INSTALLING", true);
  require "/usr/share/wordpress/wp-load.php"; require ABSPATH . "wp-admin/includes/upgrade.php";
  wp_install("Blog", "admin", "admin@example.org", false);'
mariadb-admin shutdown; wait
rm -rf /var/cache/apt /var/lib/apt /usr/share/doc /usr/share/locale /usr/share/man /usr/share/perl
""",
}


def make_image(archive: Path) -> None:
    """Installs the packages and a blog. Only this step needs the network."""
    root = archive.with_name("root")
    shutil.rmtree(root, ignore_errors=True)
    root.mkdir(parents=True)
    script = f"""debootstrap --variant=minbase bookworm "$0"
printf '#!/bin/sh\\nexit 101\\n' >"$0/usr/sbin/policy-rc.d"; chmod +x "$0/usr/sbin/policy-rc.d"
DEBIAN_FRONTEND=noninteractive chroot "$0" apt-get install -y -qq --no-install-recommends {PACKAGES}"""
    subprocess.run(["sh", "-ec", script, root], check=True, stdout=subprocess.DEVNULL)
    pack(root, archive)


def pack(root: Path, archive: Path) -> None:
    for name, text in FILES.items():
        (root / name).write_text(text)
    subprocess.run(["unshare", "--net", "--pid", "--fork", "chroot", root, "sh", "-e", "/install"], check=True)
    subprocess.run(["tar", "-C", root, "-cf", part := archive.with_suffix(".part"), "."], check=True)
    part.rename(archive)
    shutil.rmtree(root)


class Lab:
    """Clients call `entry`, which runs the sites. `spare` runs one database. Verdicts come from `observer`."""

    def __init__(self, archive: Path) -> None:
        self.hosts = self.entry, self.spare, self.observer = public("entry"), public("spare"), public("observer")
        self.outside = "203.0.113.1"
        internet().ip(f"addr add {self.outside}/32 dev lo")
        self.alerts: list[dict[str, Any]] = []
        self.web = urllib.request.build_opener(urllib.request.HTTPCookieProcessor())
        self.start_engines(archive)
        for host in self.hosts:
            ticket = [] if host is self.entry else ["--join", self.entry.ask("ticket", "--role", "admin").split()[-1]]
            host.start(*FLAGS, *ticket)
            until(f"{host.name} answers", host.alive)
        until("the cluster is whole", lambda: all(len(host.alive()) == 3 for host in self.hosts))
        self.start_authority()
        self.start_receiver()
        words = [OPTIONS.binary, "--host", self.observer.api, "--json", "panel", "--no-open"]
        self.server = subprocess.Popen(words, stdout=subprocess.PIPE)
        assert self.server.stdout
        link = json.loads(self.server.stdout.readline())["url"]
        self.panel = self.web.open(link).url.rstrip("/")

    def start_engines(self, archive: Path) -> None:
        storage = {"filesystem": {"rootdirectory": str(OPTIONS.work / "registry")}}
        config = {"version": 0.1, "storage": storage, "http": {"addr": "127.0.0.1:5000"}}
        (file := OPTIONS.work / "registry.yml").write_text(json.dumps(config))
        for host in self.hosts:
            host.spawn("registry", "docker-registry", "serve", str(file))
        self.entry.start_engine()
        self.spare.start_engine()
        script = f"""if [ -d "$2" ]; then cp -a "$2/." "$3"; docker pull --all-tags {IMAGE}; else
  docker import "$0" {IMAGE}:good
  docker run --name bad --network none {IMAGE}:good sh -c 'echo Colour blue >>/etc/apache2/apache2.conf'
  docker commit bad {IMAGE}:bad; docker tag {IMAGE}:good {IMAGE}:followed
  docker push --all-tags {IMAGE}; cp -aT "$3" "$2.part"; mv "$2.part" "$2"
fi
docker --host "$1" pull {IMAGE}:good"""
        pushed = [str(folder / "registry") for folder in (archive.parent, OPTIONS.work)]
        words = ["sh", "-ec", script, str(archive), self.spare.engine, *pushed]
        done = subprocess.run(words, env=os.environ | {"DOCKER_HOST": self.entry.engine}, stdout=subprocess.DEVNULL)
        require(done.returncode == 0, "cannot make the images")

    def start_authority(self) -> None:
        at, own, root = self.outside, str(certificate(f"IP:{self.outside}")), OPTIONS.work / "ca.pem"
        ports = {"listenAddress": f"{at}:14000", "managementListenAddress": f"{at}:15000", "httpPort": 80}
        (file := OPTIONS.work / "pebble.json").write_text(
            json.dumps({"pebble": {**ports, "tlsPort": 443, "certificate": own, "privateKey": own}})
        )
        names = [f"-defaultIPv4={self.entry.uplink.address}", "-defaultIPv6=", "-http01=", "-https01=", "-tlsalpn01="]
        internet().spawn("names", "pebble-challtestsrv", *names)
        pebble = ["pebble", "-config", str(file), "-dnsserver", "127.0.0.1:8053"]
        internet().spawn("pebble", "env", "PEBBLE_VA_NOSLEEP=1", *pebble)
        self.trust = ssl.create_default_context(cafile=root)

        def issuer() -> str:
            return str(urllib.request.urlopen(f"https://{at}:15000/roots/0", context=self.trust).read().decode())

        until("the authority answers", issuer)
        self.trust.load_verify_locations(cadata=issuer())
        # On the host that will be lost.
        self.spare.ask("https", "enable", "ops@example.org", f"--directory=https://{at}:14000/dir", f"--root={root}")

    def misdirect(self, host: str, *, wrong: bool) -> None:
        """Sets or removes a DNS record that points at no node."""
        body = json.dumps({"host": host, "addresses": [self.outside]}).encode()
        self.web.open(f"http://127.0.0.1:8055/{'add-a' if wrong else 'clear-a'}", body)

    def start_receiver(self) -> None:
        alerts = self.alerts

        class Receiver(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                alerts.extend(json.loads(self.rfile.read(int(self.headers["content-length"])))["alerts"])
                self.send_response_only(204)
                self.end_headers()

        server = ThreadingHTTPServer((self.outside, 8099), Receiver)
        threading.Thread(target=server.serve_forever, daemon=True).start()

    def subscribe(self) -> None:
        self.observer.ask("alert", "add", "ops", f"http://{self.outside}:8099/")

    def ask(self, *words: str, on: Host | None = None) -> subprocess.CompletedProcess[str]:
        """Runs a command that may fail."""
        line = [OPTIONS.binary, "--host", (on or self.observer).api, *words]
        return subprocess.run(line, input="", capture_output=True, text=True, timeout=600)

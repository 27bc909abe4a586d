"""Each lab follows a page of the manual, and prepares what its page takes for granted."""

import os
import re
import shutil
import time
from pathlib import Path

import pytest

from harness.applications import catalog, images
from harness.applications.gitea import Gitea
from harness.certificates import acme_authority, certificate
from harness.checks import require, run, until
from harness.forge import ADDRESS, Forge
from harness.guides import Guide
from harness.hosts import Host, beside, cluster, home, output, public, with_empty
from harness.images import engines, installed_files, with_libraries
from harness.losses import copied_since, cut_power, risks
from harness.network import internet, resolve
from harness.options import OPTIONS, TOP
from harness.upgrades import install

# The bcrypt hash of "token-of-the-registry".
REGISTRY_LOGIN = "ann:$2b$04$8.SzstKEnIeGhqGSGVuSKePCMBH31kblKVafEPLHvaW9Gg4dpRll.\n"


def hello(host: Host) -> None:
    host.ask("deploy", "--file", str(TOP / "examples/hello/compose.yaml"))


def with_client(page: str, node: Host, name: str) -> Guide:
    """A node with a published panel, and a computer without a daemon that trusts the panel's certificate."""
    guide = Guide(page, node, public(name))
    resolve("panel.example.org", node.uplink.address)
    cluster(node)
    node.ask("panel", "publish", "panel.example.org")
    until("the cluster has an authority", lambda: "CERTIFICATE" in node.ask("routes", "--authority"))
    (authority := OPTIONS.work / "authority.pem").write_text(node.ask("routes", "--authority"))
    guide.variables[name] = {"DUNLIN_HOST": "", "SSL_CERT_FILE": str(authority), "CURL_CA_BUNDLE": str(authority)}
    until("the panel answers", lambda: guide.run(name, "curl -s https://panel.example.org") == 0)
    return guide


def give_token(guide: Guide, name: str) -> None:
    """Stores the token that the page has just created, as a user does in the settings of a pipeline."""
    tokens = re.findall(r"dunlin_\S+", guide.printed)
    require(tokens, f"no token in: {guide.printed}")
    guide.variables[name] |= {"DUNLIN_HOST": "https://panel.example.org", "DUNLIN_TOKEN": tokens[0]}


@pytest.mark.long
@pytest.mark.docker
@pytest.mark.also("deploy")
@pytest.mark.usefixtures("wordpress_images")
def test_readme() -> None:
    """follows the README's first example"""
    hosts = [public(f"web{number}") for number in (1, 2, 3)]
    for host in hosts:
        host.start_engine()
        images.load([catalog.NGINX], host.engine)
    cluster(*hosts)
    guide = Guide("../README.md", *hosts)
    guide.follow("Now the host `web1` loses power")
    cut_power(hosts[0])
    until("the host is lost", lambda: "node web1 does not answer" in output(hosts[1], "status"))
    until("its replica is replaced", lambda: "all 3 replicas are ready" in output(hosts[1], "status"))
    guide.follow()


def servers(gitea: Gitea, *names: str) -> list[Host]:
    """Stands for the page's `install` and `add`. Each host has a /srv of its own, and the images of the page."""
    hosts = [public(name) if name == "web1" else with_empty(name, Path("/srv")) for name in names]
    gitea.load(*hosts)
    for host in hosts:
        host.docker("tag", "postgres:latest", "postgres:17")
    cluster(*hosts)
    return hosts


@pytest.mark.long
@pytest.mark.docker
@pytest.mark.also("data")
@pytest.mark.packages("pebble:pebble")
def test_guide_production(gitea: Gitea, forge: Forge) -> None:
    """follows the page 'A production site': Gitea keeps its data through a power cut and the loss of all hosts"""
    (OPTIONS.work / "srv/gitea").mkdir(parents=True)
    run("mount", "--bind", str(OPTIONS.work / "srv"), "/srv")
    directory, gitea.tls = acme_authority(ADDRESS)
    web1, web2, web3 = servers(gitea, "web1", "web2", "web3")
    guide = Guide("start/production.md", web1, web2, web3)
    guide.folder = Path("/srv/gitea")
    (guide.folder / ".env").write_text("DB_PASSWORD=gitea\n")
    guide.substitute("https://ntfy.sh/TOPIC", f"http://{ADDRESS}/alerts --acme-directory {directory}")
    guide.substitute("s3:https://BUCKET.HOST/dunlin", str(OPTIONS.work / "store"))
    guide.follow("Gitea now shows its setup form")
    shutil.move(guide.folder / "dunlin-recovery.json", OPTIONS.work)
    gitea.install(web1)
    gitea.write(web1)
    written = time.time()
    until("the copies have the repository", lambda: copied_since(web2, written), 120)
    guide.follow("## When a host is lost")

    cut_power(web1)
    gitea.wait(web2)
    gitea.check(web2)
    until("an alert names the host", lambda: "web1" in str(forge.alerts))
    guide.follow("When `web1` is back")
    web1.start_engine()
    web1.start()
    until("the older copies are named", lambda: "older-copy" in risks(web2))
    until("web1 has set them aside", lambda: output(web2, "volume", "ls").count("set aside") == 2)
    guide.follow("## When all hosts are lost")

    gitea.write(web1)
    web2.ask("backup", "run", "gitea")
    for host in web1, web2, web3:
        cut_power(host)
    new, *_ = servers(gitea, "new1", "new2", "new3")
    new.inside.append(f"--wdns={OPTIONS.work}")
    guide.hosts[new.name] = new
    guide.follow()
    gitea.wait(new)
    gitea.check(new)


@pytest.mark.long
@pytest.mark.docker
@pytest.mark.also("git")
def test_guide_git(forge: Forge) -> None:
    """follows the page 'Deploy from git'"""
    forge.is_public = True
    resolve("git.example.org", ADDRESS)
    engines(a := public("a"))
    cluster(a)
    guide = Guide("guides/git.md", a)
    run("git", "init", "-q", "--bare", "-b", "main", origin := str(forge.folder.with_name("shop.git")))
    settings = ["user.name=Ann", "user.email=ann@example.org", "push.default=current"]
    run("git", "clone", "-q", *(f"--config={each}" for each in settings), origin, str(guide.folder))
    guide.follow()


@pytest.mark.long
@pytest.mark.docker
@pytest.mark.also("images")
def test_guide_images() -> None:
    """follows the page 'Images and registries'"""
    internet().ip(f"addr add {ADDRESS}/32 dev lo")
    resolve("registry.example.org", ADDRESS)
    key = certificate("DNS:registry.example.org")
    os.environ |= {"SSL_CERT_FILE": str(OPTIONS.work / "ca.pem"), "no_proxy": "*", "NO_PROXY": "*"}
    (logins := OPTIONS.work / "logins").write_text(REGISTRY_LOGIN)
    (settings := OPTIONS.work / "registry.yaml").write_text(f"""version: 0.1
storage: {{filesystem: {{rootdirectory: {OPTIONS.work}/registry}}}}
http: {{addr: "{ADDRESS}:443", tls: {{certificate: {key}, key: {key}}}}}
auth: {{htpasswd: {{realm: lab, path: {logins}}}}}
""")
    internet().spawn("registry", "docker-registry", "serve", str(settings))
    engines(laptop := public("laptop"))
    (a := public("a")).start_engine()
    cluster(a)
    guide = Guide("guides/images.md", a, laptop)
    (guide.folder / "token").write_text("token-of-the-registry\n")
    login = "docker login registry.example.org -u ann --password-stdin <token"
    until("the registry takes the login", lambda: guide.run("laptop", login) == 0)
    guide.variables["laptop"]["DUNLIN_HOST"] = a.api
    guide.follow()


@pytest.mark.long
@pytest.mark.docker
@pytest.mark.also("deploy")
def test_guide_pipelines() -> None:
    """follows the page 'Deploy from a pipeline'"""
    engines(a := public("a"))
    guide = with_client("guides/pipelines.md", a, "ci")
    guide.follow("## Deploy\n")
    give_token(guide, "ci")
    guide.follow()


@pytest.mark.long
@pytest.mark.docker
@pytest.mark.also("traffic")
@pytest.mark.packages("etcd:etcd-server", "etcdctl:etcd-client")
def test_guide_clustered() -> None:
    """follows the page 'Clustered software'"""
    hosts = [public(name) for name in "abc"]
    engines(*hosts, image="quay.io/coreos/etcd:v3.5.21", files=with_libraries("etcd", "etcdctl"))
    cluster(*hosts)
    Guide("guides/clustered.md", *hosts).follow()


@pytest.mark.long
@pytest.mark.docker
@pytest.mark.also("sites")
def test_guide_fleet() -> None:
    """follows the page 'A fleet'"""
    hub, berlin, paris = public("hub"), home("berlin1", "port-restricted"), home("paris1", "port-restricted")
    engines(hub, berlin, paris)
    cluster(hub)
    guide = Guide("guides/fleet.md", hub, berlin, paris)
    guide.follow("## While a site is offline")
    paris.uplink.cut()
    guide.follow("When the link is back")
    paris.uplink.cut(False)
    guide.follow()


@pytest.mark.long
@pytest.mark.docker
@pytest.mark.also("sites")
def test_guide_devices() -> None:
    """follows the page 'Devices that come and go'"""
    hub, van1, van2 = public("hub"), home("van1", "port-restricted"), home("van2", "port-restricted")
    engines(hub, van1, van2)
    cluster(hub)
    guide = Guide("guides/devices.md", hub, van1, van2)
    guide.follow("## While a device is away")
    van2.uplink.cut()
    guide.follow("When the van has a link again")
    van2.uplink.cut(False)
    guide.follow()


@pytest.mark.long
@pytest.mark.docker
@pytest.mark.also("plugins")
def test_guide_plugins() -> None:
    """follows the page 'Plugins'"""
    files = {path for path in installed_files("python3") if not str(path).startswith("/usr/share/")}
    engines(a := public("a"), image="python:3-slim", files=files | with_libraries("/usr/bin/python3"))
    a.docker("tag", "python:3-slim", "python:latest")
    cluster(a)
    Guide("guides/plugins.md", a).follow()


@pytest.mark.long
@pytest.mark.docker
@pytest.mark.also("pods")
def test_guide_pods() -> None:
    """follows the page 'Sidecars and init containers'"""
    engines(a := public("a"))
    cluster(a)
    Guide("guides/pods.md", a).follow()


@pytest.mark.long
@pytest.mark.docker
@pytest.mark.also("traffic")
def test_guide_networks() -> None:
    """follows the page 'Networks'"""
    engines(a := public("a"))
    cluster(a)
    Guide("guides/networks.md", a).follow()


@pytest.mark.long
@pytest.mark.docker
@pytest.mark.also("traffic")
def test_guide_rules() -> None:
    """follows the page 'Rules for calls, and bandwidth'"""
    engines(a := public("a"))
    cluster(a)
    Guide("guides/rules.md", a).follow()


@pytest.mark.long
@pytest.mark.docker
@pytest.mark.also("traffic")
def test_guide_private() -> None:
    """follows the page 'Private networks'"""
    a = home("a", "port-restricted")
    engines(a, b := beside(a, "b"))
    cluster(a, b)
    Guide("guides/private-networks.md", a, b).follow()


@pytest.mark.long
@pytest.mark.docker
@pytest.mark.also("runtimes")
def test_guide_resources() -> None:
    """follows the page 'CPU and memory'"""
    engines(a := public("a"))
    cluster(a)
    Guide("guides/resources.md", a).follow()


@pytest.mark.long
@pytest.mark.docker
@pytest.mark.also("security")
@pytest.mark.packages("nginx:nginx-light")
def test_guide_identities() -> None:
    """follows the page 'Identities of services'"""
    folders = map(Path, ("/var/log/nginx", "/var/lib/nginx", "/run"))
    engines(a := public("a"), image="nginx", files={*with_libraries("nginx", "curl"), *folders})
    cluster(a)
    Guide("guides/identities.md", a).follow()


@pytest.mark.also("hosts")
def test_guide_joining() -> None:
    """follows the page 'Joining'"""
    a = home("a", "port-restricted")
    guide = Guide("operate/joining.md", a, beside(a, "b"), beside(a, "kiosk"))
    # `Host.start` would turn mDNS off. The service makes this a cluster in use, which joins no other.
    require(guide.run("a", "dunlin up &\ndunlin run --name web -- dunlin whoami") == 0, guide.printed)
    guide.follow()


@pytest.mark.long
@pytest.mark.also("hosts")
def test_guide_addresses() -> None:
    """follows the page 'Floating addresses'"""
    a = home("a", "port-restricted")
    hosts = [a, beside(a, "b"), beside(a, "c")]
    cluster(*hosts)
    hello(a)
    guide = Guide("operate/addresses.md", *hosts, beside(a, "laptop"))
    guide.follow("## When the holder fails")
    [holder] = [host for host in hosts if "192.168.1.50/" in host.sh("ip address")]
    holder.power_off()
    guide.follow()


@pytest.mark.long
@pytest.mark.also("sites")
def test_guide_sites() -> None:
    """follows the page 'Several sites'"""
    Guide("operate/sites.md", public("server"), home("home", "port-restricted"), home("van", "symmetric")).follow()


@pytest.mark.long
@pytest.mark.also("security")
def test_guide_users() -> None:
    """follows the page 'Users and roles'"""
    guide = with_client("operate/users.md", a := public("a"), "laptop")
    hello(a)
    guide.follow()


@pytest.mark.long
@pytest.mark.docker
@pytest.mark.also("security")
def test_guide_rights() -> None:
    """follows the page 'Namespaces and pools'"""
    engines(a := public("a"))
    guide = with_client("operate/rights.md", a, "ci")
    (van := public("van7")).start("--join", a.ask("ticket", "--uses", "1").split()[-1])
    until("the van has joined", lambda: van.name in a.alive())
    guide.follow("The blog's pipeline")
    give_token(guide, "ci")
    guide.follow()


@pytest.mark.long
@pytest.mark.also("panel")
def test_guide_panel() -> None:
    """follows the page 'Panel'"""
    cluster(a := public("a"))
    Guide("operate/panel.md", a).follow()


@pytest.mark.long
@pytest.mark.also("upgrade")
def test_guide_upgrade() -> None:
    """follows the page 'Upgrade'"""
    hosts = public("a"), public("b")
    new = install(*hosts)
    cluster(*hosts)
    guide = Guide("operate/upgrade.md", *hosts)
    shutil.move(new, guide.folder / "dunlin-new")
    guide.follow()

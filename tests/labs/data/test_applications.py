"""Real applications, from the Compose files that their users have."""

import pytest

from harness.applications.gitea import NEXT_VERSION, VERSION, Gitea
from harness.applications.shop import Shop
from harness.applications.wordpress import WordPress
from harness.hosts import cluster, public

pytestmark = pytest.mark.docker


@pytest.mark.packages("docker-compose:docker-compose")
@pytest.mark.quick
def test_wordpress_takeover(wordpress: WordPress) -> None:
    """WordPress keeps the posts and uploads that it got under Docker Compose, and takes new ones"""
    host = public("one")
    wordpress.load(host)
    wordpress.docker_compose(host, "up", "--detach")
    wordpress.install(host)
    wordpress.write(host)
    wordpress.write(host)
    old = set(host.docker("ps", "--quiet", "--no-trunc").split())
    assert len(old) == 4

    cluster(host)
    wordpress.dunlin(host, "deploy", "--take-over")
    assert {service for service, _, _ in host.replicas()} == {"db", "php", "nginx", "cron"}
    assert old <= set(host.docker("ps", "--quiet", "--no-trunc", "--filter", "status=exited").split())
    wordpress.check(host)

    # Nothing may depend on the old containers or their volumes.
    wordpress.docker_compose(host, "down", "--volumes")
    newest = wordpress.write(host)
    wordpress.check(host)
    # cron has the database, and the files that PHP writes.
    script = "require 'wp-load.php'; readfile(get_attached_file(get_posts(['post_type' => 'attachment'])[0]->ID));"
    assert host.ask("exec", "wordpress/cron", "php", "-r", script) == newest.upload.decode()

    # The check would have noticed a loss.
    host.ask("exec", "wordpress/cron", "sh", "-c", f"truncate --size -1 wp-content/uploads/*/*/{newest.title}.txt")
    assert wordpress.lost(host) == {newest: "the upload differs"}


@pytest.mark.long
def test_gitea_update(gitea: Gitea) -> None:
    """Gitea keeps repositories and attachments through a new version and a restart, and answers on every node"""
    one, two = public("one"), public("two")
    gitea.load(one, two)
    cluster(one, two)
    gitea.dunlin(one, "deploy")
    gitea.install(one)
    assert gitea.version(one) == VERSION
    record = gitea.write(one)
    gitea.write(two)
    assert (gitea.folder / f"gitea/git/repositories/owner/{record.title}.git/HEAD").exists()
    assert (gitea.folder / "postgres/PG_VERSION").exists()

    gitea.edit("docker-compose.yml", VERSION, NEXT_VERSION)
    gitea.dunlin(one, "deploy")
    assert gitea.version(one) == NEXT_VERSION
    gitea.check(one)
    gitea.write(one)

    gitea.dunlin(two, "restart", "gitea")
    gitea.write(two)
    gitea.check(two)
    # All hosts of a lab see the same folders, so the data alone would not show a move.
    assert {node for _, node, _ in one.replicas()} == {"one"}


@pytest.mark.long
def test_shop_update(shop: Shop) -> None:
    """the shop is built and migrated, and keeps orders and queued work through a new release and a restart"""
    one, two = public("one"), public("two")
    shop.load(one, two)
    cluster(one, two)
    shop.dunlin(one, "deploy")
    shop.install(one)
    shop.write(one)
    shop.write(two)
    shop.check(two)

    shop.edit("shop/urls.py", "RELEASE = 1", "RELEASE = 2")
    shop.dunlin(one, "deploy")
    assert shop.probe(one).json() == {"release": 2, "orders": 2}
    shop.write(one)
    shop.check(one)

    shop.dunlin(one, "stop", "worker")
    queued = shop.write(one)
    shop.dunlin(one, "restart", "redis")
    assert not shop.request(one, f"/orders/{queued.key}").json()["completed"]
    shop.dunlin(one, "start", "worker")
    shop.check(one)

    # No registry has an image that the deploy has built, so the restart asks none for it.
    assert "shop-web" not in shop.dunlin(two, "restart", "shop")
    shop.write(two)
    shop.check(two)

"""Commands work while a host is away. The page on testing shows this lab as its example."""

import pytest

from harness.applications.wordpress import WordPress
from harness.checks import until
from harness.hosts import all_alive, cluster, public


@pytest.mark.long
@pytest.mark.docker
def test_stop_while_away(wordpress: WordPress) -> None:
    """a stop succeeds while the host with the data is cut off, takes effect when it is back, and loses no post"""
    home, other = public("home"), public("other")
    wordpress.load(home)
    cluster(home, other)
    wordpress.dunlin(home, "deploy")
    wordpress.install(home)
    wordpress.write(home)

    home.uplink.cut()
    assert "home does not answer" in wordpress.dunlin(other, "stop", "wordpress")
    home.uplink.cut(False)
    all_alive(home, other)
    until("its containers have stopped", lambda: not home.docker("ps", "--quiet"))

    other.ask("start", "wordpress")
    wordpress.wait(home)
    wordpress.check(home)

"""Follows the guide on production and staging. An application with a table and uploads judges the results."""

import pytest

from harness.applications import catalog, images
from harness.applications.fixtures import build
from harness.checks import until
from harness.guides import Guide
from harness.hosts import cluster, public

IMAGES = [catalog.postgres(16), catalog.postgres(17), catalog.ORDERS]
PROD, STAGING = 8080, 8081


@pytest.fixture(scope="session")
def staging_images() -> None:
    build(IMAGES)


def answer(guide: Guide, port: int, flags: str = "") -> str:
    guide.run("a", f"curl -s --max-time 20 {flags} localhost:{port}/cgi-bin/orders")
    return guide.printed.strip()


def check(guide: Guide, port: int, major: int, rows: str, files: str | None = None) -> None:
    expected = f"PostgreSQL {major}; rows: {rows}; files: {files or rows}"
    until(f"port {port} answers '{expected}'", lambda: answer(guide, port) == expected)


def order(guide: Guide, port: int, name: str) -> None:
    until(f"port {port} reaches its database", lambda: "rows:" in answer(guide, port))
    assert name in answer(guide, port, f"--data {name}")


@pytest.mark.long
@pytest.mark.docker
@pytest.mark.also("data")
@pytest.mark.usefixtures("staging_images")
def test_guide_staging() -> None:
    """follows the page 'Production and staging': no order is lost, and staging gets them and gives them back"""
    (host := public("a")).start_engine()
    images.load(IMAGES, host.engine)
    cluster(host)
    guide = Guide("guides/staging.md", host)
    guide.follow("## Change the password")
    order(guide, PROD, "apple")
    order(guide, STAGING, "test1")

    guide.follow("Change it in the database too")
    assert "--accept changed-password" in guide.printed
    check(guide, PROD, 16, "apple")
    guide.follow("## Upgrade PostgreSQL")
    order(guide, PROD, "bread")
    check(guide, PROD, 16, "apple bread")

    guide.follow("## Copy production to staging")
    order(guide, PROD, "cheese")
    check(guide, PROD, 17, "apple bread cheese")
    order(guide, STAGING, "test2")
    check(guide, STAGING, 17, "test2", "test1 test2")
    assert guide.run("a", "dunlin exec staging/web printenv SEND_MAIL") == 0, "the override was forgotten"

    guide.follow("The data comes with production's password")
    assert "POSTGRES_PASSWORD differs" in guide.printed
    assert "rows:" not in answer(guide, STAGING)
    guide.follow("For a day, staging can")
    check(guide, STAGING, 17, "apple bread cheese")
    order(guide, STAGING, "test3")

    guide.follow()
    check(guide, STAGING, 17, "test2", "test1 test2")
    check(guide, PROD, 17, "apple bread cheese")

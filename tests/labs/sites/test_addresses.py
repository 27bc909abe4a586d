"""Hosts change their addresses, or cannot be called."""

import pytest

from harness.scenarios import scenario


@pytest.mark.long
def test_moved() -> None:
    """all hosts get other addresses, and one is new"""
    scenario("moved")


@pytest.mark.long
def test_roaming() -> None:
    """daemons detect addresses that appear late or change"""
    scenario("roaming")


@pytest.mark.long
def test_behind() -> None:
    """a router blocks the connections to a host"""
    scenario("behind")

"""Nodes that are removed, stolen or hostile."""

import pytest

from harness.scenarios import scenario


def test_removed() -> None:
    """a host is removed for good, and comes back as a new node"""
    scenario("removed")


def test_hostile() -> None:
    """foreign nodes, lying members and floods"""
    scenario("hostile")


def test_stolen() -> None:
    """a program gets all files of a plain node"""
    scenario("stolen")


@pytest.mark.long
def test_siege() -> None:
    """a hundred megabytes and ten thousand connections for each port"""
    scenario("siege")

"""The daemon's log is on a disk that takes no more."""

from harness.checks import until
from harness.hosts import public
from harness.options import OPTIONS


def test_full_log() -> None:
    """a daemon that cannot write its log goes on"""
    host = public("one")
    (wrapper := OPTIONS.work / "full").write_text(f'#!/bin/sh\nexec {OPTIONS.binary} "$@" >/dev/full 2>&1\n')
    wrapper.chmod(0o755)
    host.binary = str(wrapper)
    host.start()
    until("the daemon answers", host.alive, 20)
    port = host.deploy("web")
    until("its service answers", lambda: host.whoami(port))

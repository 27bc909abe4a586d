"""Mounts that the former release has deployed keep their containers, their paths and their backups."""

import json
from pathlib import Path

import pytest

from harness.checks import until
from harness.hosts import with_empty
from harness.images import IMAGE, form
from harness.options import OPTIONS

pytestmark = [pytest.mark.long, pytest.mark.docker, pytest.mark.also("data")]

MOUNTS = {
    "app": ["./data:/data", "./app.ini:/app.ini", "./conf:/conf:ro", "./motd:/motd:ro"],
    "proxy": ["./motd:/motd:ro", "/srv/tls/cert:/cert:ro"],
}
IDLE = {"image": IMAGE, "command": ["sleep", "9999"], "stop_grace_period": "0s"}
QUICK = {"deploy": {"update_config": {"monitor": "1ms"}}}


def test_deployed_mounts(former: str) -> None:
    """neither the upgrade nor a deploy of the same files restarts a container, and the old backup restores"""
    host = with_empty("a", Path("/srv"))
    host.binary = former
    form([host], [host])
    services = {name: IDLE | QUICK | {"volumes": mounts} for name, mounts in MOUNTS.items()}
    host.sh(f"""mkdir -p /srv/shop/data /srv/shop/conf /srv/tls; cd /srv/shop
        echo first | tee data/row app.ini conf/site motd /srv/tls/cert
        echo '{json.dumps({"name": "shop", "services": services})}' >compose.yaml
        git init; git add compose.yaml app.ini conf motd; cp -a /srv/shop /srv/second; rm /srv/second/data/row""")

    def dunlin(words: str, checkout: str = "shop") -> str:
        return host.sh(f"cd /srv/{checkout}; {host.binary} --host {host.api} {words} 2>&1")

    def state() -> tuple[set[str], ...]:
        configs = {json.dumps(each, sort_keys=True) for each in json.loads(dunlin("config ls --json"))}
        return set(host.docker("ps", "--quiet").split()), configs

    def seen() -> list[str]:
        return dunlin("exec shop/app -- cat /data/row /app.ini /conf/site").split()

    dunlin(f"setup --backups {OPTIONS.work}/store --recovery-file {OPTIONS.work}/recovery.json")
    dunlin("deploy --timeout 90s")
    dunlin("backup run shop")
    before = state()
    assert len(before[0]) == len(MOUNTS)

    host.binary = OPTIONS.binary
    host.restart()
    until("the new daemon has the replicas", lambda: len(host.replicas()) == len(MOUNTS))
    assert state() == before
    for checkout in "shop", "second", "shop":
        print(dunlin("deploy --timeout 90s", checkout))
        assert state() == before, checkout

    dunlin("exec shop/app -- sh -c 'echo second | tee /data/row /app.ini'")
    for words in "stop shop", "backup restore shop", "start shop --timeout 90s":
        dunlin(words)
    assert seen() == ["first", "first", "first"]

    host.sh("echo edited >/srv/second/conf/site")
    dunlin("deploy --timeout 90s", "second")
    assert seen() == ["first", "first", "edited"]

"""A rollback with data follows a version that has failed."""

import json

import pytest

from harness.checks import require, until
from harness.forge import TOKEN, URL, Forge
from harness.hosts import found, public
from harness.options import OPTIONS


def project(version: int, *, fails: bool = False) -> str:
    own = {"x-dunlin": {"runtime": "process"}, "environment": {"VERSION": str(version)}}
    script = f'echo {version} >>"$$DUNLIN_VOLUME_DATA/rows"; ' + ("exit 1" if fails else "exec sleep 1000")
    db = {"command": ["sh", "-c", script], "volumes": ["data:/data"], **own}
    services = {"app": {"command": ["sleep", "1000"], **own}, "db": db}
    keys = {"backup_before_update": True}
    return json.dumps({"name": "p", "x-dunlin": keys, "services": services, "volumes": {"data": {}}})


@pytest.mark.long
def test_skipped_version() -> None:
    """a rollback with data finds its backup if only some services of the version before have worked"""
    found(host := public("a"))
    host.ask("backup", "target", "add", "store", str(OPTIONS.work / "store"))
    host.compose(project(1))
    (file := OPTIONS.work / "compose.yaml").write_text(project(2, fails=True))
    host.refuses("", "deploy", "--file", str(file))
    until("app has worked", lambda: "complete" in host.ask("rollout", "status", "p/app"))
    host.compose(project(3))
    rows = OPTIONS.work / "a/volumes/p/p_data/rows"
    require(set(rows.read_text().split()) == {"1", "2", "3"}, "not every version has written")

    host.ask("project", "rollback", "p", "--data", "--yes")
    until("the first version runs on its own data", lambda: rows.read_text().split() == ["1", "1"])
    require('"VERSION": "1"' in host.ask("inspect", "p/app", "--json"), "app has another version than db")


@pytest.mark.also("jobs")
def test_failed_hook() -> None:
    """a second rollback does not repeat the hook of the revision that the first has undone"""
    found(host := public("a"))
    runs = OPTIONS.work / "runs"

    def file(version: int) -> str:
        hook = {"command": ["sh", "-c", f"echo {version} >>{runs}; test {version} = 1"]}
        own = {"runtime": "process", "hooks": {"pre_deploy": hook}}
        service = {"command": ["sleep", "1000"], "environment": {"VERSION": str(version)}, "x-dunlin": own}
        (path := OPTIONS.work / "p.json").write_text(json.dumps({"name": "p", "services": {"app": service}}))
        return str(path)

    host.ask("deploy", "--file", file(1))
    host.refuses("hook", "deploy", "--file", file(2))
    host.ask("rollback", "p/app")
    before = runs.read_text()
    host.refuses("would repeat the pre_deploy hook", "rollback", "p/app")
    require(runs.read_text() == before, "the hook has run again")


@pytest.mark.long
def test_failed_migration(forge: Forge) -> None:
    """after git has rolled a failed commit back, a rollback with data restores the data and keeps the version"""
    found(host := public("a"))
    host.ask("backup", "target", "add", "store", str(OPTIONS.work / "store"))
    (token := OPTIONS.work / "token").write_text(TOKEN)
    forge.commit({"compose.yaml": project(1)})
    host.ask("git", "add", "p", URL, "--token-file", str(token), "--every", "1h", "--host-access")
    forge.commit({"compose.yaml": project(2)})
    host.ask("git", "sync", "p")
    # The rollback has to deploy this service anew, and must not take that for an update.
    bad = json.loads(project(3, fails=True))
    del bad["services"]["app"]
    forge.commit({"compose.yaml": json.dumps(bad)})
    host.refuses("but not its data: `dunlin project rollback p --data`", "git", "sync", "p")
    rows = OPTIONS.work / "a/volumes/p/p_data/rows"
    require("3" in rows.read_text(), "the failed commit has not written")
    require(
        (saved := host.ask("backup", "ls", "p")).count("p/p_data") == 2, f"the rollback has saved bad data: {saved}"
    )

    host.refuses("only their data goes back", "project", "rollback", "p", "--data")
    host.ask("project", "rollback", "p", "--data", "--yes")
    until("the second version runs on its own data", lambda: rows.read_text().split() == ["1", "2", "2"])
    host.refuses("would follow an earlier rollback", "project", "rollback", "p", "--data", "--yes")
    host.ask("project", "rollback", "p")
    host.ask("project", "rollback", "p", "--data", "--yes")
    until("the first version runs on its own data", lambda: rows.read_text().split() == ["1", "1"])

    for version in 4, 5:
        forge.commit({"compose.yaml": project(version, fails=True)})
        host.refuses("rolled back", "git", "sync", "p")
    host.refuses("several updates of p were undone", "project", "rollback", "p", "--data", "--yes")

"""A host shuts down in order."""

import json
import os
import signal
import subprocess
import time
from itertools import permutations
from pathlib import Path
from subprocess import PIPE

import pytest

from harness.checks import require, run, until
from harness.hosts import Host, all_alive, found, output, public
from harness.images import form
from harness.losses import risks
from harness.options import OPTIONS
from harness.services import replicas

# The application says farewell to the database by its name. The database needs longer than Docker's default grace.
SHOP = """services:
  db:
    image: local/tools
    stop_signal: SIGUSR1
    stop_grace_period: 60s
    volumes: [data:/data]
    command:
      - sh
      - -c
      - trap 'echo signal >>/data/log; sleep 11; echo clean >>/data/log; exit 0' USR1; httpd -h /etc; sleep 999 & wait
  app:
    image: local/tools
    depends_on: [db]
    volumes: [data:/data]
    command:
      - sh
      - -c
      - trap 'sleep 1; wget -qO- db/hosts && echo farewell >>/data/log; exit 0' TERM; httpd; sleep 999 & wait
volumes: {data: {}}
"""


def shut_down() -> None:
    one, two = public("one"), public("two")
    form([one, two], [one])
    one.compose(SHOP)
    grace = one.docker("inspect", "--format={{.Config.StopTimeout}}", replicas(one)["db"]["workload"])
    require(grace == "60\n", f"the engine would give the database {grace}")
    one.ask("systemd", "shutdown")
    log = (OPTIONS.work / "one/volumes/p/p_data/log").read_text().split()
    require(log == ["farewell", "signal", "clean"], f"the services have logged {log}")
    require(not one.docker("ps", "--quiet"), "a container still runs")
    one.daemon.terminate()
    one.daemon.wait()
    require(not (OPTIONS.work / "one/listeners.sock").exists(), "a holder keeps the data disk busy")
    until("the peer knows why", lambda: "since it was shut down" in output(two, "status"))
    one.restart()
    until("both services run again", lambda: len(one.replicas()) == 2)


@pytest.mark.docker
@pytest.mark.also("runtimes")
def test_shutdown() -> None:
    """a shutdown stops containers in order, with their signals, grace and names; a supervisor survives SIGTERM"""
    shut_down()
    found(lone := public("lone"))
    notes = OPTIONS.work / "notes"
    script = f"trap 'sleep 1; echo clean >{notes}; exit 0' TERM; echo $$ $PPID >{notes}; sleep 999 & wait"
    lone.ask("run", "--name", "db", "--", "sh", "-c", script)
    until("the process runs", notes.read_text)
    process, supervisor = notes.read_text().split()
    require(int(Path(f"/proc/{process}/oom_score_adj").read_text()) >= 0, "a replica is protected like the daemon")
    lone.daemon.terminate()
    lone.daemon.wait()
    os.kill(int(supervisor), signal.SIGTERM)
    until("the process ends cleanly", lambda: notes.read_text() == "clean\n")
    lone.start()
    until("it runs again", lambda: notes.read_text() != "clean\n")


@pytest.mark.long
@pytest.mark.also("data")
def test_slow_stop() -> None:
    """a shutdown brings the last writes to all standby copies, although one database outlasts the handover"""
    one, two, three = public("one"), public("two"), public("three")
    ticket, stops = found(one), {"a": 65, "b": 0}
    script = "trap 'sleep %d; touch $$DUNLIN_VOLUME_%s/last; exit' TERM; sleep 999 & wait"
    common = {"stop_grace_period": "2m", "x-dunlin": {"runtime": "process"}}
    services = {
        name: {"command": ["sh", "-c", script % (seconds, name.upper())], "volumes": [f"{name}:/data"], **common}
        for name, seconds in stops.items()
    }
    volumes = dict.fromkeys(stops, {"x-dunlin": {"standby": {"copies": 1, "every": "1h"}}})
    one.compose(json.dumps({"services": services, "volumes": volumes}))
    for host in two, three:
        host.start("--join", ticket)
    until(
        "both have copies", lambda: all(each.get("standbys") for each in json.loads(one.ask("volume", "ls", "--json")))
    )
    subprocess.run([OPTIONS.binary, "--host", one.api, "systemd", "shutdown"], check=True, timeout=300)
    one.power_off()
    until("both run elsewhere", lambda: {name for name, node, _ in two.replicas() if node != "one"} == set(stops))
    for name, node, _ in two.replicas():
        require((OPTIONS.work / node / f"volumes/p/p_{name}/last").exists(), f"{name} lacks its last write")


def with_standby() -> tuple[Host, Host, Host]:
    """The first host runs a service that writes one file at its end. The others have been told to take over."""
    one, two, three = public("one"), public("two"), public("three")
    ticket = found(one)
    script = "trap 'sleep 5; touch $$DUNLIN_VOLUME_DATA/last; exit' TERM; sleep 999 & wait"
    service = {"command": ["sh", "-c", script], "volumes": ["data:/data"], "x-dunlin": {"runtime": "process"}}
    volume = {"x-dunlin": {"standby": {"copies": 1, "every": "1h", "failover": "auto"}}}
    for host in two, three:
        host.start("--join", ticket)
    all_alive(one, two, three)
    for host in two, three:
        one.ask("cordon", host.name)
    one.compose(json.dumps({"services": {"db": service}, "volumes": {"data": volume}}))
    for host in two, three:
        one.ask("uncordon", host.name)
    until("there is a copy", lambda: json.loads(two.ask("volume", "ls", "--json"))[0].get("standbys"))
    return one, two, three


def shut_down_alone(host: Host, *, is_heard: bool) -> None:
    """The link breaks before the service's last write."""
    if not is_heard:
        host.uplink.cut()
    with subprocess.Popen([OPTIONS.binary, "--host", host.api, "systemd", "shutdown"], stderr=PIPE) as shutdown:
        if is_heard:
            until("the service is stopping", lambda: "stopping" in host.ask("ps").lower())
            # Its report has reached the others after one round of gossip.
            time.sleep(1)
            host.uplink.cut()
        _, said = shutdown.communicate(timeout=300)
    require(b"p/p_data was not handed over" in said, said.decode())
    require((OPTIONS.work / "one/volumes/p/p_data/last").exists(), "the service was not stopped in order")
    host.power_off()
    host.uplink.cut(False)


@pytest.mark.long
@pytest.mark.also("data")
def test_failed_handover() -> None:
    """the failover waits for a host that has announced its shutdown and then lost its link"""
    one, two, _ = with_standby()
    shut_down_alone(one, is_heard=True)
    until("the failover waits", lambda: "before it could hand over" in output(two, "ps") + output(two, "status"), 180)
    one.start()
    until("the service runs with its last write", lambda: {node for _, node, _ in two.replicas()} == {"one"}, 120)
    require("older-copy" not in risks(two), "a copy without the last write was used")


@pytest.mark.long
@pytest.mark.also("data")
def test_unheard_shutdown() -> None:
    """a host whose shutdown no voter has heard of keeps its last writes, and `status` says how to get them"""
    one, two, _ = with_standby()
    shut_down_alone(one, is_heard=False)
    until("the service has failed over", lambda: {node for _, node, _ in two.replicas()} - {"one"}, 180)
    until("the failover is named", lambda: "may lack the last writes" in output(two, "status"))
    one.start()
    until("the older copy is named", lambda: "older-copy" in risks(two), 120)
    require("dunlin volume export p/p_data --node one" in (said := output(two, "status")), said)
    two.ask("volume", "export", "p/p_data", "--node", "one", "-o", saved := str(OPTIONS.work / "saved.tar"))
    require("last" in run("tar", "-tf", saved), "the last write is lost")
    require("dunlin volume promote p --node one --force" in said, said)
    two.ask("volume", "promote", "p", "--node", "one", "--force")
    require({node for _, node, _ in two.replicas()} == {"one"}, "the service does not use the earlier data")


@pytest.mark.long
@pytest.mark.also("data")
def test_shutdown_without_voters() -> None:
    """a service that is handed over, but then lacks most of its voters, is down at once"""
    one, two, three = with_standby()
    (standby,) = json.loads(two.ask("volume", "ls", "--json"))[0]["standbys"]
    heir, other = (two, three) if standby["node_name"] == "two" else (three, two)
    other.power_off()
    until("the third voter is lost", lambda: other.name not in heir.alive())
    one.ask("systemd", "shutdown")
    one.power_off()
    until("status says why it is down", lambda: "2 of them do not answer" in output(heir, "status", "--json"), 45)
    said = output(heir, "status")
    require("1 down" in said and any(f"start {a} or {b}" in said for a, b in permutations(["one", other.name])), said)

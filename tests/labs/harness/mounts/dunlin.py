"""Dunlin's side has two nodes and three checkouts."""

import json
import re
import shlex
import subprocess
import time
from typing import Any

from harness.checks import HUNG, until
from harness.hosts import Host, output
from harness.judges.hosts import Hosts
from harness.losses import cut_power
from harness.options import OPTIONS

from .draw import Checkout, Scenario, Services, Step
from .refusals import BY_HAND, MISSING, steps_named
from .side import Side, edit_script, service

TIMEOUT = "--timeout 30s"
FLAGS = {"deploy": f"--yes {TIMEOUT}"} | dict.fromkeys(["down", "stop", "start"], TIMEOUT)
# The lab has no registry, and each attempt to reach one would take seconds.
FLAGS["restart"] = f"--no-pull {TIMEOUT}"
QUICK = {"deploy": {"update_config": {"monitor": "1ms"}}}
# A drain that is only slow times out with exit code 4, and has no warning.
CANNOT_MOVE = re.compile(r"warning: |exit code [^4]")


class Dunlin(Side):
    def __init__(self, scenario: Scenario, hosts: Hosts, transcript: list[str]) -> None:
        super().__init__(scenario, hosts.home)
        self.hosts = hosts
        self.transcript = transcript
        # The output of the last failed command, or the open risk that has prevented a failover.
        self.refusal = ""
        self.origin = OPTIONS.work / f"{self.project}.git"
        self.host.sh(f"git init --bare --initial-branch main {self.origin}")

    def machine(self, checkout: Checkout) -> Host:
        return self.hosts.laptop if checkout == "laptop" else self.hosts.home

    def attempt(self, command: str, checkout: Checkout = "home") -> str:
        """Returns the output of a command that fails, and nothing if it succeeds."""
        program = shlex.join(self.hosts.dunlin(self.machine(checkout)))
        flags = FLAGS.get(command.split()[0], "")
        script = f"cd {self.scenario.folder(checkout)}; exec {program} {command} {flags} 2>&1"
        line = [*self.machine(checkout).inside, "sh", "-ec", script]
        done = subprocess.run(line, input="", capture_output=True, text=True, timeout=HUNG)
        said = f"{done.stdout}{done.stderr}[exit code {done.returncode}]"
        self.transcript.append(f"{checkout}$ dunlin {command}\n{said}")
        if not done.returncode:
            return ""
        self.refusal = said
        return said

    def follow(self, command: str, checkout: Checkout = "home", depth: int = 3) -> bool:
        """Runs the command, and the steps that its refusal names. Returns whether it succeeded at once."""
        if not (refusal := self.attempt(command, checkout)):
            return True
        steps = steps_named(refusal)
        if self.copy_files(refusal, checkout):
            steps = steps or [command]
        assert steps, f"`dunlin {command}` failed, and named no step that the lab knows"
        assert depth, f"the named steps do not get past `dunlin {command}`"
        for step in steps if steps[-1].startswith("deploy") else [*steps, command]:
            self.follow(step.replace("NODE", self.host.name), checkout, depth - 1)
        return False

    def copy_files(self, refusal: str, checkout: Checkout) -> bool:
        """Takes the named steps that are no commands. Returns whether there were any."""
        nodes, machine = {node.name: node for node in self.hosts.nodes}, self.machine(checkout)
        copies = [(machine, file, nodes[node], path) for file, path, node in BY_HAND.findall(refusal)]
        # A clone lacks the ignored files, which a person takes from the first checkout.
        for file in MISSING.findall(refusal) if "missing files of bind mounts" in refusal else []:
            copies.append((self.host, file.replace(f"/{checkout}/", "/home/"), machine, file))
        for source, file, target, path in copies:
            self.transcript.append(f"{file} of {source.name} is copied to {path} of {target.name}")
            target.sh(f"mkdir -p $(dirname {path}); printf %s {shlex.quote(source.sh(f'cat {file}'))} >{path}")
        return bool(copies)

    def execute(self, name: str, script: str) -> str:
        line = [OPTIONS.binary, "--host", self.host.api, "exec", f"{self.project}/{name}", "--", "sh", "-c", script]
        tries = []

        def has_run() -> bool:
            tries.append(subprocess.run(line, input="", capture_output=True, text=True, timeout=HUNG))
            return not tries[-1].returncode or "paused" not in tries[-1].stdout + tries[-1].stderr

        until(f"no standby copy pauses {name}", has_run)
        assert not tries[-1].returncode, f"{name} runs no command: {tries[-1].stdout}{tries[-1].stderr}"
        return tries[-1].stdout

    def compose_file(self, services: Services) -> dict[str, object]:
        entries = {name: service(mounts) | QUICK for name, mounts in services.items()}
        for name, mounts in services.items():
            if disks := [each.target for each in mounts if each.source.form == "mount point" and not each.is_read_only]:
                entries[name]["x-dunlin"] = {"protect": disks}
        if any(step.action == "failover" for step in self.scenario.steps):
            return {"services": entries, "x-dunlin": {"standby": {"every": "5s"}}}
        return {"services": entries}

    def apply(self, step: Step, text: str) -> bool:
        """Pulls, edits, pushes and runs the step's command. Returns whether that succeeded at once."""
        folder = self.scenario.folder(step.checkout)
        ignored = " ".join(source.name for source in self.scenario.sources if not source.is_tracked)
        # Unlike `git pull`, this accepts a file that Dunlin has delivered already.
        pull = f"git fetch {self.origin} main; git reset FETCH_HEAD; git checkout -- ."
        self.machine(step.checkout).sh(f"""[ -d {folder} ] || git clone {self.origin} {folder}
            cd {folder}
            {"git init --initial-branch main" if step is self.scenario.steps[0] else pull}
            printf '%s\\n' '*.rows' '*.before-*' '.dunlin*' {ignored} >.git/info/exclude
            {edit_script(step, text, self.compose_file(step.services))}
            git add --all; git commit --allow-empty --message {text}; git push {self.origin} main""")
        commands = {"restart": [f"restart {self.project}"], "down": ["down", "deploy"]}.get(step.action, ["deploy"])
        return all([self.follow(command, step.checkout) for command in commands])

    def replicas(self, host: Host) -> list[dict[str, Any]]:
        return [each for each in json.loads(host.ask("ps", "--json")) if each["service"].startswith(f"{self.project}/")]

    def volumes(self) -> list[dict[str, Any]]:
        listed = json.loads(self.host.ask("volume", "ls", "--json"))
        return [each for each in listed if each["volume"].startswith(f"{self.project}/")]

    def risks(self, kind: str) -> str:
        """The text of the project's open risks of this kind."""
        risks = [each for each in json.loads(output(self.host, "status", "--json"))["risks"] if kind in each["name"]]
        return "\n".join(text for text in map(json.dumps, risks) if re.search(rf"\b{self.project}\b", text))

    def busy_node_first(self) -> list[Host]:
        names = [copy["node_name"] for volume in self.volumes() for copy in volume["copies"] if copy["counts"]]
        name = min(names or [each["node_name"] for each in self.replicas(self.host)])
        return sorted(self.hosts.nodes, key=lambda host: host.name != name)

    def wait(self, services: Services, *nodes: Host) -> None:
        """Waits until each of these nodes knows one ready replica of each service on them."""
        names = [node.name for node in nodes]

        def is_ready(node: Host) -> bool:
            return [each["ready"] for each in self.replicas(node) if each["node_name"] in names] == [True] * len(
                services
            )

        until(f"the services run on {' or '.join(names)}", lambda: all(map(is_ready, nodes)), 30)

    def drain(self, services: Services) -> bool:
        """Returns whether all services have moved."""
        old, new = self.busy_node_first()
        refusals = []

        def has_ended() -> bool:
            refusals.append(self.attempt(f"drain {old.name} --timeout 2s"))
            if not refusals[-1] or CANNOT_MOVE.search(refusals[-1]):
                return True
            # The drain names this command, which knows of a path that the other node lacks.
            explained = "".join(output(self.host, "explain", f"{self.project}/{name}") for name in services)
            self.transcript.append(explained)
            return "bind source path does not exist" in explained

        try:
            until("the drain ends, or says why it cannot", has_ended, 30)
            if not refusals[-1]:
                self.wait(services, new)
        finally:
            self.host.ask("uncordon", old.name)
        self.wait(services, old, new)
        return not refusals[-1]

    def fail_over(self, services: Services) -> bool:
        """Cuts the power of the node with the data, unless an open risk warns of that. Returns whether it did."""
        old, new = self.busy_node_first()
        begun = time.time() * 1000

        def is_copied() -> bool:
            return all(any(copy["at"] > begun for copy in each.get("standbys", [])) for each in self.volumes())

        until("the standby copies are fresh", lambda: is_copied() or self.risks("no-failover"), 30)
        if risks := "".join(map(self.risks, ["no-failover", "unsaved-data", "partly-saved", "path-blocked"])):
            self.refusal = risks
            return False
        has_data = bool(self.volumes())
        cut_power(old)
        try:
            until(f"{old.name} is missed", lambda: old.name not in new.alive())
            if has_data:
                said = new.ask("volume", "promote", self.project, *TIMEOUT.split())
                self.transcript.append(f"{new.name}$ dunlin volume promote {self.project}\n{said}")
                self.wait(services, new)
        finally:
            self.transcript.append(f"{new.name}$ dunlin ps\n{output(new, 'ps')}")
            self.hosts.power_on(old)
        self.wait(services, old, new)
        return True

    def saved(self, services: Services) -> Services:
        """Leaves out the mounts that an open risk calls unsaved."""
        risks = self.risks("unsaved-data") + self.risks("partly-saved")
        return {name: tuple(one for one in own if one.source.name not in risks) for name, own in services.items()}

    def remove(self) -> None:
        self.attempt(f"down {self.project} --volumes --now --yes")
        for volume in self.volumes():
            self.attempt(f"volume rm --now {volume['volume']}")

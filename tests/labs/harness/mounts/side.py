"""What both sides do in the same way: the files on the host, and the commands in containers."""

import json
import shlex
from abc import ABC, abstractmethod
from collections.abc import Mapping

from harness.hosts import Host
from harness.images import IMAGE

from .draw import Mount, Scenario, Services, Step

IDLE = "sh", "-c", "trap exit TERM; sleep 9999 & wait"
# Only Dunlin's side has a repository, and the Compose files differ. Restores and moves keep the entries that they
# have replaced, within a mount point or beside a folder.
ONLY_DUNLIN = "-name .git -prune -o -name .dunlin-replaced -prune -o -name '*.before-*' -prune -o ! -name compose.yaml"
LIST = f"""busybox find /m {ONLY_DUNLIN} -print | while read -r path; do
  if [ -L $path ]; then echo "$path -> $(busybox readlink $path)"
  elif [ -d $path ]; then echo $path/
  else echo "$path = $(busybox tr '\\n' '|' <$path 2>&1)"; fi
done"""


def service(mounts: tuple[Mount, ...]) -> dict[str, object]:
    return {"image": IMAGE, "command": IDLE, "network_mode": "none", "volumes": list(map(str, mounts))}


def edit_script(step: Step, text: str, compose_file: Mapping[str, object]) -> str:
    script = f"echo {shlex.quote(json.dumps(compose_file))} >compose.yaml"
    if step.edited:
        # Editors keep a link, and replace its target.
        script += f"; file=$(realpath {step.edited.file}); echo {text} >$file"
        script += ".new; mv $file.new $file" * step.by_rename
    return script


class Side(ABC):
    def __init__(self, scenario: Scenario, host: Host) -> None:
        self.scenario, self.project, self.host = scenario, scenario.project, host
        lines = [f"mkdir -p {scenario.folder()} {scenario.root}/outside {scenario.root}/disk; cd {scenario.folder()}"]
        for source in scenario.sources:
            real = f"{scenario.root}/disk/{source.name}" if source.form == "linked" else source.path
            if not source.is_file:
                lines.append(f"mkdir -p {real}")
            if source.form == "linked":
                lines.append(f"ln -s {real} {source.path}")
            if source.form == "mount point":
                lines.append(f"mount -t tmpfs disk {real}")
            lines.append(f"echo first-{source.name} >{source.file}")
        host.sh("\n".join(lines))

    @abstractmethod
    def execute(self, name: str, script: str) -> str:
        """Runs the script in the container of this service."""

    def write(self, services: Services, text: str) -> None:
        """Also tries read-only mounts. The comparison shows a write that fails on one side only."""
        for name, mounts in services.items():
            data = [mount for mount in mounts if mount.source.is_data]
            files = [mount.target for mount in data if mount.source.is_file]
            files += [f"{each.target}/{new}.rows" for each in data if not each.source.is_file for new in ("all", text)]
            if files:
                self.execute(name, f"echo {text}-{name} | tee -a {' '.join(files)} || true")

    def read(self, services: Services) -> set[str]:
        return {f"{name}:{line}" for name in services for line in self.execute(name, LIST).splitlines()}

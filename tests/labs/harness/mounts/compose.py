"""Docker Compose's side has one host and one checkout."""

from .draw import Step
from .side import Side, edit_script, service


class Compose(Side):
    def execute(self, name: str, script: str) -> str:
        return self.host.docker("exec", f"{self.project}-{name}", "sh", "-c", script)

    def apply(self, step: Step, text: str) -> None:
        services = {
            name: service(mounts) | {"container_name": f"{self.project}-{name}"}
            for name, mounts in step.services.items()
        }
        # A plain `up` would leave the replaced file in the container, but Dunlin has to deliver the edit.
        is_stale = bool(step.edited and step.edited.is_file and step.by_rename)
        up = "up --detach" + " --force-recreate" * is_stale
        commands = {"restart": ["restart"], "down": ["down", up]}.get(step.action, [up])
        lines = [f"cd {self.scenario.folder()}", edit_script(step, text, {"services": services})]
        self.host.sh("\n".join(lines + [f"docker-compose --host {self.host.engine} {each}" for each in commands]))

    def remove(self) -> None:
        if containers := self.host.docker("ps", "--all", "--quiet").split():
            self.host.docker("rm", "--force", *containers)

"""The hosts that all seeds of a batch use. Each has a /srv of its own."""

import os
from pathlib import Path

from harness.hosts import Host, all_alive, with_empty
from harness.images import form
from harness.options import OPTIONS
from harness.tokens import Token

LISTEN = "--api-listen", "0.0.0.0:7443"


class Hosts:
    """Two nodes, Docker Compose's host `judge`, and a laptop, whose engine is not started."""

    def __init__(self) -> None:
        (settings := OPTIONS.work / "gitconfig").write_text("[user]\nname = lab\nemail = lab@example.test\n")
        os.environ["GIT_CONFIG_GLOBAL"] = str(settings)
        *self.nodes, self.judge, self.laptop = (
            with_empty(name, Path("/srv")) for name in ("a", "b", "judge", "laptop")
        )
        self.home = self.nodes[0]
        form(self.nodes, [*self.nodes, self.judge])
        self.home.restart(*LISTEN)
        all_alive(*self.nodes)
        self.token = Token(self.home, "laptop", "admin")

    def dunlin(self, machine: Host) -> list[str]:
        """The command with which this machine asks the node `home`."""
        if machine is self.home:
            return [OPTIONS.binary, "--host", self.home.api]
        return [
            "env",
            f"DUNLIN_TOKEN={self.token.secret}",
            OPTIONS.binary,
            "--host",
            f"tcp://{self.token.address}:7443",
        ]

    def power_on(self, host: Host) -> None:
        host.start_engine()
        host.start(*LISTEN)
        all_alive(*self.nodes)

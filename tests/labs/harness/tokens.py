"""Tokens, and the commands that are tried with their rights. The daemon needs `--api-listen` on port 7443."""

import os
import subprocess

from harness.checks import require
from harness.forge import TOKEN, URL
from harness.hosts import Host
from harness.options import OPTIONS

Result = tuple[bool, str]


class Token:
    def __init__(self, host: Host, name: str, role: str) -> None:
        self.address = host.uplink.address
        self.secret = host.ask("token", "create", name, "--role", role).strip()

    def tries(self, words: str) -> Result:
        line = [OPTIONS.binary, "--host", f"tcp://{self.address}:7443", *words.split()]
        variables = os.environ | {"DUNLIN_TOKEN": self.secret}
        done = subprocess.run(line, env=variables, cwd=OPTIONS.work, input="x", capture_output=True, text=True)
        return done.returncode == 0, done.stdout + done.stderr

    def posts(self, path: str, kind: str, body: bytes) -> Result:
        line = ["curl", "-sk", "--fail-with-body", "--noproxy", "*", "--resolve", f"panel.test:443:{self.address}"]
        line += ["--oauth2-bearer", self.secret, "-H", f"Content-Type: application/{kind}", "--data-binary", "@-"]
        done = subprocess.run([*line, f"https://panel.test/v1/{path}"], input=body, capture_output=True)
        return done.returncode == 0, done.stdout.decode()


def expect(result: Result, refusal: str = "", what: str = "") -> str:
    """Without the words of a refusal, the attempt must have worked."""
    require(result[0] != bool(refusal) and refusal in result[1], f"{what} expected '{refusal}', not: {result[1]}")
    return result[1]


def repository(token: Token) -> None:
    (OPTIONS.work / "token").write_text(TOKEN)
    expect(token.tries(f"-n blog git add blog {URL} --token-file token --every 1h --detach --path compose.yaml"))

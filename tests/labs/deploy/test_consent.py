"""Each front has its way to accept a risk, and asks before it builds."""

import json
import os
import pty
import subprocess

import pytest

from harness.checks import HUNG
from harness.docker_client import docker, refused
from harness.hosts import public
from harness.images import IMAGE, form
from harness.options import OPTIONS

pytestmark = [pytest.mark.docker, pytest.mark.long]


def test_stack_needs_its_label() -> None:
    """a stack that ends a port needs the label of the refusal, and `service update` names its change itself"""
    form([host := public("one")], [host])
    file = OPTIONS.work / "stack.yaml"

    def stack(*ports: str, **labels: str) -> str:
        web = {"image": IMAGE, "command": ["sleep", "999"], "stop_grace_period": "0s", "ports": ports}
        file.write_text(json.dumps({"version": "3.8", "services": {"web": web | {"deploy": {"labels": labels}}}}))
        return f"stack deploy --resolve-image never -c {file} shop"

    def published() -> list[int]:
        ports = json.loads(docker(host, "service inspect shop_web"))[0]["Spec"]["EndpointSpec"].get("Ports", [])
        return [port["PublishedPort"] for port in ports]

    docker(host, stack("8081:81", "8082:82", "8083:83"))
    docker(host, "service update -d --publish-rm 83 shop_web")
    refused("dunlin.accept=closed-route:web", host, stack("8081:81"))
    assert published() == [8081, 8082]
    docker(host, stack("8081:81", **{"dunlin.accept": "closed-route:web"}))
    assert published() == [8081]


def test_one_question_before_the_build() -> None:
    """a terminal gets one question with all risks, and nothing is built unless the answer is yes"""
    form([host := public("one")], [host])
    (folder := OPTIONS.work / "shop").mkdir()

    def deploy(version: int, ports: list[str], answer: str, **variables: str) -> str:
        (folder / "Dockerfile").write_text(f'FROM {IMAGE}\nLABEL version={version}\nCMD ["sleep", "999"]\n')
        web = {"build": ".", "stop_grace_period": "0s", "ports": ports, "environment": {"KEY": "${KEY}"}}
        (folder / "compose.yaml").write_text(json.dumps({"services": {"web": web}}))
        screen, terminal = pty.openpty()
        os.write(screen, f"{answer}\n".encode())
        words = [*host.inside, "env", f"--chdir={folder}", OPTIONS.binary, f"--host={host.api}", "deploy", "-d"]
        environment = os.environ | variables | {"DOCKER_HOST": host.engine, "TERM": "xterm"}
        with subprocess.Popen(words, env=environment, stdin=terminal, stdout=terminal, stderr=terminal) as command:
            os.close(terminal)
            try:
                shown = subprocess.run(["cat"], stdin=screen, capture_output=True, timeout=HUNG, check=False).stdout
            except subprocess.TimeoutExpired as late:
                command.kill()
                shown = late.stdout or b""
        os.close(screen)
        assert command.returncode == (6 if answer == "n" else 0), shown
        return shown.decode()

    def is_built(version: int) -> bool:
        return bool(host.docker("images", "--quiet", "--filter", f"label=version={version}").strip())

    assert "[y/N]" not in deploy(1, ["127.0.0.1:8081:81", "8082:82"], "", KEY="k")
    for answer in "n", "y":
        shown = deploy(2, ["8081:81"], answer)
        assert shown.count("[y/N]") == 1, shown
        for risk in "only on 127.0.0.1", "no longer answers at port 8082", "KEY of shop/web loses its value":
            assert risk in shown.partition("[y/N]")[0], shown
        assert is_built(2) == (answer == "y")

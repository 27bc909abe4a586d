"""What a lab gets by naming it as a parameter.

Fixtures with `scope="session"` come first, and have the machine's network to download and build. The others run in the
lab's own network, in the order of the parameters.
"""

from pathlib import Path

import pytest

from harness import isolation, machine
from harness.browser import Browser
from harness.engine_choice import use_engine
from harness.forge import Forge
from harness.hosts import Host, home, public
from harness.images import form
from harness.options import OPTIONS


@pytest.fixture(autouse=True)
def own_network() -> None:
    isolation.enter_own_network()


@pytest.fixture
def host() -> Host:
    """A cluster of the node `a`, whose engine has the image `local/tools`."""
    form([one := public("a")], [one])
    return one


@pytest.fixture
def hosts() -> list[Host]:
    """A cluster of the nodes `a`, `b` and `c`, whose engines have the image `local/tools`."""
    three = [public(name) for name in "abc"]
    form(three, three)
    return three


@pytest.fixture
def behind_routers() -> list[Host]:
    """The public host `hub`, and the hosts `one` and `two`, whose routers allow no direct path. No daemon runs yet."""
    return [public("hub"), home("one", "symmetric"), home("two", "symmetric")]


@pytest.fixture(scope="session")
def engine(request: pytest.FixtureRequest) -> str:
    """The lab's hosts get this engine. `engines.each` sets the parameter."""
    use_engine(request.param)
    return str(request.param)


@pytest.fixture
def forge() -> Forge:
    """A git server. Name it before the hosts, since only daemons that start later trust it."""
    return Forge()


@pytest.fixture(scope="session")
def browser() -> Browser:
    return Browser()


@pytest.fixture(scope="session")
def former() -> str:
    """The program of the last release."""
    return machine.release("former")


@pytest.fixture(scope="session")
def outdated() -> str:
    """The program of the release before it, which must not run beside this one."""
    return machine.release("outdated")


@pytest.fixture(scope="session")
def optimized() -> None:
    """The lab tests a release build, since a debug build is too slow on its hosts."""
    if Path(OPTIONS.binary).parent.name == "debug":
        OPTIONS.binary = machine.build("release")

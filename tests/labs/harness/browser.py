"""Opens the panel in Debian's chromium. With `--keep`, it keeps a picture of each page that a lab looks at."""

import contextlib
import importlib
import itertools
import json
import re
import shutil
import subprocess
from collections.abc import Iterable, Iterator
from typing import Any

from harness import machine
from harness.checks import Failure, report, require
from harness.hosts import Host
from harness.options import OPTIONS

WIDTHS = (390, 1360)


class Tab:
    """A user without a mouse."""

    def __init__(self, browser: Any, link: str) -> None:  # noqa: ANN401
        self.page = browser.new_page(ignore_https_errors=True)
        self.page.set_default_timeout(60_000)
        self.faults: list[str] = []
        self.seen = 0
        self.page.on("pageerror", lambda error: self.faults.append(str(error)))
        self.page.goto(link)
        self.root = "/".join(self.page.url.split("/")[:3])

    def open(self, path: str) -> None:
        self.page.goto(self.root + path)

    def press(self, *labels: str, within: str = "main") -> None:
        for label in labels:
            named = re.compile(f"^{re.escape(label)}$")
            control = self.page.locator(within).locator(":is(a, button, summary):visible", has_text=named).first
            if control.evaluate("control => control.matches('summary')"):
                control.press("Enter")
            else:
                with self.page.expect_navigation():
                    control.press("Enter")

    def fill(self, fields: dict[str, str], within: str = "main") -> None:
        for name, value in fields.items():
            field = self.page.locator(f"{within} [name='{name}']:visible")
            (field.select_option if field.evaluate("field => field.matches('select')") else field.fill)(value)

    def replace(self, name: str, old: str, new: str) -> None:
        self.fill({name: self.page.input_value(f"[name='{name}']").replace(old, new)})

    def shows(self, text: str, within: str = "main") -> None:
        self.page.locator(within).filter(has_text=text).first.wait_for()

    def lacks(self, *texts: str) -> None:
        for text in texts:
            require(text not in self.page.content(), f"{self.page.url} has '{text}'")

    def add(self, page: str, fields: dict[str, str], button: str = "Add") -> str:
        """Adds a setting, and returns what is shown only once."""
        self.open(f"/settings/{page}")
        self.fill(fields, "#add")
        self.press(button, within="#add")
        require(self.page.locator("[role=status]").count(), f"nothing was added to {page}")
        self.look(page)
        return " ".join(field.input_value() for field in self.page.locator(".copy").all())

    def deploy(self) -> None:
        self.press("Plan", "Deploy")
        self.shows("is up", "h1")

    def expect(self, holds: object, problem: str) -> None:
        """Records a fault, and lets the lab go on."""
        if not holds:
            self.faults.append(f"{self.page.url}: {problem}")

    def look(self, name: str, widths: Iterable[int] = WIDTHS, schemes: Iterable[str] = ("light",)) -> None:
        """Looks for what keeps people from using the page, on phones and wide screens."""
        axe = importlib.import_module("axe_playwright_python.sync_playwright").Axe()
        self.seen += 1
        for width, scheme in itertools.product(widths, schemes):
            self.page.set_viewport_size({"width": width, "height": 800})
            self.page.emulate_media(color_scheme=scheme)
            found = axe.run(self.page).response["violations"]
            self.faults += [f"{name}, {width}, {scheme}: {one['id']}: {one['nodes'][0]['html']}" for one in found]
            if (wide := self.page.evaluate("document.documentElement.scrollWidth")) > width:
                self.faults.append(f"{name} is {wide} pixels wide instead of {width}")
            if OPTIONS.keep:
                self.page.screenshot(path=OPTIONS.keep / f"{width}-{scheme}/{self.seen:02}-{name}.png", full_page=True)


class Browser:
    def __init__(self) -> None:
        machine.install("chromium:chromium")
        machine.make_importable("playwright==1.*", "axe-playwright-python==0.*")

    @contextlib.contextmanager
    def panel(self, host: Host) -> Iterator[Tab]:
        """Opens the link of `dunlin panel`. Names that end with `.test` lead to the host, and other names nowhere."""
        words = [OPTIONS.binary, "-H", host.api, "--json", "panel", "--no-open"]
        served = subprocess.Popen(words, stdout=subprocess.PIPE)
        assert served.stdout
        playwright = importlib.import_module("playwright.sync_api")
        names = f"--host-resolver-rules=MAP *.test {host.uplink.address}, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"
        with playwright.sync_playwright() as tools:
            chromium = tools.chromium.launch(executable_path=shutil.which("chromium"), args=[names])
            tab = Tab(chromium, json.loads(served.stdout.readline())["url"])
            try:
                yield tab
            except (Failure, playwright.Error) as error:
                tab.faults.append(f"{error}\n{tab.page.url} shows:\n{tab.page.inner_text('body')}")
        require(not tab.faults, "\n".join(tab.faults))
        if tab.seen:
            report("pages that axe-core accepts, and that fit each width", str(tab.seen))

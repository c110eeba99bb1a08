"""Open the console in Chromium."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from contextlib import ExitStack
from subprocess import Popen

import anyio
import pytest
from playwright.sync_api import Locator, Page, expect, sync_playwright

from folkmoot.cli.local.processes import LocalCluster, local_cluster
from tests import ROOT
from tests.support.cli.secure import running

CHROMIUM = shutil.which("chromium") or shutil.which("google-chrome")
PICTURES = ROOT / "docs" / "pictures"
HOSTILE = "<img src=x onerror=alert(1)>&#?%ü"
needs_chromium = pytest.mark.skipif(CHROMIUM is None, reason="apt install chromium")


class Scene:
    """A cluster, its clients, and a browser that shows a follower's web console."""

    def __init__(self, cluster: LocalCluster, page: Page, leader: int, stack: ExitStack) -> None:
        self.cluster, self.page, self.leader, self._stack = cluster, page, leader, stack
        self.here = leader % 3 + 1

    def start(self, name: str, line: str) -> Popen[str]:
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("FOLKMOOT_CLIENT_NAME", name)
            return self._stack.enter_context(running(self.cluster.url, *line.split()))

    def run(self, line: str) -> str:
        process = self.start("", line)
        said, _ = process.communicate()
        assert process.returncode == 0, line
        return said.strip()

    def hold(self, name: str, what: str, shown_in: str = "Holders") -> Popen[str]:
        """Start a client that holds or awaits a resource, and check that the console lists it."""
        process = self.start(name, f"{what} --session-timeout 5 -- sleep 600")
        self.go(f"resource?name={what.split()[1]}")
        expect(self.part(shown_in)).to_contain_text(name)
        return process

    def go(self, place: str = "cluster") -> None:
        self.page.goto(f"{self.cluster.page(self.here)}/#{place}")

    def part(self, label: str) -> Locator:
        return self.page.get_by_role("region", name=label, exact=True)

    def click(self, link: str) -> None:
        self.page.get_by_role("link", name=link, exact=True).first.click()

    def answer(self, button: str, outcome: str) -> None:
        self.page.get_by_role("dialog").get_by_role("button", name=button).click()
        expect(self.page.get_by_role("status")).to_contain_text(outcome)

    def do(self, part: Locator, button: str, outcome: str) -> None:
        part.get_by_role("button", name=button).click()
        self.answer(button, outcome)


@pytest.fixture
def scene(request: pytest.FixtureRequest) -> Iterator[Scene]:
    with (
        local_cluster(port=0, tls=getattr(request, "param", False)) as cluster,
        ExitStack() as stack,
    ):
        cluster.add_pages()
        cluster.start()
        leader = anyio.run(cluster.wait_ready, 30)
        browser = stack.enter_context(sync_playwright()).chromium.launch(executable_path=CHROMIUM)
        page = browser.new_page(ignore_https_errors=True, viewport={"width": 1200, "height": 600})
        expect.set_options(timeout=30_000)
        errors, said, asked = list[object](), list[str](), list[str]()
        page.on("pageerror", lambda error: errors.append(error))  # noqa: PLW0108 - no builtin
        page.on("console", lambda message: said.append(message.text))
        page.on("request", lambda one: asked.append(one.url))
        yield Scene(cluster, page, leader, stack)
        assert errors == [one for one in said if "Failed to load resource" not in one] == []
        assert all(url.startswith(tuple(map(cluster.page, (1, 2, 3)))) for url in asked)

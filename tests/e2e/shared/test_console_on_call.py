"""What the console tells an engineer on call, in Chromium, for a shared directory."""

import os
import re
import shlex
import shutil
import signal
import subprocess
import sys

import pytest

from tests.support.polling import wait_until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.timeout(180),
    pytest.mark.skipif(sys.platform == "win32", reason="needs a POSIX shell and signals"),
    pytest.mark.filterwarnings("ignore:folkmoot.sync blocks the event loop"),  # Playwright's loop
]

HOLDER = """
import os, sys, folkmoot.sync
with folkmoot.sync.open(os.environ["FOLKMOOT_URL"], name=sys.argv[1]) as cluster:
    with cluster.lock("printer", lock_delay=120).hold():
        print("holding", flush=True)
        sys.stdin.read()
"""
WAITER = """
import os, folkmoot.sync
with folkmoot.sync.open(os.environ["FOLKMOOT_URL"], name="mailer") as cluster:
    cluster.rate_limiter("smtp", rate=1, per=3600).acquire()
"""


class Console:
    """A browser that shows the console."""

    def __init__(self, page, url, expect):
        self.page, self.url, self.expect = page, url, expect

    def go(self, place):
        self.page.goto(f"{self.url}#{place}")

    def part(self, label):
        return self.page.get_by_role("region", name=label, exact=True)

    def row(self, name):
        return self.page.get_by_role("row").filter(has_text=name)

    def press(self, name, within="body"):
        self.page.locator(within).get_by_role("button", name=name, exact=True).click()

    def confirm(self, name):
        self.press(name)
        self.press(name, "#question")

    def shows(self, locator, text):
        self.expect(locator).to_contain_text(text)


@pytest.fixture(scope="module")
def browser():
    # The quick suite imports this file without Playwright.
    from playwright.sync_api import sync_playwright

    from tests.support.browser import CHROMIUM

    if CHROMIUM is None:
        pytest.skip("apt install chromium")
    with sync_playwright() as playwright:
        yield playwright.chromium.launch(executable_path=CHROMIUM)


@pytest.fixture
def cluster(shared):
    with shared.open(name="billing") as opened:
        yield opened


@pytest.fixture
def console(browser, shared, cluster):
    from playwright.sync_api import expect

    expect.set_options(timeout=30_000)
    url = shared.start("-m", "folkmoot", "console").stdout.readline().strip()
    with browser.new_page() as page:
        errors = []
        page.on("pageerror", lambda error: errors.append(error))  # noqa: PLW0108 - no builtin
        yield Console(page, url, expect)
        assert errors == []


def paste(command, url):
    """Run a command in a shell that knows no cluster."""
    assert shlex.split(command)[:3] == ["folkmoot", "--url", url]
    scripts = os.path.dirname(sys.executable)
    subprocess.run([shutil.which("sh"), "-c", command], env={"PATH": scripts}, check=True)


def test_findings_show_everywhere_and_their_remedies_can_be_pasted(
    console, cluster, shared, tmp_path
):
    page, name = console.page, '-<img src=x>  o\'hara "$HOME" größe'
    cluster.queue(name).put(1)
    job = cluster.queue(name).obtain()
    cluster.queue(name).pause()
    cluster.schedule("digest").pause()
    with pytest.raises(ZeroDivisionError):
        cluster.schedule("report", every=0.1).run(lambda _: 1 / 0, ends_on_error=True)
    findings = {"o'hara": "is paused", "digest": "is paused", "report": "ZeroDivisionError"}
    console.go("cluster")
    console.expect(console.part("Needs attention").locator(".notice")).to_have_count(3)
    console.shows(page.get_by_role("banner"), "needs attention")
    page.screenshot(path=tmp_path / "overview.png", full_page=True)
    for place in "cluster", "resources":
        console.go(place)
        for row, text in findings.items():
            console.shows(console.row(row), text)
    console.go("sessions")
    console.shows(console.row("o'hara"), "is paused")
    console.row("o'hara").get_by_role("link", name="billing").click()
    console.shows(console.row("o'hara").locator("[data-label=What]"), "is paused")

    page.get_by_role("link", name="o'hara").click()
    paste(page.locator("#view code", has_text="resume").inner_text(), shared.url)
    assert not cluster.queue(name).status().paused
    assert page.locator("img").count() == 0
    job.fail()

    console.go("resource?name=report")
    console.shows(console.part("History").locator(".pill.bad"), "failed")
    console.expect(console.part("History")).not_to_contain_text("released")
    page.screenshot(path=tmp_path / "schedule.png", full_page=True)
    paste(page.locator("#view code", has_text="schedule run").inner_text(), shared.url)
    assert cluster.schedule("report").describe().requested


@pytest.mark.rotating
def test_a_limiter_shows_its_limit_and_waiters(console, cluster, shared, tmp_path):
    # A window of decades cannot end during the test, as a day can.
    cluster.rate_limiter("quota/acme", rate=3, window=10**9).acquire(3)
    console.go("resources")
    console.shows(console.row("quota/acme"), "3 of 3 used in this window")
    console.go("resource?name=quota/acme")
    console.shows(console.part("Limiter"), re.compile(r"Next free permitIn [\d,]+ d"))

    cluster.rate_limiter("daily", rate=3, window="day").acquire(3)
    console.go("resource?name=daily")
    console.shows(console.part("Limiter"), "3 per day")
    console.shows(console.part("Limiter"), "of 3 used today (UTC)")
    console.shows(console.part("Limiter"), "Not listed")
    cluster.rate_limiter("quota/acme", rate=100, per=6000).acquire()
    console.go("resource?name=quota/acme")
    console.shows(console.part("Limiter"), "Other limits1 more")

    cluster.rate_limiter("smtp", rate=1, per=3600).acquire()
    shared.start("-c", WAITER)
    console.go("resource?name=smtp")
    console.shows(console.part("Limiter"), "1 per 60 min")
    console.shows(console.part("Waiters"), "mailer")
    console.page.screenshot(path=tmp_path / "limiter.png", full_page=True)


@pytest.mark.rotating
def test_a_lock_delay_is_shown_and_can_be_ended(console, shared, tmp_path):
    first = shared.start("-c", HOLDER, "ann")
    first.stdout.readline()
    shared.start("-c", HOLDER, "bob")
    console.go("resource?name=printer")
    console.shows(console.part("Waiters"), "bob")
    first.kill()
    console.shows(console.part("Holders"), re.compile(r"In its lock delay for another \d"))
    console.page.screenshot(path=tmp_path / "delay.png", full_page=True)
    console.go("resources")
    console.shows(console.row("printer"), "lock delay")
    console.go("resource?name=printer")
    console.confirm("Break lock")
    console.shows(console.page.get_by_role("status"), "The lock delay was ended")
    console.shows(console.part("Holders"), "bob")


@pytest.mark.rotating
def test_ending_a_stopped_session_names_the_process_that_keeps_its_lock(console, cluster, shared):
    holder = shared.start("-c", HOLDER, "ann")
    holder.stdout.readline()
    holder.send_signal(signal.SIGSTOP)
    console.go("resource?name=printer")
    console.part("Holders").get_by_role("link", name="ann").click()
    console.confirm("End session")
    outcome = f"still holds lock 'printer': kill process {holder.pid}"
    console.shows(console.page.get_by_role("status"), outcome)
    assert cluster.lock("printer").describe().holder is not None
    console.go("resources")
    console.shows(console.row("printer"), "its process still holds")


@pytest.mark.rotating
def test_the_editor_asks_for_a_codec_that_is_not_recorded(console, cluster, tmp_path):
    page, raw = console.page, cluster.map("raw", codec="bytes")
    raw.set("a", b"A")
    console.go("resource?name=raw")
    console.expect(console.part("Data").locator("[data-label=Value]")).to_have_text("b'A'")
    raw.delete("a")
    console.press("Add")
    console.shows(page.locator("#editor"), "No codec is recorded")
    console.expect(page.get_by_role("button", name="Save")).to_have_count(0)
    page.screenshot(path=tmp_path / "codec.png")
    console.press("bytes", "#editor")
    page.get_by_label("Key", exact=True).fill("k")
    page.get_by_label("Value as JSON").fill('"hello"')
    console.press("Save")
    assert wait_until(lambda: raw.get("k")) == b"hello"


@pytest.mark.rotating
def test_a_vanished_counter_and_a_node_with_children_are_explained(console, cluster, shared):
    page = console.page
    with shared.open() as other:  # an open counter would stay at 0
        other.counter("visits").add(5)
    console.go("resource?name=visits")
    console.press("Edit")
    page.get_by_label("Value as JSON").fill("0")
    console.press("Save")
    console.shows(page.locator("#view"), "such as a counter at 0")

    cluster.tree("config").create("/a/b", 1, parents=True)
    console.go("resource?name=config")
    console.part("Data").get_by_role("button", name="Edit").first.click()
    console.confirm("Delete")
    console.shows(page.locator("#editor"), "search for the prefix '/a/', and delete them first")


@pytest.mark.rotating
def test_reloading_keeps_the_previous_link_and_back_closes_the_editor(console, cluster):
    page, editor = console.page, console.page.locator("#editor")
    first = console.part("Data").locator("tbody tr").first
    cluster.map("users").set_many({f"{n:03}": n for n in range(120)})
    console.go("resource?name=users")
    for key in "050", "100":
        page.get_by_role("link", name="Next page").click()
        console.shows(first, key)
    page.reload()
    page.get_by_role("link", name="Previous page").click()
    console.shows(first, "050")

    first.get_by_role("button").click()
    page.get_by_label("Value as JSON").fill("7")
    page.go_back()
    console.press("Cancel", "#question")
    console.expect(page).to_have_url(re.compile("start=049"))
    page.get_by_label("Value as JSON").fill("50")
    page.go_back()
    console.expect(editor).to_be_hidden()
    console.shows(first, "100")

"""The page in a real browser, on real servers. `--rewrite` takes the pictures of the docs."""

from __future__ import annotations

import re
import signal
import time

import pytest
from playwright.sync_api import expect

from tests.support.browser import HOSTILE, PICTURES, Scene, needs_chromium, scene

__all__ = ["scene"]  # fixtures


pytestmark = [pytest.mark.timeout(180), needs_chromium]


def test_the_console_shows_a_locks_holder_waiters_and_last_loss(
    scene: Scene, rewrite: bool
) -> None:
    page = scene.page
    first = scene.hold("billing@web-1", "lock invoices/nightly")
    scene.hold("billing@web-2", "lock invoices/nightly", "Waiters")
    scene.hold("billing@web-3", "lock invoices/nightly", "Waiters")
    first.kill()
    scene.run("set flags beta on")
    scene.go()
    expect(page.get_by_role("row", name="invoices/nightly")).to_contain_text("billing@web-2")
    expect(page.get_by_role("row", name="flags")).to_contain_text("size 1")
    expect(scene.part("Recent losses")).to_contain_text("billing@web-1 lost it")
    expect(scene.part("Write latency").locator("path").first).not_to_have_attribute("d", "")
    scene.click("invoices/nightly")
    expect(page.locator(".notice", has_text="Last loss")).to_contain_text("has probably exited")
    expect(scene.part("Waiters")).to_contain_text("billing@web-3")
    if rewrite:
        take_pictures(scene)


def take_pictures(scene: Scene) -> None:
    page = scene.page
    page.emulate_media(color_scheme="dark")
    page.screenshot(path=PICTURES / "lock.png", full_page=True)
    scene.hold("cron@worker-1", "elect scheduler")
    for tasks in 1, 4, 16, 8, 2:
        scene.run(f"bench --seconds 1 --tasks {tasks}")
    scene.start("bench", "bench --seconds 20 --tasks 4")
    page.emulate_media(color_scheme="light")
    scene.go()
    time.sleep(15)
    page.screenshot(path=PICTURES / "cluster.png", full_page=True)
    page.set_viewport_size({"width": 380, "height": 720})
    scene.click("invoices/nightly")
    expect(scene.part("Holders")).to_be_visible()
    page.screenshot(path=PICTURES / "telephone.png")


@pytest.mark.rotating
def test_a_lock_is_taken_only_from_the_one_that_the_question_named(scene: Scene) -> None:
    holders = scene.part("Holders")
    first, second = scene.hold("ann", "lock x"), scene.hold("bob", "lock x", "Waiters")
    holders.get_by_role("button").click()
    scene.answer("Cancel", "")
    holders.get_by_role("button").click()
    expect(scene.page.get_by_role("dialog")).to_contain_text("Take x from ann?")
    first.terminate()
    assert first.wait() == 128 + signal.SIGTERM
    expect(scene.page.locator("[aria-label=Holders]")).to_contain_text("bob")
    scene.answer("Break lock", "nothing was changed")
    scene.do(holders, "Break lock", "was taken")
    assert second.wait() == 79
    expect(scene.part("History")).to_contain_text("the console (operator) took it from bob")


@pytest.mark.rotating
def test_evicting_and_electing(scene: Scene) -> None:
    holder = scene.hold("ann", "semaphore s")
    scene.do(scene.part("Holders"), "Evict", "evicted")
    assert holder.wait() == 79
    scene.hold("bob", "elect e --once")
    heir = scene.hold("eve", "elect e --once", "Waiters")
    scene.do(scene.part("Waiters"), "Make leader", "hand over")
    expect(scene.part("Holders")).to_contain_text("eve")
    scene.do(scene.part("Holders"), "Evict", "evicted")
    assert heir.wait() == 79


@pytest.mark.rotating
def test_sessions_and_searching_on_a_telephone(scene: Scene) -> None:
    page, name = scene.page, "n" * 200
    page.set_viewport_size({"width": 360, "height": 700})
    holder = scene.hold(HOSTILE, f"lock {name}")
    for view in "Cluster", "Resources", "Sessions":
        scene.click(view)
        expect(page.get_by_role("row", name=name)).to_contain_text(HOSTILE)
        assert page.evaluate("document.documentElement.scrollWidth") == 360
    page.get_by_role("searchbox").press_sequentially("nobody", delay=250)  # across refreshes
    expect(page.get_by_role("searchbox")).to_have_value("nobody")
    expect(page.get_by_role("main")).to_contain_text("No session.")
    page.get_by_role("searchbox").fill("#?%")
    scene.click(HOSTILE)
    expect(page.get_by_role("row", name=name)).to_contain_text("holds 1")
    scene.do(page.get_by_role("main"), "End session", "has ended")
    assert holder.wait() == 79
    scene.go(f"resource?name={name}")
    expect(scene.part("History")).to_contain_text("an operator ended its session")


@pytest.mark.rotating
def test_servers_are_killed_while_one_looks(scene: Scene) -> None:
    page, third = scene.page, scene.here % 3 + 1
    scene.run("set kept k v")
    scene.go()
    scene.do(scene.part(f"Member {third}"), "Make leader", f"Member {third} leads")
    scene.cluster.server(third).kill()
    expect(scene.part(f"Member {third}")).to_contain_text("down")
    expect(page.get_by_role("banner")).to_contain_text("degraded")
    scene.cluster.server(scene.here).kill()
    expect(page.get_by_role("alert")).to_contain_text("This server does not answer")
    scene.click(f"Go to member {scene.leader}")
    expect(page.get_by_role("alert")).to_contain_text("may be out of date")
    expect(page.get_by_role("row", name="kept")).to_be_visible()
    scene.cluster.start()
    expect(page.get_by_role("banner")).to_contain_text("healthy")


@pytest.mark.parametrize("scene", [True], indirect=True)
@pytest.mark.rotating
def test_each_sees_and_does_what_the_rules_allow(scene: Scene) -> None:
    page = scene.page

    def sign_in(token: str) -> None:
        page.get_by_label("Token").fill(token)
        page.get_by_role("button", name="Sign in").click()

    for line in "access on", "access allow guest x read", "set wages k v":
        scene.run(line)
    for line in "queue put payroll job", "queue pause payroll":
        scene.run(line)
    scene.go()
    sign_in("a:wrong")
    expect(page.get_by_role("alert")).to_contain_text("its token is missing")
    sign_in(scene.run("token issue guest"))
    holder = scene.hold("ann", "lock x")
    expect(page.get_by_role("button", name="Break lock")).to_be_disabled()
    page.get_by_role("button", name="Break lock").evaluate("button => button.onclick()")
    scene.answer("Break lock", "client/guest lacks the right 'admin' on 'x'")
    scene.click("Cluster")
    expect(page.get_by_role("banner")).to_contain_text("healthy")
    expect(page.get_by_role("row")).to_have_count(2)
    check_findings_of_guest(scene)
    for place in "sessions", "resource?name=wages":
        scene.go(place)
        expect(page.get_by_role("alert")).to_contain_text("wages" if "=" in place else "'admin'")
    page.get_by_role("button", name="Sign out").click()
    sign_in(scene.run("token issue me"))
    scene.go()
    expect(scene.part("Needs attention")).to_contain_text("queue 'payroll' is paused")
    check_busiest_client(scene)
    scene.go("resource?name=x")
    scene.do(scene.part("Holders"), "Break lock", "was taken")
    assert holder.wait() == 79


def check_findings_of_guest(scene: Scene) -> None:
    """Both queues are paused, and the guest may read only one."""
    for line in "access allow guest mail read", "queue put mail job", "queue pause mail":
        scene.run(line)
    expect(scene.part("Needs attention")).to_contain_text("folkmoot --url folkmoots://127.0.0.1")
    expect(scene.page.get_by_role("row", name="mail")).to_contain_text("is paused")
    assert "payroll" not in scene.page.evaluate("JSON.stringify(cluster)")


def check_busiest_client(scene: Scene) -> None:
    """The client is connected to the leader, so the follower must fetch its rates from there."""
    url = f"folkmoot://{scene.cluster.server(scene.leader).member.client_address}"
    writer = scene.start("importer", f"bench --seconds 60 --tasks 1 --url {url}")
    scene.go("sessions")
    busiest = scene.part("Busiest clients").get_by_role("row").nth(1)
    expect(busiest).to_contain_text("importer")
    expect(busiest.locator("[data-label='Writes/s']")).to_have_text(re.compile("^[1-9]"))
    scene.click("importer")
    expect(scene.page.locator("dl")).to_contain_text(re.compile("Writes/s[1-9]"))
    writer.terminate()


@pytest.mark.rotating
def test_a_lease_is_found_from_its_lock_and_revoked(scene: Scene) -> None:
    lease_id = scene.run("lease create --ttl 600 --label deploy")
    name = f"lease {lease_id.split('-')[1]} (deploy)"
    scene.run(f"lock site --lease {lease_id}")
    scene.go("resource?name=site")
    scene.click(name)
    expect(scene.page.get_by_role("row", name="site")).to_contain_text("holds 1")
    scene.click("Leases")
    scene.do(scene.page.get_by_role("row", name=name), "Revoke", "The lease was revoked")
    scene.go("resource?name=site")
    expect(scene.part("History")).to_contain_text("an operator revoked the lease")

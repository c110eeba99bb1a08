"""`folkmoot console`, over HTTP and in Chromium."""

import json
import os
import signal
import socket
import stat

import httpx
import psutil
import pytest

from folkmoot.cli.app import run
from tests.support.polling import wait_until

OWN_PAGE = {"X-Folkmoot-Action": "1"}


@pytest.mark.parametrize("url", ["folkmoot://127.0.0.1:1", "./data", "memory://"])
def test_other_urls_are_refused_with_a_remedy(url, capfd):
    assert run(["console", "--url", url]) != 0
    assert "pass --url shared://DIR" in capfd.readouterr().err


def test_help_offers_no_url_that_is_refused(capfd):
    assert run(["console", "--help"]) == 0
    assert "folkmoot://" not in capfd.readouterr().out


@pytest.mark.slow
def test_only_the_printed_address_answers_and_it_outlasts_the_server(shared):
    with shared.open() as cluster:
        cluster.map("flags").set("beta", True)
    console = shared.start("-m", "folkmoot", "console", "--json")
    url = json.loads(console.stdout.readline())["console"]
    origin, secret, _ = url.rsplit("/", 2)
    assert [one.laddr.ip for one in psutil.Process(console.pid).net_connections()] == ["127.0.0.1"]
    assert psutil.Process(shared.server_pid).net_connections() == []
    assert stat.S_IMODE(os.stat(shared.layout.console).st_mode) == 0o600

    with httpx.Client(headers=OWN_PAGE, timeout=30, trust_env=False) as http:
        for path in "", "metrics", "health/live", "status.json", "page/resources":
            assert http.get(url + path).status_code == 200
            for wrong in "", f"{secret[:-1]}/", f"{secret[:-1]}é/":
                refusal = http.get(f"{origin}/{wrong}{path}")
                assert (refusal.status_code, secret in refusal.text) == (404, False)
        assert http.head(url).headers["referrer-policy"] == "no-referrer"
        foreign = {"Sec-Fetch-Site": "same-site"}
        assert http.post(f"{url}do/end_session?id=1", headers=foreign).status_code == 403

        os.kill(shared.server_pid, signal.SIGKILL)
        wait_until(lambda: "flags" in http.get(f"{url}page/resources").text)

    console.terminate()
    assert console.wait(30) == 0
    assert not shared.layout.has_server()


@pytest.mark.slow
@pytest.mark.parametrize("expected", ["orders", "default"])
def test_only_the_expected_cluster_can_be_changed(shared, expected):
    with shared.open() as cluster:
        cluster.map("flags").set("beta", True)
        lease = cluster.lease(600)
        console = shared.start(
            "-m", "folkmoot", "console", "--json", FOLKMOOT_CLIENT_CLUSTER=expected
        )
        url = json.loads(console.stdout.readline())["console"]
        with httpx.Client(headers=OWN_PAGE, timeout=30, trust_env=False) as http:
            assert "beta" in http.post(f"{url}data/entries", json={"name": "flags"}).text
            answer = http.post(f"{url}do/revoke_lease?id={lease.number}")
        is_refused = expected == "orders"
        assert ("client.cluster is 'orders'" in answer.text) == is_refused
        assert len(cluster.leases()) == is_refused


@pytest.mark.slow
def test_a_failed_start_names_the_remedy(shared):
    with shared.open(), socket.create_server(("127.0.0.1", 0)) as taken:
        code, output = shared.cli("console", "--port", taken.getsockname()[1])
        assert (bool(code), "set another --port" in output) == (True, True), output
        os.unlink(shared.layout.console)  # as with a server of an earlier release
        code, output = shared.cli("console")
        assert (bool(code), "offers no console" in output) == (True, True), output
        assert "folkmoot up" not in output


@pytest.mark.slow
@pytest.mark.timeout(180)
@pytest.mark.filterwarnings("ignore:folkmoot.sync blocks the event loop")  # Playwright's loop
@pytest.mark.rotating
def test_a_browser_edits_data_and_breaks_a_lock(shared, tmp_path):
    # The quick suite imports this file without Playwright.
    from playwright.sync_api import expect, sync_playwright

    from tests.support.browser import CHROMIUM

    if CHROMIUM is None:
        pytest.skip("apt install chromium")
    with shared.open(name="billing") as cluster, sync_playwright() as playwright:
        cluster.map("flags").set("beta", False)
        held = cluster.lock("nightly").acquire()
        url = shared.start("-m", "folkmoot", "console").stdout.readline().strip()
        page = playwright.chromium.launch(executable_path=CHROMIUM).new_page()
        expect.set_options(timeout=30_000)
        page.goto(url)
        expect(page.get_by_role("row", name="nightly")).to_contain_text("billing")
        expect(page.locator("#view")).to_contain_text(shared.url)
        page.screenshot(path=tmp_path / "console.png", full_page=True)

        page.get_by_role("link", name="flags").click()
        page.get_by_role("button", name="Edit", exact=True).click()
        page.get_by_label("Value as JSON").fill(json.dumps("é" * 50_000))
        page.get_by_role("button", name="Save", exact=True).click()
        expect(page.locator("#editor")).to_be_hidden()
        assert cluster.map("flags").get("beta") == "é" * 50_000

        page.goto(f"{url}#resource?name=nightly")
        page.get_by_role("button", name="Break lock").click()
        page.get_by_role("dialog").get_by_role("button", name="Break lock").click()
        assert held.lost.wait(30)
        expect(page.locator(".notice", has_text="Last loss")).to_contain_text("billing")
        page.screenshot(path=tmp_path / "lock.png", full_page=True)

"""The console's warnings about limits, in a real browser."""

import pytest
from playwright.sync_api import expect

from folkmoot.settings import certificates
from tests.support.browser import needs_chromium, scene
from tests.support.polling import wait_until

__all__ = ["scene"]  # fixtures

pytestmark = [pytest.mark.timeout(180), pytest.mark.rotating, needs_chromium]


def sign_in(page, token):
    page.get_by_label("Token").fill(token)
    page.get_by_role("button", name="Sign in").click()


@pytest.mark.parametrize("scene", [True], indirect=True)
def test_a_server_that_has_served_no_client_shows_the_limits(scene):
    token, server = scene.run("token issue me --full-access"), scene.cluster.server(scene.here)
    server.kill()
    server.start()
    wait_until(lambda: scene.start("", "check").wait() == 0, timeout_s=60)
    scene.go("limits")
    sign_in(scene.page, token)
    expect(scene.page.get_by_role("row", name="sessions")).to_be_visible()


@pytest.mark.parametrize("scene", [True], indirect=True)
def test_only_an_administrator_sees_the_limits(scene, tmp_path):
    page, prefix = scene.page, "<b>&visits/"
    for line in "on", "allow shop * lock", "quota shop --resources 2":
        scene.run(f"access {line}")
    folder, _ = certificates.issue(scene.cluster.directory / "certs", "client", "shop", 5)
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("FOLKMOOT_TLS_DIRECTORY", str(folder))
        for number in range(2):
            scene.start("shop", f"lock {prefix}{number} -- sleep 600")
    scene.go("limits")
    sign_in(page, scene.run("token issue me"))
    notices = page.get_by_role("alert")
    expect(notices).to_contain_text("folkmoot access quota shop --resources N")
    expect(notices).to_contain_text("expires in 4 days")  # its client uses another member
    expect(page.get_by_role("row", name="quota of resources")).to_contain_text(prefix)
    page.screenshot(path=tmp_path / "limits.png", full_page=True)
    page.set_viewport_size({"width": 360, "height": 700})
    assert page.evaluate("document.documentElement.scrollWidth") <= 360

    page.get_by_role("button", name="Sign out").click()
    sign_in(page, scene.run("token issue stranger"))
    expect(page.locator("#view")).to_contain_text("Only administrators")
    expect(notices).not_to_contain_text("expires")
    expect(notices).not_to_contain_text("shop")

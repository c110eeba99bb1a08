"""The data browser in Chromium, on real servers. `--rewrite` updates its screenshot."""

import pytest
from playwright.sync_api import expect

import folkmoot.sync
from tests.support.browser import HOSTILE, PICTURES, needs_chromium, scene

__all__ = ["scene"]  # fixtures

pytestmark = [
    pytest.mark.timeout(180),
    needs_chromium,
    # Playwright's sync API keeps a suspended event loop in this thread.
    pytest.mark.filterwarnings("ignore:folkmoot.sync blocks the event loop"),
]


@pytest.fixture
def cluster(scene):
    with folkmoot.sync.open(scene.cluster.url) as opened:
        yield opened


def press(parent, name):
    parent.get_by_role("button", name=name, exact=True).click()


def check_layout(page, path):
    """Check that nothing overflows, and leave screenshots for inspection."""
    for width in 360, 1200:
        page.set_viewport_size({"width": width, "height": 640})
        page.screenshot(path=f"{path}-{width}.png")
        assert page.evaluate("document.documentElement.scrollWidth") == width


def test_an_edit_survives_refreshes_and_conflicts(scene, cluster, tmp_path, rewrite):
    page, flags = scene.page, cluster.map("flags")
    editor, text = page.locator("#editor"), page.get_by_label("Value as JSON")
    value = {"on": False, "seed": 2**63 + 1, "salt": b"\0\xff", "share": 1.0}
    flags.set("checkout/beta", value, ttl=3600)
    flags.set_many(
        {"banner": "Maintenance at noon", "regions": ["eu", "us"], "terms": "ü" * 30_000}
    )
    scene.go("resource?name=flags")
    expect(scene.part("Data")).to_contain_text("too large to preview")
    check_layout(page, tmp_path / "keys")
    if rewrite:
        page.screenshot(
            path=PICTURES / "data.png", clip={"x": 0, "y": 0, "width": 1200, "height": 470}
        )
    press(page.get_by_role("row", name="checkout/beta"), "Edit")
    expect(editor).to_contain_text("expires in")
    draft = text.input_value().replace("false", "true")
    text.fill("oops")
    press(editor, "Save")
    expect(editor).to_contain_text("not valid JSON")
    text.fill(draft)
    flags.set("checkout/beta", "theirs", ttl=3600)
    expect(editor).to_contain_text("theirs")
    expect(text).to_have_value(draft)
    expect(text).to_be_focused()
    expect(editor.get_by_role("button", name="Save")).to_be_disabled()
    check_layout(page, tmp_path / "conflict")
    press(editor, "Keep my edit")
    press(editor, "Save")
    expect(editor).to_be_hidden()
    saved = flags.entry("checkout/beta")
    assert repr(saved.value) == repr(value | {"on": True})
    assert 3000 < saved.ttl < 3600

    press(page.get_by_role("row", name="terms"), "Edit")  # a body of several reads
    text.fill('"' + " é" * 50_000 + '"')
    press(editor, "Save")
    expect(editor).to_be_hidden()
    assert flags.get("terms") == " é" * 50_000
    press(page.get_by_role("row", name="terms"), "Edit")
    expect(editor).to_contain_text("too large to edit")
    press(editor, "Delete")
    press(page.locator("#question"), "Delete")
    expect(editor).to_be_hidden()
    assert flags.get("terms") is None


@pytest.mark.rotating
def test_search_paging_and_other_types(scene, cluster, tmp_path):
    page, data, users = scene.page, scene.part("Data"), cluster.map("users", codec="json")
    users.set_many({f"u/{n:02}": n for n in range(60)})
    scene.go("resource?name=users")
    scene.click("Next page →")
    expect(data.locator("tbody tr")).to_have_count(10)
    page.get_by_role("searchbox").press_sequentially("u/04", delay=250)
    expect(data.locator("[data-label=Value]")).to_have_text(["4"])
    page.get_by_label("Codec").select_option("msgpack")
    expect(data.locator("[data-label=Value]")).to_have_text(["52"])
    page.get_by_label("Codec").select_option("")
    expect(data).to_contain_text("json (recorded)")
    page.get_by_role("searchbox").fill(HOSTILE)
    press(data, "Add")
    page.get_by_label("Value as JSON").fill(f'"{HOSTILE}"')
    press(page, "Save")
    expect(data.locator("code")).to_have_text([HOSTILE, f'"{HOSTILE}"'])
    assert users.get(HOSTILE) == HOSTILE

    scene.go("resource?name=events")
    for number in 1, 2:
        cluster.topic("events").publish({"order": number})
        expect(data.locator("code").first).to_have_text(f'{{"order": {number}}}')
    check_layout(page, tmp_path / "topic")
    with cluster.group("web").join({"zone": "eu"}, name=HOSTILE):
        scene.go("resource?name=web")
        expect(data).to_contain_text(HOSTILE)
    queue = cluster.queue("mail")
    queue.put("welcome")
    queue.obtain().fail(is_hopeless=True, reason=HOSTILE)
    scene.go("resource?name=mail")
    expect(data).to_contain_text(HOSTILE)
    page.emulate_media(color_scheme="dark")
    check_layout(page, tmp_path / "queue")
    scene.do(data, "Retry", "back in the queue")
    assert queue.get(timeout=30) == "welcome"
    check_running_jobs(scene, queue, tmp_path)


@pytest.mark.rotating
def test_waiting_jobs_topics_and_schedules(scene, cluster, tmp_path):
    cluster.queue("post").put("soon")
    cluster.queue("post").put("later", delay=3600)
    scene.go("resource?name=post")
    expect(scene.part("Next jobs")).to_contain_text("soon")
    expect(scene.part("Delayed jobs")).to_contain_text("later")
    check_layout(scene.page, tmp_path / "waiting")

    cluster.topic("news", age=3600).publish("hello")
    with cluster.topic("news").cursor("billing", since=0):
        scene.go("resource?name=news")
        expect(scene.part("Topic")).to_contain_text("billing")
        check_layout(scene.page, tmp_path / "cursors")

    with pytest.raises(ZeroDivisionError):
        cluster.schedule("report", every=0.1).run(lambda _: 1 / 0, ends_on_error=True)
    scene.go("resource?name=report")
    expect(scene.part("Schedule")).to_contain_text("Last due")
    expect(scene.part("History")).to_contain_text("started a run")
    check_layout(scene.page, tmp_path / "schedule")


def check_running_jobs(scene, queue, tmp_path):
    jobs = scene.part("Jobs")
    for number in range(3):
        queue.put({"invoice": number}, key=HOSTILE)
    for button, attempt, outcome in [
        ("Requeue", 1, "back in the queue"),
        ("Fail", 1, "failed this attempt"),
        ("Bury", 2, "is a dead letter"),
    ]:
        task = queue.obtain(timeout=30)
        scene.page.reload()  # the row of the previous delivery looks the same
        cells = {
            "Job": task.id,
            "Attempt": attempt,
            "Key": HOSTILE,
            "Value": '{"invoice": 0}',
            "Blocks": 2,
        }
        for label, text in cells.items():
            expect(jobs.locator(f"[data-label={label}]")).to_have_text(str(text))
        expect(jobs.locator(".notice")).to_contain_text(str(task.id))
        check_layout(scene.page, tmp_path / "jobs")
        scene.do(jobs, button, outcome)
        assert task.lost.wait(30)
    expect(scene.part("Data")).to_contain_text("revoked in the console")
    assert queue.get(timeout=30) == {"invoice": 1}


@pytest.mark.parametrize("scene", [True], indirect=True)
def test_a_token_saves_values_up_to_the_limit(scene):
    page, text = scene.page, scene.page.get_by_label("Value as JSON")
    scene.run("set x k old")
    scene.go("resource?name=x")
    page.get_by_label("Token").fill(scene.run("token issue me --full-access"))
    press(page, "Sign in")
    press(page, "Edit")
    text.fill('"' + "\\u0001" * 65_000 + '"')  # each byte takes seven in the request
    press(page, "Save")
    expect(page.get_by_role("status")).to_contain_text("Saved")
    press(page, "Edit")
    expect(text).to_have_value('"' + "\\u0001" * 65_000 + '"')
    for path, fields, status in [
        ("'do/set_entry', {}", "{text: 'x'.repeat(3 << 20)}", 413),
        ("'do/set_entry', {key: 'x'.repeat(100000)}", "{}", 431),
    ]:
        assert page.evaluate(f"request({path}, 'POST', {fields}).catch(e => e.status)") == status


@pytest.mark.rotating
def test_idle_workers_are_no_backlog_and_short_names_stay_whole(scene, cluster, tmp_path):
    cluster.map("stock/demo").set("k", 1)
    scene.start("worker", "queue work mail -- true")
    scene.go("resources")
    expect(scene.page.get_by_role("row", name="mail")).to_contain_text("1 idle worker")
    expect(scene.page.locator(".pill.warn")).to_have_count(0)
    check_layout(scene.page, tmp_path / "resources")
    name = scene.page.get_by_role("link", name="stock/demo")
    assert name.evaluate("link => link.getClientRects().length") == 1
    scene.click("mail")
    expect(scene.part("Jobs")).to_contain_text("1 idle worker")
    expect(scene.page.get_by_text("Waiting, in order")).to_have_count(0)


@pytest.mark.parametrize("scene", [True], indirect=True)
@pytest.mark.rotating
def test_the_tokens_permissions_decide(scene):
    page = scene.page
    for line in "access on", "access allow guest x read", "set x k old", "set wages k v":
        scene.run(line)
    scene.go("resource?name=x")
    page.get_by_label("Token").fill(scene.run("token issue guest"))
    press(page, "Sign in")
    expect(page.get_by_role("button", name="Add")).to_be_disabled()
    assert page.evaluate("requestData('data/entries', {name: 'wages'}).catch(e => e.status)") == 403
    press(page, "View")
    expect(page.get_by_label("Value as JSON")).to_have_value('"old"')
    page.evaluate("submitEntry('set_entry', {text: '1'})")
    expect(page.locator("#editor")).to_contain_text("client/guest lacks the right 'write'")
    press(page, "Close")
    scene.run("access allow guest x write")
    press(page, "Edit")
    page.get_by_label("Value as JSON").fill('"new"')
    press(page, "Save")
    expect(page.get_by_role("status")).to_contain_text("Saved")
    assert scene.run("get x k") == "new"


@pytest.mark.rotating
def test_invisible_characters_in_keys_are_shown(scene, cluster):
    shown = {
        "a b é": "a b é",
        "b\r": r"b\r",
        "b ": r"b\u{20}",
        "b  c": r"b \u{20}c",
        "b\\r": r"b\\r",
        "b\u200b": r"b\u{200b}",
        "\ufeffb": r"\u{feff}b",
    }
    cluster.map("odd").set_many(dict.fromkeys(shown, 1))
    scene.go("resource?name=odd")
    cells = scene.part("Data").locator("td[data-label=Key]")
    expect(cells).to_have_text([shown[key] for key in sorted(shown)])
    press(cells.last.locator(".."), "Edit")
    expect(scene.page.locator("#entry-title")).to_have_text(shown["\ufeffb"])


def test_the_editor_asks_before_it_loses_text_or_adds_an_empty_key(scene, cluster):
    page, users = scene.page, cluster.map("users")
    editor, question = page.locator("#editor"), page.locator("#question")
    text = page.get_by_label("Value as JSON")
    users.set("ann", 1)
    scene.go("resource?name=users")
    press(scene.part("Data"), "Add")
    page.keyboard.press("Escape")
    expect(editor).to_be_hidden()
    press(scene.part("Data"), "Add")
    text.fill("2")
    for _ in range(2):
        text.press("Escape")
        press(question, "Cancel")
        expect(text).to_have_value("2")
    press(editor, "Save")
    expect(question).to_contain_text("empty key")
    press(question, "Cancel")
    press(editor, "Cancel")
    press(question, "Discard")
    expect(editor).to_be_hidden()
    assert users.keys() == ["ann"]


def test_a_listing_leads_back_and_says_when_the_server_is_silent(scene, cluster):
    page, first = scene.page, scene.part("Data").locator("[data-label=Key]").first
    cluster.map("users").set_many({f"{n:03}": n for n in range(120)})
    scene.go("resource?name=users")
    steps = [("Next page →", "050"), ("Next page →", "100")]
    for label, key in *steps, ("← Previous page", "050"), ("← Previous page", "000"):
        scene.click(label)
        expect(first).to_have_text(key)
    page.route("**/data/entries*", lambda route: route.abort())
    expect(scene.part("Data")).to_contain_text("This server does not answer.")

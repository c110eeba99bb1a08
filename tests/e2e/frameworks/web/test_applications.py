"""Real web servers, through a paused worker, a killed server and a killed worker."""

import itertools
import os
import signal
import socket
import subprocess
import sys
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress

import httpx
import pytest
from asgiref.sync import async_to_sync
from playwright.sync_api import expect, sync_playwright
from websockets.sync.client import connect

import folkmoot.sync
from folkmoot.cli.local.ports import free_ports
from folkmoot.integrations.channels import ChannelLayer
from tests.e2e.frameworks.web import limited_apps
from tests.support.browser import CHROMIUM
from tests.support.examples import Program
from tests.support.polling import wait_until
from tests.support.processes import paused
from tests.support.shared import Shared

pytestmark = pytest.mark.timeout(300)

CHAT, APPS = "examples.channels_chat:application", limited_apps.__name__
COMMANDS = {
    "uvicorn": f"uvicorn --port PORT {CHAT}",
    "daphne": f"daphne --port PORT {CHAT}",
    "flask": f"gunicorn --preload --workers 4 --bind 127.0.0.1:PORT {APPS}:flask_app()",
    "slowapi": f"uvicorn --no-access-log --port PORT --factory {APPS}:fastapi_app",
}
STORES = ["shared", "servers"]


class Site:
    """A store, and the web servers that use it."""

    def __init__(self, folder, servers, stack):
        self.folder, self.servers, self.stack = folder, servers, stack
        self.shared = Shared(folder / "data")
        self.url = (servers or self.shared).url
        self.cluster = stack.enter_context(folkmoot.sync.open(self.url))
        self.programs = []

    def start(self, name, count):
        ports = free_ports(count)
        for port in ports:
            program = Program(self.folder, COMMANDS[name].replace("PORT", str(port)).split())
            self.programs.append(program)
            self.stack.callback(lambda program=program: print(program.output))
            self.stack.callback(program.end)
        wait_until(lambda: all(map(is_listening, ports)), 90, 0.1)
        return [f"127.0.0.1:{port}" for port in ports]

    def kill_server(self):
        if self.servers:
            self.servers.kill_leader()
        else:
            os.kill(self.shared.server_pid, signal.SIGKILL)

    def wait_for_routes(self, count):
        def routes():
            maps = self.cluster.resources(prefix="channels/groups/")
            return sum(self.cluster.map(one.name).size() for one in maps)

        wait_until(lambda: routes() == count, 60, 0.1)


def is_listening(port):
    with suppress(OSError), socket.create_connection(("127.0.0.1", port)):
        return True


@pytest.fixture
def site(request, tmp_path, monkeypatch):
    is_cluster = getattr(request, "param", None) == "servers"
    servers = request.getfixturevalue("folkmoot_servers") if is_cluster else None
    with ExitStack() as stack:
        site = Site(tmp_path, servers, stack)
        monkeypatch.setenv("FOLKMOOT_URL", site.url)
        yield site


@pytest.mark.rotating
@pytest.mark.parametrize(
    ("server", "site"),
    list(itertools.product(["uvicorn", "daphne"], STORES)),
    indirect=["site"],
)
def test_chat(server, site):
    ann, bob = (
        site.stack.enter_context(
            connect(f"ws://{one}/a", origin=f"http://{one}", open_timeout=60, proxy=None)
        )
        for one in site.start(server, 2)
    )

    def say(text, speaker, *listeners):
        speaker.send(text)
        for one in (speaker, *listeners):
            assert one.recv(60) == text

    say("hello", ann, bob)
    say("x" * 1_000_000, bob, ann)
    layer = ChannelLayer()
    with layer._bridge.blocking:
        async_to_sync(layer.group_send)("room.a", {"type": "chat.line", "text": "from a script"})
    assert ann.recv(60) == bob.recv(60) == "from a script"

    with paused(site.programs[1].process.pid):
        say("during a pause", ann)
        if site.servers:
            site.wait_for_routes(1)  # its session has expired
    assert bob.recv(60) == "during a pause"
    site.wait_for_routes(2)
    say("after the pause", ann, bob)

    site.kill_server()
    say("without the server", bob, ann)

    site.programs[1].kill()
    say("without the worker", ann)
    site.wait_for_routes(1)
    ann.close()
    site.wait_for_routes(0)
    assert not any("Traceback" in program.output for program in site.programs)


@pytest.mark.skipif(CHROMIUM is None, reason="apt install chromium")
@pytest.mark.rotating
def test_chat_in_a_browser(site):
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=CHROMIUM)
        pages, lines = [browser.new_page(), browser.new_page()], ["hello", "<b>héllo</b>"]
        for page, address in zip(pages, site.start("uvicorn", 2), strict=True):
            page.goto(f"http://{address}/")
            expect(page.get_by_label("Message")).to_be_enabled(timeout=60_000)
        for n, speaker in enumerate(pages):
            speaker.get_by_label("Message").fill(lines[n])
            speaker.keyboard.press("Enter")
            for page in pages:
                expect(page.get_by_role("listitem")).to_have_text(lines[: n + 1], timeout=60_000)


@pytest.mark.rotating
@pytest.mark.parametrize(
    ("app", "strategy", "site"),
    list(
        itertools.product(["flask", "slowapi"], ["fixed-window", "sliding-window-counter"], STORES)
    ),
    indirect=["site"],
)
def test_workers_admit_exactly_the_limit(app, strategy, site, monkeypatch):
    monkeypatch.setenv("STRATEGY", strategy)
    monkeypatch.setenv("FOLKMOOT_CLIENT_SESSION_TIMEOUT_S", "60")
    addresses = site.start(app, 1 if app == "flask" else 2)
    client = site.stack.enter_context(
        httpx.Client(timeout=90, trust_env=False, headers={"Connection": "close"})
    )
    pool = site.stack.enter_context(ThreadPoolExecutor(8))

    def send(count, addresses):
        urls = (f"http://{addresses[n % len(addresses)]}/limited" for n in range(count))
        return pool.map(client.get, urls)

    victim = client.get(f"http://{addresses[-1]}/other").json()
    responses = [*send(8, addresses)]
    with paused(victim):
        responses += send(8, addresses[:1])
    in_flight = send(16, addresses)
    responses.append(next(in_flight))
    site.kill_server()
    responses += in_flight
    os.kill(victim, signal.SIGKILL)
    responses += send(68, addresses[:1])
    assert Counter(one.status_code for one in responses) == {200: limited_apps.LIMIT, 429: 60}
    assert len({one.text for one in responses if one.is_success}) > 1
    assert not any("RuntimeWarning" in program.output for program in site.programs)


def test_the_fallback_acts_while_the_server_is_paused(site, monkeypatch):
    monkeypatch.setenv("STRATEGY", "fixed-window")
    with paused(site.shared.server_pid):  # even the first connection has a timeout
        options = {"storage_options": {"timeout": 0.2}, "in_memory_fallback_enabled": True}
        app = limited_apps.flask_app(**options)
    (limiter,) = app.extensions["limiter"]
    with limiter.storage._bridge.blocking:
        wait_until(limiter.storage.check)
        with paused(site.shared.server_pid):
            assert app.test_client().get("/a").status_code == 200
            assert limiter.limiter.storage is not limiter.storage
        wait_until(limiter.storage.check)


ISOLATED = """
import pytest, folkmoot.integrations.limits
from asgiref.sync import async_to_sync
from channels.layers import get_channel_layer
from django.conf import settings
from limits.storage import storage_from_string

settings.configure(
    FOLKMOOT_URL="shared://./real",
    CHANNEL_LAYERS={"default": {"BACKEND": "folkmoot.integrations.channels.ChannelLayer"}},
)
layer, storage = get_channel_layer(), storage_from_string("folkmoot+shared://./real")

@pytest.mark.parametrize("is_fresh, count", [(False, 1), (True, 1), (True, 1), (False, 2)])
def test(request, is_fresh, count):
    if is_fresh:
        request.getfixturevalue("folkmoot_app_cluster")
    assert storage.incr("a", 600) == count
    channel = async_to_sync(layer.new_channel)()
    async_to_sync(layer.group_add)("g", channel)
    async_to_sync(layer.group_send)("g", {"n": count})
    assert async_to_sync(layer.receive)(channel) == {"n": count}
"""


def test_folkmoot_isolate(tmp_path):
    (tmp_path / "test_app.py").write_text(ISOLATED)
    options = "--disable-plugin-autoload -p folkmoot.testing.plugin -o folkmoot_isolate=true"
    command = [sys.executable, "-m", "pytest", "-Werror", *options.split()]
    run = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=120)
    assert (run.returncode, run.stderr) == (0, ""), run.stdout
    assert not (tmp_path / "real").exists()

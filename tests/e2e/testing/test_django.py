"""A Django project's tests, under Folkmoot's runner and under `folkmoot_isolate`."""

import os
from importlib.util import find_spec

import pytest

from tests.support.processes import run_python

pytestmark = pytest.mark.skipif(not find_spec("daphne"), reason="needs Channels and daphne")

FILES = {
    "settings": """
import sys
SECRET_KEY, ALLOWED_HOSTS = "test", ["*"]
INSTALLED_APPS = ["shop.Shop", "folkmoot.integrations.django"]
FOLKMOOT_URL = "shared://./real"
CHANNEL_LAYERS = {"default": {"BACKEND": "folkmoot.integrations.channels.ChannelLayer"}}
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db"}}
if "--parallel" not in sys.argv:  # a live server needs a file, which spawned workers cannot clone
    DATABASES["default"]["TEST"] = {"NAME": "test-db"}
ASGI_APPLICATION = "test_live.application"
TEST_RUNNER = "folkmoot.testing.django.Runner"
""",
    "manage": """
import multiprocessing, os
from django.core.management import execute_from_command_line
if __name__ == "__main__":
    multiprocessing.set_start_method(os.environ["METHOD"])
    execute_from_command_line()
""",
    "shop": """
import folkmoot.sync
from django.apps import AppConfig

own = folkmoot.sync.open("shared://./real")

class Shop(AppConfig):
    name = "shop"

    def ready(self):
        own.counter("done").add(100)
        own.queue("jobs").worker(lambda job: own.counter("done").add()).start()
""",
    "test_jobs": """
from django.test import TestCase
from folkmoot.integrations.django import cluster

jobs = cluster().queue("jobs")

class First(TestCase):
    @classmethod
    def setUpTestData(cls):
        jobs.put(1)

    def test_job(self):
        assert cluster().counter("done").wait_for(at_least=1, timeout=20).value == 1
        assert cluster().counter("classes").add() == 1

class Second(First): ...
class Third(First): ...
""",
    "conftest": "import django; django.setup()",
    "test_live": """
from asgiref.sync import async_to_sync
from channels.generic.websocket import AsyncWebsocketConsumer
from channels.layers import get_channel_layer
from channels.testing import ChannelsLiveServerTestCase
from websockets.sync.client import connect

class Chat(AsyncWebsocketConsumer):
    groups = ["chat"]

    async def hello(self, event):
        await self.send("hello")

application = Chat.as_asgi()

class TestFirst(ChannelsLiveServerTestCase):
    serve_static = False

    def test_group_send(self):
        with connect(self.live_server_ws_url, proxy=None) as socket:
            async_to_sync(get_channel_layer().group_send)("chat", {"type": "hello"})
            assert socket.recv(10) == "hello"

class TestAfterTheParentHasUsedTheLayer(TestFirst): ...
""",
}


def run(directory, arguments, method="fork", **files):
    for name, text in {**FILES, **files}.items():
        (directory / f"{name}.py").write_text(text)
    env = {**os.environ, "FOLKMOOT_URL": "shared://./real", "METHOD": method}
    env |= {"DJANGO_SETTINGS_MODULE": "settings", "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    return run_python(*arguments.split(), cwd=directory, env=env, timeout=55)


@pytest.mark.parametrize(
    ("arguments", "method", "summary"),
    [
        ("manage.py test", "fork", "Ran 5 tests"),
        ("manage.py test test_jobs --parallel 2", "fork", "Ran 3 tests"),
        ("manage.py test test_jobs --parallel 2", "spawn", "Ran 3 tests"),
        (
            "-m pytest -p folkmoot.testing.plugin -o folkmoot_isolate=true test_live.py",
            "",
            "2 passed",
        ),
    ],
    ids=["serial", "fork", "spawn", "pytest"],
)
@pytest.mark.rotating
def test_the_real_store_is_never_touched(tmp_path, arguments, method, summary):
    result = run(tmp_path, arguments, method)
    output = result.stdout + result.stderr
    assert result.returncode == 0, output
    assert summary in output
    assert "Traceback" not in output
    assert not (tmp_path / "real").exists()


def test_the_runner_refuses_a_cluster_that_it_was_too_late_for(tmp_path):
    early = "import folkmoot.sync; early = folkmoot.sync.open('./early').start()"
    result = run(tmp_path, "manage.py test", settings=FILES["settings"] + early)
    assert result.returncode == 1
    assert "was used before the test runner could replace it" in result.stderr

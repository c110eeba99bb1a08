"""--timeout against servers that are slow or silent."""

import anyio
import pytest

from folkmoot.cli import app
from folkmoot.cli.common import connect, members
from folkmoot.cli.common.options import Options
from folkmoot.core.errors import ConnectionLost
from folkmoot.primitives.coordination.election import Election
from folkmoot.primitives.coordination.latch import Latch
from folkmoot.primitives.locking.semaphore import Semaphore
from tests.support.polling import until


@pytest.mark.heavy
@pytest.mark.parametrize(
    "line",
    [
        "status",
        "status --sessions",
        "check",
        "doctor",
        "leader show",
        "member ls",
        "member remove 9",
        "session show 1",
        "drain 1 --undo",
        "snapshot save backup",
    ],
)
def test_members_have_the_whole_timeout_to_respond(line, server_url, monkeypatch, tmp_path):
    limits, status = [], members._status

    async def recording(address, timeout_s):
        limits.append(timeout_s)
        return await status(address, timeout_s)

    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(members, "_status", recording)
    app.run(["--url", server_url, *line.split(), "--timeout", "20"])
    assert limits[0] == 20
    if line == "status":
        app.run(["--url", server_url, line])
        assert limits[-1] == 1, "the default stays short"


class View:
    def __init__(self, leader):
        self.leader = leader


@pytest.mark.parametrize("elections", [0, 3])
def test_a_silent_member_does_not_delay_a_command_that_needs_the_leader(elections, monkeypatch):
    views = iter([*[View(None)] * elections, View("leader")])

    async def look(addresses, timeout_s):
        if timeout_s == 60:
            await anyio.sleep(5)  # waits for the silent member
            raise ConnectionLost("too late")
        return next(views)

    monkeypatch.setattr(members, "look", look)
    monkeypatch.setattr(members, "_RETRY_S", 0)
    options = Options()
    options.timeout = 60
    assert anyio.run(members.find_leader, options).leader == "leader"


def test_a_slow_leader_is_awaited(monkeypatch):
    gave_up = []

    async def look(addresses, timeout_s):
        if timeout_s < 60:
            gave_up.append(timeout_s)
            raise ConnectionLost("no response")
        await until(lambda: len(gave_up) >= 3, interval_s=0.001)
        return View("leader")

    monkeypatch.setattr(members, "look", look)
    monkeypatch.setattr(members, "_RETRY_S", 0)
    options = Options()
    options.timeout = 60
    assert anyio.run(members.find_leader, options).leader == "leader"


@pytest.mark.parametrize(("given", "attempt_s"), [(None, 2), (1, 2), (30, 30), (3600, 600)])
def test_timeout_extends_a_connection_attempt(given, attempt_s, server_url):
    options = Options()
    options.url, options.timeout = server_url, given

    async def main():
        async with connect.connected(options) as cluster:
            return cluster.client.config.connect_timeout_s

    assert anyio.run(main) == attempt_s


def recorded_timeouts(monkeypatch, kind, name):
    timeouts, method = [], getattr(kind, name)

    def recording(self, *args, **options):
        timeouts.append(options.get("timeout"))
        return method(self, *args, **options)

    monkeypatch.setattr(kind, name, recording)
    return timeouts


def test_latch_applies_timeout_to_every_action(shell, monkeypatch):
    timeouts = recorded_timeouts(monkeypatch, Latch, "reset")
    shell("latch gate set 1 --timeout 33")
    assert timeouts == [33]


@pytest.mark.parametrize(("kind", "factory"), [(Election, "election"), (Semaphore, "semaphore")])
def test_unlock_applies_timeout_to_the_eviction(kind, factory, shell, application, monkeypatch):
    getattr(application, factory)(factory).acquire()
    timeouts = recorded_timeouts(monkeypatch, kind, "evict")
    shell(f"unlock {factory} --timeout 33")
    assert timeouts == [33]

"""With `count_downtime`, durations age while a directory is closed, and never end early."""

import asyncio
import os
import signal
import time

import pytest

import folkmoot
import folkmoot.sync
from folkmoot.core.server import server
from folkmoot.system.boot_id import boot_id
from tests.support.cli.runner import cli
from tests.support.polling import wait_until

pytestmark = pytest.mark.skipif(not boot_id(), reason="needs a boot ID")

HOUR = 3600
WALL_CLOCK = time.time  # noqa: TID251 - durations must ignore it


class Directory:
    """An embedded directory whose boot clock can be moved between runs."""

    def __init__(self, path, monkeypatch):
        self.path, self.offset_s, self.boot = path, 0, b"first".ljust(16)
        real_clock, real_init = server.boot_clock, server.Server.__init__

        def clock():
            return real_clock() + self.offset_s

        def init(*args, **options):
            real_init(*args, **options | {"clock": clock})

        monkeypatch.setattr(server, "boot_clock", clock)
        monkeypatch.setattr(server, "boot_id", lambda: self.boot)
        monkeypatch.setattr(server.Server, "__init__", init)

    def open(self, *, after=0, **options):
        self.offset_s += after
        return folkmoot.sync.open(self.path, **options)

    def start_durations(self, **options):
        with self.open(**options) as cluster:
            cluster.map("keys").set("key", 1, ttl=HOUR)
            cluster.map("keys").set("leased", 1, lease=cluster.lease(HOUR))
            cluster.rate_limiter("rate", rate=1, per=HOUR).acquire_nowait()
            cluster.queue("jobs").put("job", delay=HOUR)

    def running(self, **options):
        """Return the durations that have not ended, using only reads."""
        with self.open(**options) as cluster:
            found = dict.fromkeys(cluster.map("keys").keys(), True)
            limiter = cluster.rate_limiter("rate", rate=1, per=HOUR)
            found["rate"] = not limiter.describe()["available"]
            found["job"] = cluster.queue("jobs").delayed()
        return {name for name, is_running in found.items() if is_running}


ALL = {"key", "leased", "rate", "job"}


@pytest.fixture
def directory(tmp_path, monkeypatch):
    return Directory(tmp_path / "data", monkeypatch)


def warnings_in(caplog):
    return [one for one in caplog.records if getattr(one, "folkmoot_event", "") == "downtime"]


def test_the_directory_remembers_and_counts_each_period_once(directory, caplog):
    directory.start_durations(count_downtime=True)
    assert directory.running(after=0.4 * HOUR) == ALL
    with directory.open(after=0.1 * HOUR):
        pass
    assert directory.running(after=0.4 * HOUR, count_downtime=False) == ALL
    assert directory.running(after=0.1 * HOUR) == set()
    assert not warnings_in(caplog)


@pytest.mark.parametrize("is_counted", [True, False])
@pytest.mark.parametrize(
    "save",
    [
        "snapshot save backup.fm --data old",
        "snapshot save backup.fm --data old --before 3",
        pytest.param("--url shared://./old snapshot save backup.fm", marks=pytest.mark.slow),
    ],
)
def test_a_backup_keeps_the_setting(directory, monkeypatch, save, is_counted):
    monkeypatch.chdir(directory.path.parent)
    with folkmoot.sync.open("./old", count_downtime=is_counted) as cluster:
        cluster.counter("runs").add()
    cli(save)
    cli("snapshot restore backup.fm --embedded --data-dir data")
    directory.start_durations()
    assert directory.running(after=2 * HOUR) == (set() if is_counted else ALL - {"leased"})


def test_without_the_option_durations_pause_with_one_warning(directory, caplog):
    directory.start_durations()
    for _ in range(2):
        assert directory.running(after=2 * HOUR) == ALL - {"leased"}
        (warning,) = wait_until(lambda: warnings_in(caplog))  # another thread runs the handlers
    assert "count_downtime=True" in warning.getMessage()
    assert directory.running(after=2 * HOUR, count_downtime=True) == set()


def test_leases_and_wall_times_cause_no_warning(directory, caplog):
    with directory.open() as cluster:
        cluster.map("keys").set("leased", 1, lease=cluster.lease(3 * HOUR))
        cluster.map("keys").set("key", 1, expires_at=WALL_CLOCK() + HOUR)
    assert directory.running(after=2 * HOUR) == {"key", "leased"}
    assert not warnings_in(caplog)


@pytest.mark.parametrize("event", ["reboot", "clock falls", "wall clock", "damage", "truncation"])
def test_unproved_downtime_does_not_count(directory, event, monkeypatch):
    directory.offset_s = 10 * HOUR
    directory.start_durations(count_downtime=True)
    record = directory.path / "clock"
    match event:
        case "reboot":
            directory.boot, directory.offset_s = b"second".ljust(16), 12 * HOUR
        case "clock falls":
            directory.offset_s = 0
        case "wall clock":
            monkeypatch.setattr(time, "time", lambda: WALL_CLOCK() + 2 * HOUR)
        case "damage":
            data = record.read_bytes()
            record.write_bytes(data[:8] + bytes(8) + data[16:])
        case "truncation":
            record.write_bytes(b"x")
    assert directory.running() == ALL
    assert directory.running(after=HOUR) == set()


def test_a_term_of_an_earlier_release_voids_the_record(directory):
    directory.running(count_downtime=True)
    record = (directory.path / "clock").read_bytes()
    (directory.path / "count_downtime").unlink()  # that release neither counts nor records
    directory.start_durations(after=2 * HOUR)
    (directory.path / "clock").write_bytes(record)
    assert directory.running(count_downtime=True) == ALL


def test_the_first_read_sees_none_of_many_overdue_keys(directory):
    with directory.open(count_downtime=True) as cluster:
        cluster.map("keys").set_many(dict.fromkeys(map(str, range(20_000)), 1), ttl=HOUR)
    with directory.open(after=2 * HOUR) as cluster:
        assert cluster.map("keys").size() == 0


def test_the_option_is_checked_and_other_urls_ignore_it():
    with pytest.raises(folkmoot.ConfigError, match="count_downtime is 'no'"):
        folkmoot.open("memory://", count_downtime="no")
    with folkmoot.sync.open("memory://", count_downtime=True) as cluster:
        assert cluster.counter("runs").add(1) == 1


@pytest.mark.slow
@pytest.mark.rotating
def test_a_shell_script_is_warned_and_follows_the_advice(shared):
    assert shared.cli("set", "sent", "alert", "1", "--ttl", "5")[0] == 0
    time.sleep(5)
    assert "FOLKMOOT_CLIENT_COUNT_DOWNTIME=true" in shared.cli("keys", "sent")[1]
    time.sleep(5)
    result = shared.cli("keys", "sent", FOLKMOOT_CLIENT_COUNT_DOWNTIME="true")
    assert result == (0, "folkmoot: there is no map 'sent'\n")


@pytest.mark.slow
def test_a_crash_ages_durations_and_costs_no_session(shared):
    async def enable():
        async with folkmoot.open(shared.url, count_downtime=True):
            pass

    with shared.open() as cluster, cluster.lock("lock") as held, cluster.mutex("mutex"):
        asyncio.run(enable())  # the server is running already
        cluster.map("keys").set("key", 1, ttl=1)
        os.kill(shared.server_pid, signal.SIGSTOP)
        time.sleep(1.1)
        os.kill(shared.server_pid, signal.SIGKILL)
        assert not cluster.map("keys").contains("key")
        cluster.map("keys").set("fenced", 1, fence=held)
        assert cluster.lock("mutex").describe().holder

"""Durations age while a directory is closed. Leases and lock delays never end early."""

import os
import signal
import time
from contextlib import suppress

import pytest

import folkmoot
import folkmoot.sync
from folkmoot.runtime.system import clocks
from folkmoot.runtime.system.boot_id import boot_id
from folkmoot.server import downtime, server
from folkmoot.server.storage.disk.files import DirectoryFiles
from tests.support.cli.runner import cli
from tests.support.polling import wait_until

pytestmark = pytest.mark.skipif(not boot_id(), reason="needs a boot ID")

HOUR = 3600


class Directory:
    """An embedded directory whose host's clocks can be moved, and whose host can reboot."""

    def __init__(self, path, monkeypatch):
        self.path, self.offset_s, self.boot = path, 0, b"first".ljust(16)
        self.wall_error_s = 0
        real_clock, real_init = server.boot_clock, server.Server.__init__
        real_wall = clocks.unix_time

        def clock():
            return real_clock() + self.offset_s

        def init(*args, **options):
            real_init(*args, **options | {"clock": clock})

        def wall():
            return real_wall() + self.offset_s + self.wall_error_s

        monkeypatch.setattr(clocks, "unix_time", wall)
        monkeypatch.setattr(server, "boot_clock", clock)
        monkeypatch.setattr(server, "boot_id", lambda: self.boot)
        monkeypatch.setattr(server.Server, "__init__", init)

    def reboot(self):
        """Restart the boot clock. A host without a boot ID, like Windows, still has none."""
        self.boot = self.boot and os.urandom(16)
        self.offset_s, self.wall_error_s = 0, self.wall_error_s + self.offset_s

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


def test_each_closed_period_counts_once(directory):
    directory.start_durations()
    assert directory.running(after=0.4 * HOUR) == ALL
    with directory.open(after=0.1 * HOUR):
        pass
    assert directory.running(after=0.4 * HOUR) == ALL
    assert directory.running(after=0.1 * HOUR) == set()


def test_closing_before_the_new_term_is_on_disk_loses_no_downtime(directory, monkeypatch):
    real_sync = DirectoryFiles.sync

    def slow_sync(*args):
        time.sleep(0.05)
        real_sync(*args)

    directory.start_durations()
    with monkeypatch.context() as patch:
        patch.setattr(DirectoryFiles, "sync", slow_sync)
        with directory.open(after=0.1 * HOUR):
            pass
    assert directory.running(after=HOUR) == set()


def test_a_restored_directory_counts_only_its_own_downtime(directory, monkeypatch):
    monkeypatch.chdir(directory.path.parent)
    directory.start_durations()
    cli("snapshot save backup.fm --data data")
    directory.path.rename("old")
    cli("snapshot restore backup.fm --no-successor --embedded --data-dir data")
    assert directory.running(after=2 * HOUR) >= ALL - {"leased"}
    assert directory.running(after=HOUR) == set()


@pytest.mark.parametrize("has_boot_id", [True, False])
def test_the_wall_clock_counts_across_a_reboot_except_for_leases(directory, has_boot_id):
    directory.boot *= has_boot_id
    directory.start_durations()
    for _ in range(2):
        directory.reboot()
        assert directory.running(after=0.45 * HOUR) == ALL
    directory.reboot()
    assert directory.running(after=0.1 * HOUR) == {"leased"}


def test_a_lease_and_a_lock_delay_keep_their_time_through_a_reboot(directory):
    def is_free(**options):
        with directory.open(**options) as cluster, suppress(folkmoot.WouldBlock):
            cluster.lock("delayed").acquire_nowait().release()
            return True
        return False

    with directory.open() as cluster:
        lease_id = cluster.lease(2 * HOUR).id
        cluster.lock("delayed", lock_delay=HOUR).acquire(lease=cluster.lease(60))
    assert not is_free(after=60)  # the holder's lease expires, and the delay begins
    assert not is_free(after=0.5 * HOUR)
    directory.reboot()
    assert not is_free(after=1000 * HOUR)
    assert not is_free(after=0.4 * HOUR)
    assert is_free(after=0.1 * HOUR)
    with directory.open() as cluster:
        assert 0.8 * HOUR < cluster.find_lease(lease_id).remaining < HOUR


@pytest.mark.parametrize("is_killed", [False, True])
def test_a_correction_of_the_wall_clock_while_the_server_runs_does_not_count(directory, is_killed):
    record = directory.path / "clock"
    directory.start_durations()
    with directory.open() as cluster:
        cluster.counter("runs").add()
        directory.wall_error_s += 5 * HOUR
        if is_killed:
            before = record.read_bytes()
            directory.offset_s += downtime.RENEWAL_S
            cluster.counter("runs").get()
            renewed = wait_until(lambda: (data := record.read_bytes()) != before and data)
    if is_killed:
        record.write_bytes(renewed)
    directory.reboot()
    assert directory.running(after=0.9 * HOUR) == ALL
    directory.reboot()
    assert directory.running(after=0.1 * HOUR) == {"leased"}


@pytest.mark.parametrize(
    "event", ["boot clock falls", "wall clock jumps", "wall clock falls", "damage", "truncation"]
)
def test_a_wrong_clock_or_record_neither_ends_nor_extends_a_duration(directory, event):
    directory.offset_s = 10 * HOUR
    directory.start_durations()
    record = directory.path / "clock"
    match event:
        case "boot clock falls":
            directory.offset_s = 0
        case "wall clock jumps":
            directory.wall_error_s = 2 * HOUR
        case "wall clock falls":
            directory.reboot()
            directory.wall_error_s -= 5 * HOUR
        case "damage":
            data = record.read_bytes()
            record.write_bytes(data[:8] + bytes(8) + data[16:64] + bytes(8) + data[72:])
        case "truncation":
            record.write_bytes(b"x")
    assert directory.running() == ALL
    assert directory.running(after=HOUR) == set()


@pytest.mark.parametrize("has_rebooted", [False, True])
def test_a_term_without_a_record_voids_the_earlier_one(directory, has_rebooted):
    directory.running()
    record = directory.path / "clock"
    earlier = record.read_bytes()
    record.unlink()
    directory.start_durations(after=2 * HOUR)
    record.write_bytes(earlier)
    if has_rebooted:
        directory.reboot()
    assert directory.running() == ALL


def test_the_first_read_sees_none_of_many_overdue_keys(directory):
    with directory.open() as cluster:
        cluster.map("keys").set_many(dict.fromkeys(map(str, range(20_000)), 1), ttl=HOUR)
    with directory.open(after=2 * HOUR) as cluster:
        assert cluster.map("keys").size() == 0


def test_counting_cannot_be_turned_off(monkeypatch):
    with folkmoot.sync.open("memory://", count_downtime=True) as cluster:
        assert cluster.counter("runs").add(1) == 1
    with pytest.raises(folkmoot.ConfigError, match=r"count_downtime is False.*remove the setting"):
        folkmoot.open("memory://", count_downtime=False)
    monkeypatch.setenv("FOLKMOOT_CLIENT_COUNT_DOWNTIME", "false")
    with pytest.raises(folkmoot.ConfigError, match="FOLKMOOT_CLIENT_COUNT_DOWNTIME"):
        folkmoot.open("memory://")


@pytest.mark.slow
def test_a_ttl_ends_between_two_commands(shared):
    assert shared.cli("set", "sent", "alert", "yes", "--ttl", "2")[0] == 0
    time.sleep(2)
    assert shared.cli("keys", "sent") == (0, "folkmoot: there is no map 'sent'\n")


@pytest.mark.slow
def test_a_crash_ages_durations_and_costs_no_session(shared):
    with shared.open() as cluster, cluster.lock("lock") as held, cluster.mutex("mutex"):
        cluster.map("keys").set("key", 1, ttl=1)
        os.kill(shared.server_pid, signal.SIGSTOP)
        time.sleep(1.1)
        os.kill(shared.server_pid, signal.SIGKILL)
        assert not cluster.map("keys").contains("key")
        cluster.map("keys").set("fenced", 1, fence=held)
        assert cluster.lock("mutex").describe().holder

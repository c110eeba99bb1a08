"""A server's own account of a disk that hangs. The clock and the checks are driven by hand."""

import errno
import os
import threading

import pytest

from folkmoot.core.protocol.log_write import HardState, Write
from folkmoot.core.types import STALL_S
from folkmoot.core.util.recent import RECENT_S
from folkmoot.server.disk_watchdog import DiskWatchdog, RunningClock
from folkmoot.server.reports.problems import MEASURES, State
from folkmoot.server.storage.disk.files import DirectoryFiles
from folkmoot.server.storage.log_store import LogStore
from folkmoot.server.storage.writer_thread import StorageWriter
from tests.support.storage.harness import OWNER, SMALL

WAIT_S = 10


class Disk:
    """A real directory whose syncs can be held."""

    def __init__(self, path, monkeypatch):
        self.now, self.sync_s, self.failures = 0.0, 0.0, []
        self.entered, self.released = threading.Event(), threading.Event()
        self.released.set()
        self.store = LogStore.open(DirectoryFiles(path), SMALL, OWNER)
        self.clock = RunningClock(lambda: self.now)
        self.writer = StorageWriter(
            self.store, lambda *_: None, self.failures.append, clock=self.clock.now
        )
        self.watchdog = DiskWatchdog(self.writer, self.clock, str(path), probes=True)
        monkeypatch.setattr("folkmoot.runtime.system.disk.sync_data", self.sync, raising=False)

    def sync(self, _):
        self.run_for(self.sync_s)
        self.entered.set()
        assert self.released.wait(WAIT_S)

    def run_for(self, seconds):
        """Let time pass in a running process, without checks."""
        for _ in range(int(seconds)):
            self.now += 1
            self.clock.tick()

    def pass_seconds(self, count):
        for _ in range(count):
            self.now += 1
            self.watchdog.check()

    def drain(self):
        """Wait until the storage thread has done all that it was given."""
        self.writer.close()


@pytest.fixture
def disk(tmp_path, monkeypatch):
    monkeypatch.setattr("folkmoot.server.disk_watchdog._CHECK_S", 3600)
    disk = Disk(tmp_path, monkeypatch)
    disk.watchdog.start()
    yield disk
    disk.released.set()
    disk.writer.close()
    disk.watchdog.close()
    disk.store.close()


@pytest.mark.parametrize("how", ["inline", "worker", "idle"])
def test_a_hung_sync_is_logged_while_it_hangs(how, disk, caplog):
    caplog.set_level("INFO")
    disk.released.clear()
    writes = [Write(1, HardState(1))]
    start = {
        "inline": lambda: disk.writer.write_inline(writes),
        "worker": lambda: disk.writer.submit(writes),
        "idle": lambda: disk.pass_seconds(2),
    }
    caller = threading.Thread(target=start[how])
    caller.start()
    assert disk.entered.wait(WAIT_S)
    assert not disk.writer.idle, "the event loop must not start a sync of its own"
    disk.pass_seconds(2)
    assert not caplog.records
    disk.pass_seconds(3)
    (record,) = caplog.records
    assert "has not returned for 3 s" in record.message
    assert disk.writer.status()["stalled_s"] == 5
    disk.released.set()
    caller.join()
    disk.drain()
    disk.watchdog.check()
    assert "responds again after 5 s" in caplog.text
    assert disk.writer.status()["slowest_sync_ms"] == 5000


@pytest.mark.parametrize("checks_first", [True, False])
def test_a_pause_of_the_process_is_not_blamed_on_the_disk(checks_first, disk, caplog):
    disk.released.clear()
    disk.writer.submit([Write(1, HardState(1))])
    assert disk.entered.wait(WAIT_S)
    disk.now += 60
    if checks_first:
        disk.watchdog.check()
    assert disk.writer.stalled_s < STALL_S
    disk.released.set()
    disk.drain()
    disk.watchdog.check()
    assert disk.writer.status()["slowest_sync_ms"] < MEASURES["slowest_sync"].limits[State.WARNING]
    assert not caplog.records


def test_a_probe_leaves_no_file_and_survives_a_full_disk(disk, tmp_path, monkeypatch):
    def full(_):
        disk.entered.set()
        raise OSError(errno.ENOSPC, "full")

    before = sorted(os.listdir(tmp_path))
    monkeypatch.setattr("folkmoot.runtime.system.disk.sync_data", full)
    disk.pass_seconds(2)
    assert disk.entered.wait(WAIT_S)
    disk.drain()
    assert (disk.failures, sorted(os.listdir(tmp_path))) == ([], before)
    monkeypatch.setattr("folkmoot.runtime.system.disk.sync_data", disk.sync)


def test_a_busy_disk_is_not_probed(disk, monkeypatch):
    monkeypatch.setattr(disk.writer, "submit_probe", pytest.fail)
    for term in range(1, 6):
        disk.writer.write_inline([Write(term, HardState(term))])
        disk.pass_seconds(1)


def test_one_slow_sync_is_remembered_but_is_not_the_usual_time(disk):
    for term in range(1, 30):
        disk.sync_s = 2.0 if term in (1, 29) else 0.0
        disk.run_for(RECENT_S * (term == 29))
        if term == 29:
            assert disk.writer.status()["slowest_sync_ms"] == 0
        disk.writer.write_inline([Write(term, HardState(term))])
        if term in (28, 29):
            assert disk.writer.status()["slowest_sync_ms"] >= 2000
            assert disk.writer.status()["sync_ms"] == 0

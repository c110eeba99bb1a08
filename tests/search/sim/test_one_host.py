"""Runs on one host are clean, and fail if any rule of the unsynced tail is removed."""

import inspect
import textwrap
from collections import Counter

import attrs
import pytest

from folkmoot.core.errors import StorageFull
from folkmoot.server.applied_log import AppliedLog
from folkmoot.server.storage import recovery
from folkmoot.server.storage.log.tail_marker import TailMarker
from folkmoot.server.storage.log_store import LogStore
from folkmoot.server.unsynced_tail import UnsyncedTail, recover_tail
from tests.search.sim.one_host import COUNTED
from tests.search.sim.options import Options
from tests.search.sim.simulation import fails_by, simulate
from tests.support.sampling import scaled

LOCKS = Options(
    one_host=True,
    nodes=1,
    duration_s=2.0,
    work_rate=0.01,
    hold_s=0.05,
    instant_restart=1.0,
    replays_first=True,
    segment_bytes=1 << 18,
)
MIXED = attrs.evolve(LOCKS, work_rate=15.0, burst=1)
KILLS = attrs.evolve(LOCKS, crash_rate=6.0, power_cut=0.0)
CUTS = attrs.evolve(KILLS, power_cut=1.0)
TAIL, LOST, REUSED = "TailDiesWithItsClients", "NothingSeenIsLost", "NumbersAreNeverReused"
T = UnsyncedTail

# The function, its correct and its faulty text, the run, and the start of the failure.
BUGS = {
    "data is not synced": (
        T._is_covered_group,
        "all(map(self._is_lock_command, commands))",
        "True",
        MIXED,
        TAIL,
    ),
    "a lease's grant is not synced": (
        T._is_lock_command,
        "acts_for_lease(operation)",
        "0",
        LOCKS,
        TAIL,
    ),
    "a lock_delay is ignored": (
        T._is_covered_lock,
        "machine.folkmoot_may_delay",
        "False",
        MIXED,
        TAIL,
    ),
    "a new lock's delay is ignored": (
        T._is_lock_command,
        "reference[3].get(_DELAY)",
        "0",
        MIXED,
        TAIL,
    ),
    "a resize is not synced": (
        T._is_lock_command,
        "not in _LOCK_COMMANDS",
        "not in {*_LOCK_COMMANDS, 'resize'}",
        LOCKS,
        TAIL,
    ),
    "other permits are not synced": (
        T._is_lock_command,
        "reference[3].items() <= resource.config.items()",
        "True",
        LOCKS,
        TAIL,
    ),
    "a session's earlier permits are not synced": (
        T._is_covered_lock,
        "resource.is_contested",
        "False",
        LOCKS,
        TAIL,
    ),
    "a semaphore's waiters are not counted": (
        T._is_covered_lock,
        "machine.folkmoot_waiter_count",
        "0",
        LOCKS,
        TAIL,
    ),
    "waiters need no receipt": (T._is_covered_lock, "resource.sessions", "set()", LOCKS, TAIL),
    "senders need no receipt": (T._is_covered_group, "self._is_covered", "bool", LOCKS, TAIL),
    "due deadlines are ignored": (
        T._fits,
        "state.next_deadline()",
        "None",
        attrs.evolve(MIXED, loop_s=0.02),
        TAIL,
    ),
    "the tail has no age limit": (
        T._fits,
        "TAIL_AGE_MAX_MS",
        "1e9",
        attrs.evolve(LOCKS, clients=1, session_timeout_s=30),
        TAIL,
    ),
    "the applied record includes the tail": (AppliedLog._record, "min(", "max(", KILLS, TAIL),
    "the tail has no size limit": (T._fits, "TAIL_ENTRIES_MAX", "1e9", CUTS, REUSED),
    "no indexes are skipped": (
        LogStore.skip_lost_tail,
        "exists(last.term)",
        "exists(0)",
        CUTS,
        REUSED,
    ),
    "the marker is not durable": (
        TailMarker.try_create,
        "self._files.sync_dir()",
        "",
        CUTS,
        REUSED,
    ),
    "the marker is removed before the skip": (
        LogStore.skip_lost_tail,
        "self._log.flush()",
        "self.tail_marker.remove_all(); self._log.flush()",
        CUTS,
        REUSED,
    ),
    "receipts are not raised": (T.written, "self._store.last_index", "0", KILLS, LOST),
    "receipts run ahead of the log": (T.written, "last_index", "last_index + 1", KILLS, LOST),
    "receipts are ignored": (recover_tail, "if has_later_receipt:", "if False:", KILLS, LOST),
    "unknown receipts count as none": (
        recover_tail,
        "has_later_receipt is None",
        "False",
        KILLS,
        LOST,
    ),
    "a cached tail is not rewritten": (
        recovery._write_again,
        "start < one.end",
        "False",
        KILLS,
        "StorageCorrupt",
    ),
    "records call the tail durable": (
        LogStore.write_tail,
        "return self",
        "self._log.durable_index = self.last_index; return self",
        CUTS,
        "StorageCorrupt",
    ),
}


def _rewritten(function, old, new):
    source, found = textwrap.dedent(inspect.getsource(function)), {}
    assert source.count(old) == 1, f"{function.__name__} has changed: update its bug"
    exec(source.replace(old, new), function.__globals__, found)
    return found[function.__name__].__code__


@pytest.mark.parametrize("bug", BUGS)
def test_a_bug_is_caught_by_a_run_that_is_clean_without_it(bug):
    function, old, new, options, checker = BUGS[bug]
    runs = (attrs.evolve(options, seed=seed) for seed in range(60))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(function, "__code__", _rewritten(function, old, new))
        caught = next((run for run in runs if fails_by(checker, run)), None)
    assert caught is not None, f"{checker} does not notice that {bug}"
    simulate(caught)


@pytest.mark.every_run
def test_every_bug_still_fits_the_source():
    for function, old, new, *_ in BUGS.values():
        assert _rewritten(function, old, new).co_name == function.__name__


def test_random_runs_are_clean_and_reach_every_case():
    counts = Counter(simulate(KILLS).counts)
    counts.update(simulate(attrs.evolve(KILLS, replay_s=0.002, life_s=0.2)).counts)
    assert counts["restore points opened"]
    for seed in range(scaled(8, 200)):
        counts.update(simulate(Options.draw(seed, changes="one-host")).counts)
    assert [name for name in COUNTED if not counts[name]] == []


@pytest.mark.every_run
@pytest.mark.parametrize("operation", ["create", "sync_dir"])
def test_a_disk_without_space_for_the_marker_only_costs_syncs(operation):
    def script(world):
        world.server.disk.files.fail(operation, error=StorageFull("no space"))

    counts = simulate(attrs.evolve(LOCKS, duration_s=0.5), script).counts
    assert counts["batches without a sync"] > counts["crashes"] == 0


@pytest.mark.every_run
def test_a_token_that_is_ahead_of_the_index_is_synced(monkeypatch):
    def script(world):
        def run_ahead():
            world.server.multiplexer.directory.named("lock").machine._grants.tokens.last += 10_000

        world.scheduler.at(1.0, run_ahead)

    simulate(LOCKS, script)
    faulty = _rewritten(T._is_covered_lock, "machine.stays_until", "0")
    monkeypatch.setattr(T._is_covered_lock, "__code__", faulty)
    assert fails_by(TAIL, LOCKS, script)


@pytest.mark.every_run
def test_a_lock_command_that_overflows_a_watcher_is_synced(monkeypatch):
    def script(world):
        watcher = world.clients[1]
        watcher.application.drain()
        watcher.application._call(watcher.application.claims[0].target, "subscribe", ("prefix", ""))
        world.scheduler.at(0.3, watcher.pause)

    options = attrs.evolve(LOCKS, small_limits=True, session_timeout_s=30)
    assert simulate(options, script).counts["batches synced after a loss"]
    monkeypatch.setattr(T, "_on_loss", lambda *_: None)
    assert fails_by(TAIL, options, script)

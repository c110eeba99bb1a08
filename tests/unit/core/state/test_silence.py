"""What a session with the process lifetime loses when it falls silent, in the replicated state."""

import pytest

from folkmoot.core.state.sessions.table import encode_open
from tests.support import invariants
from tests.support.core.scratch import Client, named
from tests.support.state.leases import LOCK, holders, new_log

TIMEOUT_MS = 1000
GROUP, QUEUE = named("g", "group"), named("q", "queue", attempts=2)


@pytest.fixture
def log():
    log = new_log(level=9)
    yield log
    invariants.check(log.mux)
    log.restart()
    assert log.replay().digest() == log.mux.digest()


def process(log):
    (opened,) = log.batch(encode_open(b"hash", TIMEOUT_MS, "worker", witness=1)).opened
    return Client(log, opened.session_id)


def wait(log, ms):
    """Restore from a snapshot, let time pass, and expire silent sessions as the leader would."""
    log.restart()
    log.tick(ms)
    if due := log.mux.due_sessions(log.time):
        log.expire(*due)


@pytest.mark.parametrize("ttl_ms", [TIMEOUT_MS // 2, 3 * TIMEOUT_MS])
def test_a_grant_ends_once_its_ttl_has_passed_and_its_holder_is_silent(log, ttl_ms):
    holder, other = process(log), named("other", "lock")
    holder.do(other, "acquire", 1, None)
    holder.do(LOCK, "acquire", 2, None, ttl_ms)
    wait(log, max(ttl_ms, TIMEOUT_MS) - 1)
    assert holders(log) == [holder.id]
    wait(log, 1)
    assert (holders(log), holders(log, other)) == ([], [holder.id])
    assert log.mux.next_expiry() is None


def test_a_running_holder_is_only_asked_to_release(log):
    holder = process(log)
    holder.do(LOCK, "acquire", 1, None, 10)
    for _ in range(5):
        wait(log, TIMEOUT_MS - 1)
        holder.do(LOCK, "withdraw", 99)
    assert holders(log) == [holder.id]


def test_a_lock_delay_follows_the_end_of_an_overdue_grant(log):
    lock = named("delayed", "lock", lock_delay_ms=500)
    process(log).do(lock, "acquire", 1, None, 10)
    wait(log, TIMEOUT_MS)
    assert log.query(lock, "describe")["delayed_until"] == log.time + 500


def test_a_ttl_ends_the_grant_of_a_session_that_an_operator_has_ended(log):
    holder, operator = process(log), log.client()
    holder.do(LOCK, "acquire", 1, None, 3 * TIMEOUT_MS)
    operator.do(0, "end_session", holder.id)
    wait(log, 3 * TIMEOUT_MS - 1)
    assert holders(log) == [holder.id]
    wait(log, 1)
    assert holders(log) == []


def test_below_its_feature_level_an_overdue_grant_stays():
    log = new_log(level=8)
    holder = process(log)
    holder.do(LOCK, "acquire", 1, None, 10)
    wait(log, 10 * TIMEOUT_MS)
    assert holders(log) == [holder.id]


@pytest.mark.parametrize("waits", [False, True])
def test_an_overdue_job_is_taken_back_and_uses_an_attempt(log, waits):
    def states():
        found = log.query(QUEUE, "describe")
        return [state for state in ("ready", "delivered", "dead") if found[state]]

    worker = process(log)
    if waits:
        worker.do(QUEUE, "folkmoot_take", 1, True, 3 * TIMEOUT_MS)
        log.restart()
    worker.do(QUEUE, "put", b"job")
    if not waits:
        worker.do(QUEUE, "folkmoot_take", 1, True, 3 * TIMEOUT_MS)
    wait(log, 3 * TIMEOUT_MS - 1)
    assert states() == ["delivered"]
    wait(log, 1)
    assert states() == ["ready"]

    worker.do(QUEUE, "folkmoot_take", 2, True, 10)
    wait(log, 10)
    assert states() == ["delivered"]
    wait(log, TIMEOUT_MS)
    assert states() == ["dead"]


def test_a_finished_job_leaves_no_deadline(log):
    worker = process(log)
    queue = worker.open("q", "queue")
    worker.do(queue, "put", b"job")
    token, *_ = worker.do(queue, "folkmoot_take", 1, True, 10)
    assert log.mux.next_deadline() == log.time + 10
    worker.do(queue, "ack", token)
    assert log.mux.next_deadline() is None


@pytest.mark.parametrize("asks", [True, False])
def test_a_member_is_dropped_only_if_its_client_will_rejoin(log, asks):
    member = process(log)
    member.do(GROUP, "join", "one", b"1")
    if asks:
        member.do(GROUP, "folkmoot_leave_if_silent")
    wait(log, TIMEOUT_MS - 1)
    assert log.query(GROUP, "size") == 1
    wait(log, 1)
    assert log.query(GROUP, "size") == (0 if asks else 1)


@pytest.mark.parametrize("command", ["close", "delete"])
def test_a_watch_ends_with_its_resource(log, command):
    member = process(log)
    member.do(GROUP, "folkmoot_leave_if_silent")
    group = log.mux.directory.named("g").id
    member.do(0, command, [group] if command == "close" else group)
    assert log.mux.next_expiry() is None


def test_silence_is_reported_only_for_sessions_that_outlast_it(log):
    holder, ordinary = process(log), log.client()
    log.tick(300)
    assert log.query(0, "folkmoot_silence", [holder.id, ordinary.id, 999]) == [300, 0, 0]
    holder.keep_alive()
    assert log.query(0, "folkmoot_silence", [holder.id]) == [0]

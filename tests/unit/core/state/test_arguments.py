"""The rule for arguments, as entries are applied, restored and replayed."""

from random import Random

import pytest

from folkmoot.core.protocol.levels import PROGRAM
from tests.support.core.scratch import named
from tests.support.state.access import DENIED, World, code
from tests.support.state.transactions import new_log, together
from tests.support.tables import TABLES, drawn

CONFIGS = {
    "barrier": [{"parties": 2}, {"parties": 3}],
    "counter": [{}, {"low": 0, "high": 3}, {"high": 9}, {"low": 5}],
    "double_barrier": [{"parties": 1}, {"parties": 2}],
    "lock": [{}, {"lock_delay_ms": 0}, {"lock_delay_ms": 9}],
    "map": [{}, {"history": 2}, {"history": 50}],
    "queue": [{}, {"size": 2}, {"attempts": 1}, {"size": 9, "attempts": 2, "dead_letters": 1}],
    "rate_limiter": [
        {"rate": 5, "per_ms": 7, "burst": 5},
        {"rate": 1, "per_ms": 50, "burst": 3},
        {"rate": 6, "window_ms": 20},
    ],
    "semaphore": [{}, {"permits": 2}, {"permits": 5}],
    "topic": [{}, {"count": 2, "age_ms": 9}, {"count": 5000, "age_ms": 50}],
}


def at_level(log, level):
    log.mux.levels = {**log.registry.levels, PROGRAM: level}
    return log


def test_a_log_of_an_earlier_level_keeps_the_first_arguments():
    for level, permits in (8, 8), (9, 2):
        log = at_level(new_log(), level)
        client = log.client()
        client.do(named("s", "semaphore", permits=8), "acquire", 1, 0)
        resource, _, note = client.do(named("s", "semaphore", permits=2), "acquire", 2, 0)
        assert log.query(resource, "folkmoot_get_settings") == {"permits": permits}
        assert bool(note) is (level == 8)


@pytest.mark.parametrize("configured", [5, 8])
def test_an_override_from_an_earlier_level_lasts(configured):
    log = at_level(new_log(), 8)
    client = log.client()
    resource, *_ = client.do(named("s", "semaphore", permits=8), "resize", configured)
    at_level(log, 9)
    for request, permits in enumerate([configured, 2], 1):
        client.do(named("s", "semaphore", permits=permits), "acquire", request, 0)
        log.restart()
    assert log.query(resource, "folkmoot_get_settings") == {"permits": configured}
    assert client.do(resource, "folkmoot_reset_settings") == {"permits": 2}


def test_another_argument_needs_the_right_to_create():
    world = at_level(World(q="publish"), 9)
    world.root.do(named("q", "queue", size=5), "put", b"")
    world.rule("q", "create", allows=False)
    ann = world.as_()
    assert code(ann.do(named("q", "queue", size=9), "put", b"")) == DENIED
    assert code(ann.do(named("q", "queue", size=5), "put", b"")) != DENIED
    world.root.do(named("q", "queue"), "limit", 7, None)
    assert code(ann.do(named("q", "queue", size=9), "put", b"")) != DENIED


@pytest.mark.heavy
@pytest.mark.parametrize("kind", CONFIGS)
@pytest.mark.parametrize("seed", range(3))
def test_random_arguments_break_nothing_and_survive_restarts(kind, seed):
    """A server that restarts often gives the same results as one that never does."""
    random, logs = Random(seed), [at_level(new_log(), 9) for _ in range(2)]
    clients = [[log.client(timeout_ms=10**6) for _ in range(3)] for log in logs]
    number = 1

    def operation():
        found = logs[0].mux.directory.named("r")
        by_id = found is not None and random.random() < 0.5
        reference = found.id if by_id else named("r", kind, **random.choice(CONFIGS[kind]))
        return [reference, *drawn(TABLES[kind], random, number)]

    for _ in range(400):
        who, step = random.randrange(3), random.random()
        operations = [operation() for _ in range(random.choice([1, 1, 1, 2]))]
        results = []
        for log, own in zip(logs, clients, strict=True):
            if step < 0.03:
                log.expire(own[who].id)
                own[who] = log.client(timeout_ms=10**6)
            elif step < 0.15:
                log.tick(7)
            elif len(operations) > 1:
                results.append(together(own[who], *operations))
            else:
                own[who].low_water = own[who].sequence
                results.append(own[who].do(*operations[0][:2], *operations[0][2]))
        assert results[:1] == results[1:]
        number = logs[0].mux.index - random.randrange(4)
        if random.random() < 0.2:
            logs[1].restart()
    assert not logs[0].faults
    assert logs[0].mux.digest() == logs[1].mux.digest()


def test_a_lower_retention_is_ignored_with_a_note():
    log = at_level(new_log(), 9)
    client = log.client()
    client.do(named("t", "topic", count=5), "publish", b"")
    resource, _, note = client.do(named("t", "topic", count=2), "publish", b"")
    assert note == "topic 't' exists: count is 5, not 2"
    assert log.query(resource, "folkmoot_get_settings")["count"] == 5


def test_a_size_that_would_drop_the_messages_of_a_cursor_is_declined_with_a_note():
    log = at_level(new_log(), 10)
    client = log.client()
    resource, *_ = client.do(named("t", "topic"), "consume", "mailer", 1)
    before = log.query(resource, "folkmoot_get_settings")
    *_, note = client.do(named("t", "topic", bytes=1 << 30), "publish", b"")
    assert note == f"topic 't' exists: bytes is not set, not {1 << 30}"
    assert log.query(resource, "folkmoot_get_settings") == before


@pytest.mark.parametrize(("own", "dead"), [({"attempts": 1}, 1), ({}, 0)])
def test_a_waiter_that_uses_the_id_of_a_queue_keeps_only_attempts_of_its_own(own, dead):
    log = at_level(new_log(), 10)
    worker, producer = log.client(), log.client()
    producer.do(named("q", "queue", 4, attempts=1), "take", 1, False)
    queue, *_ = worker.do(named("q", "queue", 4, **own), "take", 1, False)
    worker.do(queue, "take", 2, True)
    producer.do(named("q", "queue", 4, attempts=9), "put", b"")
    ((*_, (_, token, *_)),) = worker.events()
    assert worker.do(queue, "nack", token) is None
    assert log.mux.directory.named("q").machine.figures(log.time)["dead"] == dead

"""The cached figures of queues equal a full recount, and cost only what has changed."""

from random import Random

import pytest

from folkmoot.core.config import LimitsConfig
from folkmoot.core.state.machine import Registry
from folkmoot.core.state.resources.queue_census import COUNTS
from folkmoot.primitives.messaging.queue_machine import QueueMachine
from tests.support.core.scratch import Log, Scratch, finish, named
from tests.support.sampling import scaled


@pytest.fixture
def log():
    return Log(LimitsConfig(), Registry.of([QueueMachine]))


def check_against_recount(state):
    census, now = state.queues, state.time
    census.refresh(100, now)
    found = {one.name: one.machine.figures(now) for one in state.directory.resources.values()}
    for figure in COUNTS:
        counts = [one[figure] for one in found.values()]
        assert census.totals()[figure] == sum(counts)
        assert census.maxima(now)[figure] == max(counts, default=0)
    for name in "abc":
        age_ms = found.get(name, {}).get("oldest_ready_ms")
        assert census.figures_of(name, now)["ready_age"] == (age_ms and age_ms / 1000)


@pytest.mark.heavy
@pytest.mark.parametrize("seed", range(scaled(3, 100)))
def test_every_kind_of_change_is_counted(log, seed):
    random, client, freeze, seen = Random(seed), log.client(), None, set()
    for request in range(1, 300):
        name = random.choice("abc")
        found = log.mux.directory.named(name)
        queue = found.id if found else named(name, "queue")
        match random.randrange(12):
            case 0 | 1 | 2:
                client.do(queue, "put", b"", 0, random.choice([0, 30]), random.choice(["", "k"]))
            case 3:
                client.send([0, "together", [1]], [queue, "put", [b""]])
            case 4 | 5 | 6 if found:
                token = client.do(queue, "take", request, False)[0]
                client.do(
                    queue, *random.choice([("ack", 0), ("ack", token), ("nack", token, 0, True)])
                )
            case 7:
                client.close()
                client = log.client()
            case 8 if random.random() < 0.3 and found:
                client.do(0, "delete", found.id)
            case 9 if freeze is None:
                freeze = log.mux.freeze()
            case 9:
                log.snapshot.take(finish(freeze))
                log.restart()
                freeze = None
            case _:
                log.tick(20)
        check_against_recount(log.mux)
        seen |= {figure for figure, total in log.mux.queues.totals().items() if total}
    assert seen == set(COUNTS)
    assert log.replay().digest() == log.mux.digest()


def test_only_changed_queues_are_read_in_bounded_steps(log):
    client, census = log.client(), log.mux.queues
    for number in range(25):
        client.do(named(str(number), "queue"), "put", b"")
    assert [census.refresh(10, 0) for _ in range(4)] == [10, 10, 5, 0]
    client.do(named("7", "queue"), "put", b"")
    assert census.refresh(10, 0) == 1
    assert census.largest("ready", 1) == ["7"]


def test_a_custom_type_named_queue_is_not_counted():
    log = Log(registry=Registry.of([type("Own", (Scratch,), {"type_name": "queue"})]))
    log.client().open("q", "queue")
    assert log.mux.queues.refresh(10, 0) == 1
    assert not any(log.mux.queues.totals().values())


def test_a_queue_is_flagged_while_it_is_paused(log):
    client, census = log.client(), log.mux.queues
    client.do(named("q", "queue"), "put", b"")
    for is_paused, flagged in (True, ["q"]), (False, []):
        client.do(named("q", "queue"), "folkmoot_pause", is_paused)
        census.refresh(10, 0)
        assert list(census.flagged["paused_queues"]) == flagged

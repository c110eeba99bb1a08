"""Machines against what they mean, in a few plain lines each, in random histories with restarts."""

from __future__ import annotations

from random import Random
from typing import Any

import attrs
import pytest

from folkmoot.core.errors import CommandError
from folkmoot.primitives.coordination.barrier_machine import BarrierMachine
from folkmoot.primitives.coordination.latch_machine import LatchMachine
from folkmoot.primitives.data.list_machine import ListMachine
from folkmoot.primitives.messaging.queue_machine import QueueMachine
from tests.support.primitives.harness import Harness
from tests.support.sampling import scaled

seeds = pytest.mark.parametrize("seed", range(scaled(5, 20)))


@attrs.define
class Item:
    id: int
    priority: int
    key: str
    order: int
    due: int = 0
    tries: int = 0
    worker: int = 0
    is_dead: bool = False


def ready(items: list[Item], now: int) -> list[int]:
    """Which can be delivered, in order: for each key, only the oldest that is not dead."""
    living = sorted((one for one in items if not one.is_dead), key=lambda one: one.order)
    first = {one.key: one for one in reversed(living)}
    found = [
        one
        for one in living
        if not one.worker and one.due <= now and (not one.key or first[one.key] is one)
    ]
    return [one.id for one in sorted(found, key=lambda one: (-one.priority, one.order))]


@pytest.mark.slow
@seeds
def test_a_queue(seed: int) -> None:
    random, queue, items = Random(seed), Harness(QueueMachine, {"attempts": 2}), list[Item]()
    tokens: dict[int, Item] = {}
    for number in range(1, 200):
        match random.choice(["put", "put", "take", "take", "ack", "nack", "time", "retry", "end"]):
            case "put":
                priority, key = random.randrange(2), random.choice(["", "a", "b"])
                delay = random.choice([0, 0, 5])
                id = queue.command(1, "put", b"", priority, delay, key)
                items.append(Item(id, priority, key, id, queue.time + delay))
            case "take":
                wanted, worker = ready(items, queue.time), random.choice([2, 3])
                token, id, attempt, _ = queue.command(worker, "take", number, False)
                assert id == (wanted[0] if wanted else 0)
                if token:
                    item = next(one for one in items if one.id == id)
                    item.tries, item.worker = item.tries + 1, worker
                    assert attempt == item.tries
                    tokens[token] = item
            case "ack" if tokens:
                token = random.choice(list(tokens))
                item = tokens.pop(token)
                queue.command(item.worker, "ack", token)
                items.remove(item)
            case "nack" if tokens:
                token, delay = random.choice(list(tokens)), random.choice([0, 7])
                item = tokens.pop(token)
                queue.command(item.worker, "nack", token, delay)
                item.worker, item.is_dead, item.due = 0, item.tries == 2, queue.time + delay
            case "retry":
                dead = [one for one in items if one.is_dead]
                if dead:
                    item = random.choice(dead)
                    queue.command(1, "retry", item.id)
                    item.is_dead, item.tries, item.order, item.due = False, 0, queue.index, 0
            case "time":
                queue.advance(random.randrange(6))
            case "end" if random.random() < 0.3:
                queue.end(3)
                queue.ended.clear()
                for token, item in list(tokens.items()):
                    if item.worker == 3:
                        item.worker, item.is_dead = 0, item.tries == 2
                        del tokens[token]
        if random.random() < 0.1:
            queue.restart()
        assert [one[0] for one in queue.query(1, "next", 1000)] == ready(items, queue.time)
        dead_ids = sorted(one.id for one in items if one.is_dead)
        assert [one[0] for one in queue.query(1, "dead", 0, 1000)] == dead_ids


@seeds
def test_a_list(seed: int) -> None:
    random, machine, model = Random(seed), Harness(ListMachine), list[bytes]()
    for _ in range(150):
        at, value = random.randrange(-4, 5), random.choice([b"a", b"b", b"c"])
        name = random.choice(["insert", "insert", "set", "pop", "remove", "clear"])
        args: dict[str, list[Any]] = {
            "insert": [random.choice([None, at]), [value, b"x"]],
            "set": [at, value],
            "pop": [at],
            "remove": [value],
            "clear": [],
        }
        before = list(model)
        try:
            answer = machine.command(1, name, *args[name])
        except CommandError:
            assert name in ("set", "pop")
            with pytest.raises(IndexError):
                model[at]
            continue
        match name:
            case "insert":
                where = args["insert"][0]
                where = len(model) if where is None else where
                model[where:where] = [value, b"x"]
                assert answer == len(model)
            case "set":
                model[at] = value
            case "pop":
                assert answer == model.pop(at)
            case "remove":
                assert answer == (value in model)
                if answer:
                    model.remove(value)
            case "clear":
                model.clear()
        if random.random() < 0.1:
            machine.restart()
        assert machine.query(1, "slice", 0, 1000)[0] == model, (name, args[name], before)


@seeds
def test_a_latch_opens_when_all_is_counted_and_not_before(seed: int) -> None:
    random, latch = Random(seed), Harness(LatchMachine)
    total, counted, waiting = random.randrange(1, 12), set[str](), set[int]()
    is_known = False
    for number in range(1, 60):
        key = str(random.randrange(total + 3))
        if random.random() < 0.4:
            told = total if random.random() < 0.2 else None
            is_known = is_known or told is not None
            counted.add(key)
            latch.command(1, "count_down", 1, key, told)
        else:
            is_open = is_known and len(counted) >= total
            assert (latch.command(2, "wait", number) is not None) == is_open
            if not is_open:
                waiting.add(number)
        if random.random() < 0.1:
            latch.restart()
        done = {event.payload[0] for event in latch.take() if event.kind == "done"}
        assert done == (waiting if is_known and len(counted) >= total else set())
        waiting -= done


@seeds
def test_a_barrier_lets_go_all_at_once(seed: int) -> None:
    random, parties = Random(seed), Random(seed).randrange(1, 5)
    barrier, waiting = Harness(BarrierMachine, {"parties": parties}), list[int]()
    for number in range(1, 80):
        if waiting and random.random() < 0.2:
            left = waiting.pop(random.randrange(len(waiting)))
            assert barrier.command(1, "withdraw", left)
            continue
        answer = barrier.command(1, "wait", number)
        told = [event.payload for event in barrier.take()]
        if len(waiting) + 1 < parties:
            waiting.append(number)
            assert (answer, told) == (None, [])
        else:
            assert answer[0] == parties - 1
            assert told == [[one, place] for place, one in enumerate(waiting)]
            waiting = []
        if random.random() < 0.1:
            barrier.restart()

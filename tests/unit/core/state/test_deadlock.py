"""Deadlocks: a request that closes a circle is refused, and no other one is."""

from __future__ import annotations

import random
import sys
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Any

import attrs
import pytest

from folkmoot.core.state.sessions.deadlock import ALL_MAX
from tests.support.core.scratch import Client
from tests.support.sampling import scaled
from tests.support.state.transactions import new_log

KINDS = {"a": "lock", "b": "lock", "c": "lock", "some": "semaphore", "book": "read_write_lock"}
CONFIGS = {"some": {"permits": 3}}


@attrs.define(eq=False)
class Task:
    """One task of a client, as the proxies have it."""

    client: Client
    number: int
    claims: list[tuple[int, int]] = attrs.field(factory=list)
    """Resource id and request of each that waits or is held."""


class World:
    """Some tasks of three clients, and what they take."""

    def __init__(self, tasks: int = 6) -> None:
        self.log = new_log()
        self.clients = [self.log.client(f"client {number}") for number in range(3)]
        self.ids = {
            name: self.clients[0].open(name, kind, **CONFIGS.get(name, {}))
            for name, kind in KINDS.items()
        }
        for client in self.clients[1:]:
            for name, kind in KINDS.items():
                client.open(name, kind, **CONFIGS.get(name, {}))
        self.tasks = [Task(self.clients[n % 3], n) for n in range(1, tasks + 1)]
        self.requests = iter(range(1, 1 << 30))

    def do(self, client: Client, *operation: Any) -> Any:
        client.low_water, client.event_index = client.sequence, self.log.mux.index
        return client.do(*operation)

    def granted(self, task: Task, claim: tuple[int, int]) -> bool:
        machine: Any = self.log.mux.directory.resources[claim[0]].machine
        found = machine._grants.find(task.client.id, claim[1])
        assert found is not None
        return bool(found.token)

    def waits(self, task: Task) -> list[tuple[int, int]]:
        return [claim for claim in task.claims if not self.granted(task, claim)]

    def take(self, task: Task, names: Sequence[str], more: Callable[[str], list[Any]]) -> Any:
        """Claim some at once; return what the cluster says where the task has to wait."""
        holds = list(task.claims)
        for name in names:
            claim = self.ids[name], next(self.requests)
            answer = self.do(task.client, claim[0], "acquire", claim[1], None, *more(name))
            assert type(answer) is int
            task.claims.append(claim)
        waits = self.waits(task)
        if not waits or len(task.claims) < 2:
            return None
        holds = [claim for claim in task.claims if claim not in waits]
        return self.do(task.client, 0, "blocked", task.number, waits, holds)

    def end(self, task: Task, claims: Sequence[tuple[int, int]]) -> None:
        """Give back, or withdraw, some of what a task has."""
        for resource_id, request in claims:
            self.do(task.client, resource_id, "withdraw", request)
            task.claims.remove((resource_id, request))
        self.do(task.client, 0, "unblocked", task.number)

    def stuck(self) -> set[int]:
        """Try it: let every task that waits for nothing give back all it has, again and again, and
        see who is left. This is done by the real machines, on a copy.
        """
        other = World.__new__(World)
        other.log = new_log()
        other.log.mux = self.log.replay()
        other.tasks = []
        for task in self.tasks:
            client = Client(other.log, task.client.id)
            other.tasks.append(Task(client, task.number, list(task.claims)))
        sequences = {client.id: client.sequence for client in self.clients}
        progress = True
        while progress:
            progress = False
            for task in other.tasks:
                if task.claims and not other.waits(task):
                    for claim in list(task.claims):
                        task.client.sequence = sequences[task.client.id]
                        other.do(task.client, claim[0], "withdraw", claim[1])
                        sequences[task.client.id] += 1
                    task.claims.clear()
                    progress = True
        return {task.number for task in other.tasks if task.claims}


def histories(rng: random.Random, steps: int) -> Iterator[tuple[World, Task, Any]]:
    """Go through the times at which a task has to wait, each with the cluster's answer."""
    world = World()

    def more(name: str) -> list[Any]:
        kinds: dict[str, list[Any]] = {"some": [rng.randint(1, 3)], "book": [rng.random() < 0.5]}
        return kinds.get(name, [])

    for _ in range(steps):
        task = rng.choice(world.tasks)
        waits = world.waits(task)
        if waits:
            if rng.random() < 0.1:
                world.end(task, waits)
        elif task.claims and rng.random() < 0.3:
            world.end(task, list(task.claims))
        else:
            mine = {resource_id for resource_id, _ in task.claims}
            free = [name for name, number in world.ids.items() if number not in mine]
            if not free:
                continue
            names = rng.sample(free, min(len(free), rng.choice((1, 1, 1, 2))))
            answer = world.take(task, names, more)
            if world.waits(task):
                yield world, task, answer
            if answer is not None:
                world.end(task, list(task.claims))
        if rng.random() < 0.05:
            world.log.restart()


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(scaled(5, 20)))
def test_exactly_those_are_refused_who_would_wait_for_ever(seed: int) -> None:
    refused = 0
    for world, task, answer in histories(random.Random(seed), 120):
        if answer is None:
            assert world.stuck() == set(), f"{task.number} should have been refused"
        else:
            assert answer[0] == "deadlock", answer
            assert task.number in world.stuck(), f"{answer} is a false alarm"
            refused += 1
    assert refused


def circle_of(names: Sequence[str]) -> tuple[World, Any]:
    """As many tasks, each of which holds one lock and then wants the next one's."""
    world = World(len(names))
    answer = None
    for task, name in zip(world.tasks, names, strict=True):
        world.take(task, [name], lambda _: [])
    for task, name in zip(world.tasks, [*names[1:], names[0]], strict=True):
        answer = world.take(task, [name], lambda _: [])
    return world, answer


def test_the_refusal_says_who_waits_for_whom() -> None:
    world, answer = circle_of("abc")
    _, one, two = (client.id for client in world.clients)
    assert answer == [
        "deadlock",
        f"this task would wait for ever: for 'a', held by client 1 (session {one}), who waits for "
        f"'b', held by client 2 (session {two}), who waits for 'c', which this task holds",
        None,
    ]


def test_a_finished_wait_causes_no_deadlock() -> None:
    world = World(2)
    one, two = world.tasks
    world.take(one, ["a"], lambda _: [])
    world.take(two, ["b"], lambda _: [])
    world.take(one, ["b"], lambda _: [])
    world.end(one, world.waits(one))
    assert world.take(two, ["a"], lambda _: []) is None
    assert world.stuck() == set()


def test_a_session_that_ends_is_in_nobodys_way() -> None:
    world = World(2)
    one, two = world.tasks
    world.take(one, ["a"], lambda _: [])
    world.take(two, ["b"], lambda _: [])
    world.take(one, ["b"], lambda _: [])
    one.client.close()
    assert world.log.mux.sessions.blocked.size == 0
    assert world.take(two, ["a"], lambda _: []) is None


def test_invalid_wait_reports_leave_no_state_behind() -> None:
    world = World(2)
    client, a = world.clients[0], world.ids["a"]
    nothing: list[Any] = [[a, 1], [a, 1], [99, 2], [0, 1], [-1, -1]]
    for number in (1, 1, 2):
        assert world.do(client, 0, "blocked", number, nothing, [*nothing, [a, 5]]) is None
        assert world.do(client, 0, "blocked", number, [], []) is None
        world.log.restart()
    assert not world.log.mux.sessions.get(client.id).blocked  # type: ignore[union-attr]
    for wrong in ([[a]], [[a, 1, 2]], [a], [[a, "1"]]):
        code, *_ = world.do(client, 0, "blocked", 1, wrong, [])
        assert code == "bad_command"
    assert world.do(client, 0, "unblocked", 77) is None
    assert world.log.replay().digest() == world.log.mux.digest()


def test_waiting_for_permits_that_the_task_itself_holds_is_a_deadlock() -> None:
    world = World(1)
    (task,) = world.tasks
    world.take(task, ["some"], lambda _: [2])
    answer = world.take(task, ["some"], lambda _: [2])
    assert answer[:2] == [
        "deadlock",
        "this task would wait for ever: for 'some', which this task holds",
    ]


def steps_of(world: World, do: Callable[[], object]) -> float:
    """How much work a command is, in steps of Python: no clock, so no noise."""
    steps = 0

    def count(*_: object) -> None:
        nonlocal steps
        steps += 1

    sys.setprofile(count)
    try:
        do()
    finally:
        sys.setprofile(None)
    return steps


@pytest.mark.slow
def test_many_who_take_the_same_locks_cost_little() -> None:
    """Reproduces a cluster that stood still, with 400 tasks in `cluster.locks("a", "b")`."""
    world = World(400)
    costs = [
        steps_of(world, partial(world.take, task, ["a", "b"], lambda _: [])) for task in world.tasks
    ]
    assert max(costs) < 20_000
    assert world.log.mux.sessions.blocked.size > 700


@pytest.mark.slow
def test_a_large_knot_costs_little() -> None:
    """Each holds a permit, and wants more than there are: nobody can go on, and all are looked at.

    Reproduces commands that took seconds each.
    """
    world = World(1)
    client = world.clients[0]
    room = client.open("room", "semaphore", permits=300)
    costs = []
    for number in range(1, 301):
        client.low_water, client.event_index = client.sequence, world.log.mux.index
        client.do(room, "acquire", 2 * number, None, 1)
        client.do(room, "acquire", 2 * number + 1, None, 300)
        held, waits = [[room, 2 * number]], [[room, 2 * number + 1]]
        client.low_water = client.sequence
        do = partial(client.do, 0, "blocked", number, waits, held)
        costs.append(steps_of(world, do))
    assert max(costs) < 30_000


@pytest.mark.slow
def test_a_search_through_long_queues_is_given_up() -> None:
    """Reproduces servers that stood still for seconds: walking a queue counted as no work."""
    world = World(1)
    client = world.clients[0]
    locks = [client.open(f"lock {number}", "lock") for number in range(100)]
    for lock in locks:
        client.low_water, client.event_index = client.sequence, world.log.mux.index
        claims = [[lock, "acquire", [request, 1 << 20]] for request in range(1, 1000)]
        world.log.batch(client.group(*claims, [lock, "acquire", [1000, None]]))
    named = [[lock, 1000] for lock in locks], [[lock, 1] for lock in locks]
    assert steps_of(world, partial(world.do, client, 0, "blocked", 1, *named)) < 400_000


def test_the_work_that_a_search_counts_grows_with_its_steps() -> None:
    """Reproduces a batch of 7 s that counted as none: its tasks held 100 claims each."""
    world = World(1)
    client, gate, mine = world.clients[0], world.ids["a"], world.ids["b"]
    room = client.open("room", "semaphore", permits=900)
    world.do(client, gate, "acquire", 99, None)
    for number in range(1, 10):
        requests = range(100 * number, 100 * number + 100)
        claims = [[room, "acquire", [request, None, 1]] for request in requests]
        client.low_water = client.sequence
        world.log.batch(client.group(*claims, [gate, "acquire", [number, None]]))
        world.do(client, 0, "blocked", number, [[gate, number]], [[room, one] for one in requests])
    for resource, request in (mine, 1), (mine, 2), (room, 9000), (world.ids["c"], 1):
        world.do(client, resource, "acquire", request, None)
    world.do(client, 0, "blocked", 98, [[mine, 2]], [[world.ids["c"], 1]])
    search = partial(world.do, client, 0, "blocked", 99, [[room, 9000]], [[mine, 1]])
    assert 2000 < steps_of(world, search) < 20 * world.log.mux._frame.context.budget.used


@pytest.mark.heavy
def test_a_circle_is_found_beside_tasks_that_wait_for_many_locks() -> None:
    world = World(20)
    names = [f"lock {number}" for number in range(100)]
    for client in world.clients:
        for name in names:
            world.do(client, 0, "unblocked", 0)
            world.ids[name] = client.open(name, "lock")
    first, second, *others = world.tasks
    world.take(first, ["a"], lambda _: [])
    world.take(second, names[:1], lambda _: [])
    for task in others:
        assert world.take(task, names, lambda _: []) is None
    assert world.take(first, names[:1], lambda _: []) is None
    assert world.take(second, ["a"], lambda _: [])[0] == "deadlock"


def test_more_than_can_be_noted() -> None:
    world = World(2)
    world.take(world.tasks[0], ["a"], lambda _: [])
    world.take(world.tasks[1], ["b"], lambda _: [])
    world.log.mux.sessions.blocked.size = ALL_MAX
    assert world.take(world.tasks[0], ["b"], lambda _: [])[0] == "limit_exceeded"


def test_two_tasks_that_say_they_wait_by_one_claim() -> None:
    """Reproduces servers that stopped when the second of them was forgotten."""
    world = World(1)
    client = world.clients[0]
    lock = client.open("twice", "lock")
    for request in (1, 2):
        client.do(lock, "acquire", request, None)
    for number in (1, 2):
        client.do(0, "blocked", number, [[lock, 2]], [])
    for number in (2, 1):
        client.low_water = client.sequence
        client.do(0, "unblocked", number)
    assert world.log.mux.sessions.blocked.size == 0


def test_one_session_has_only_its_share(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("folkmoot.core.state.sessions.deadlock.SESSION_MAX", 2)
    world = World(5)
    holder, first, stranger, _, second = world.tasks
    assert first.client is second.client
    world.take(holder, ["a"], lambda _: [])
    assert world.take(first, ["a", "b"], lambda _: []) is None
    assert world.take(stranger, ["a", "b"], lambda _: []) is None
    assert world.take(second, ["a", "b"], lambda _: [])[0] == "limit_exceeded"


def test_a_search_that_is_given_up_refuses_nobody(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("folkmoot.core.state.resources.deadlock_search.SEARCH_WORK_MAX", 1)
    _, answer = circle_of("abc")
    assert answer is None

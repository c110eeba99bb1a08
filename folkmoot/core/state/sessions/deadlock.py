"""Deadlocks: tasks that wait for each other in a circle, so that none of them would ever go on.

Pure: no I/O, no clock, no randomness. A BLOCKED TASK waits for a grant while it holds others, or
for several at once. Only its client knows what its tasks hold, so it says so (`Directory.blocked`).
Who holds nothing while he waits is in nobody's way, and says nothing.

    1. task S holds a, and task T holds b
    2. S waits for b, and says that it holds a: T holds b and waits for nothing, so all is well
    3. T waits for a, and says that it holds b: S holds a and waits for b, so it is refused

A circle can only go through a task for which somebody waits. Mostly nobody does, and the search
ends there. Else all are taken to be STUCK that the new one can be waiting for, directly or not.
Then those are struck out who get what they want even if the others never give anything back
(`Machine.held_up`), until none is left to strike out. So it is exact for semaphores as well, where
it is enough that one of several holders goes on.

Every search is bounded. In a knot of very many tasks a circle may be missed; a task is never
refused that could go on.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Iterator, Sequence
from typing import Protocol

from folkmoot.core import lazy_attrs
from folkmoot.core.errors import BadCommand, Deadlock

NAMED_MAX = 100
"""Claims that a task may name for which it waits, and that it holds."""
SESSION_MAX = 20_000
"""Claims that the tasks of one session may name."""
ALL_MAX = 500_000
"""Claims that all may name: some 100 MB."""
REACHED_MAX = 1000
"""Tasks that are looked at for a new one."""
LINKS_MAX = 10
"""So much of a circle is told."""

Claim = tuple[int, int]
"""A session, and the number of its request."""
Place = tuple[int, int]
"""The same from its task's side: a resource's id, and the number of the request."""
Pairs = Sequence[Sequence[int]]
IsBefore = Callable[[int, Claim, list[Claim]], bool]
"""Says of a resource whether a claim is before one of those that wait there."""
HeldUp = Callable[[int, list[Claim], list[Claim]], Collection[Claim]]
"""Says of a resource which claims that wait there are not granted while others stay."""
Affords = Callable[[int], bool]
"""Counts that so many claims are gone through, and says whether the search may go on."""


@lazy_attrs.frozen(eq=False)
class BlockedTask:
    """A task that is in the way of others while it waits."""

    session: int
    number: int
    """Chosen by its client."""
    waits: tuple[Place, ...]
    holds: tuple[Place, ...]

    @property
    def in_the_way(self) -> tuple[Place, ...]:
        """What others may wait for until it goes on. One claim that waits and is the only one
        keeps nobody waiting but by what it waits for itself.
        """
        return self.holds + self.waits if len(self.waits) > 1 else self.holds

    @property
    def size(self) -> int:
        """How many claims it names."""
        return len(self.waits) + len(self.holds)

    def as_data(self) -> list[object]:
        """Return it as plain data, for `of`."""
        return [self.number, [*map(list, self.waits)], [*map(list, self.holds)]]

    @classmethod
    def of(cls, session: int, number: int, waits: Pairs, holds: Pairs) -> BlockedTask:
        """Make one of plain data. Raises BadCommand for what are no claims."""
        if any(len(one) != 2 for one in (*waits, *holds)):
            raise BadCommand("a claim is [resource id, request]")
        named = dict.fromkeys((where, request) for where, request in waits)
        held = dict.fromkeys((where, request) for where, request in holds)
        return cls(session, number, tuple(named), tuple(one for one in held if one not in named))


class TaskOwner(Protocol):
    """The part of a session that holds its blocked tasks."""

    id: int
    blocked: dict[int, BlockedTask]


class BlockedTasks:
    """All of them, by what they wait for, and by the claims that are in the way of others.

    - `size` is the number of all claims that they name.
    - No two are in the way by the same claim, or wait by the same.
    """

    def __init__(self) -> None:
        self.size = 0
        self._sizes: Counter[int] = Counter()
        """The same by session."""
        self._claims: dict[int, dict[Claim, BlockedTask]] = {}
        self._waiting: dict[int, dict[Claim, BlockedTask]] = {}

    def has_room(self, task: BlockedTask) -> bool:
        """Whether one more can be noted."""
        mine = self._sizes[task.session] + task.size
        return mine <= SESSION_MAX and self.size + task.size <= ALL_MAX

    def add(self, session: TaskOwner, task: BlockedTask) -> None:
        """Add one of a session. What shares a claim with it was the same task before."""
        claims = [(self._claims.get(where, {}), request) for where, request in task.in_the_way]
        claims += [(self._waiting.get(where, {}), request) for where, request in task.waits]
        same = (found.get((session.id, request)) for found, request in claims)
        for old in [session.blocked.get(task.number), *same]:
            if old is not None:
                self.remove(session, old.number)
        session.blocked[task.number] = task
        self._enter(task)

    def remove(self, session: TaskOwner, number: int) -> None:
        """Forget one of a session, if it is there."""
        task = session.blocked.pop(number, None)
        if task is not None:
            self._leave(task)

    def add_all(self, session: TaskOwner) -> None:
        """Take in those of a restored session."""
        for task in session.blocked.values():
            self._enter(task)

    def remove_all(self, session: TaskOwner) -> None:
        """Forget those of a session that ends."""
        for task in session.blocked.values():
            self._leave(task)

    def _enter(self, task: BlockedTask) -> None:
        self.size += task.size
        self._sizes[task.session] += task.size
        for index, claims in (self._claims, task.in_the_way), (self._waiting, task.waits):
            for resource_id, request in claims:
                index.setdefault(resource_id, {})[task.session, request] = task

    def _leave(self, task: BlockedTask) -> None:
        self.size -= task.size
        self._sizes[task.session] -= task.size
        if not self._sizes[task.session]:
            del self._sizes[task.session]
        for index, claims in (self._claims, task.in_the_way), (self._waiting, task.waits):
            for resource_id, request in claims:
                found = index[resource_id]
                if found.get((task.session, request)) is task:
                    del found[task.session, request]
                if not found:
                    del index[resource_id]

    def find_cycle(
        self, task: BlockedTask, is_before: IsBefore, held_up: HeldUp, affords: Affords
    ) -> list[tuple[int, BlockedTask]]:
        """Return why a task that was added would never go on; empty if it may.

        Each is a resource, and the task that is in the way there: first of `task`, and then of the
        one before it. The last one stands there twice, or is `task`.
        """
        if not any(
            is_before(resource_id, (task.session, request), list(self._waiting[resource_id]))
            for resource_id, request in task.in_the_way
            if resource_id in self._waiting and affords(0)
        ):
            return []  # nobody waits for what it has
        knot = _Knot(self._reached_from(task, affords), held_up, affords)
        knot.loosen()
        return knot.links_from(task)

    def _reached_from(self, task: BlockedTask, affords: Affords) -> list[BlockedTask]:
        """Return a task and all that it can be waiting for; none where these are too many."""
        reached, seen = {task: None}, set[int]()
        for one in _growing(reached):
            if not affords(one.size):
                return []
            for resource_id in [where for where, _ in one.waits if where not in seen]:
                seen.add(resource_id)
                beside = self._claims.get(resource_id, {})
                if len(reached) + len(beside) > REACHED_MAX:
                    return []
                # In an order that does not depend on how this was filled.
                reached |= dict.fromkeys(beside[claim] for claim in sorted(beside))
        return list(reached)


def _growing(found: dict[BlockedTask, None]) -> Iterator[BlockedTask]:
    """Go through tasks, with those that are added meanwhile."""
    at = 0
    while at < len(found):
        batch = list(found)[at:]
        at += len(batch)
        yield from batch


class _Knot:
    """Tasks that may be waiting for each other, until those are struck out who are not."""

    def __init__(self, tasks: Sequence[BlockedTask], held_up: HeldUp, affords: Affords) -> None:
        self._tasks = {task: set(task.waits) for task in tasks}
        """Those that are left, each with where it waits in vain, or was not asked about yet."""
        self._ask = held_up
        self._affords = affords
        self._claims: dict[int, dict[Claim, BlockedTask]] = {}
        self._waiting: dict[int, dict[Claim, BlockedTask]] = {}
        for task in tasks:
            for resource_id, request in task.in_the_way:
                self._claims.setdefault(resource_id, {})[task.session, request] = task
            for resource_id, request in task.waits:
                self._waiting.setdefault(resource_id, {})[task.session, request] = task

    def loosen(self) -> None:
        """Strike out who gets what he waits for, until none is left that does."""
        doubtful = dict.fromkeys(self._waiting)
        while doubtful:
            resource_id, _ = doubtful.popitem()
            waiting, claims = self._waiting[resource_id], self._claims.get(resource_id, {})
            if not self._affords(len(waiting)):
                self._tasks.clear()
                return
            found = self._ask(resource_id, list(waiting), list(claims)) if claims else ()
            for claim, task in waiting.items():
                if claim not in found and task in self._tasks:
                    self._tasks[task].discard((resource_id, claim[1]))
                    if not self._tasks[task]:
                        doubtful |= dict.fromkeys(self._strike_out(task))

    def _strike_out(self, task: BlockedTask) -> list[int]:
        """Take out a task that goes on; return the resources where others may go on now."""
        del self._tasks[task]
        for where, request in task.in_the_way:
            del self._claims[where][task.session, request]
        return [where for where, _ in task.in_the_way if where in self._waiting]

    def links_from(self, task: BlockedTask) -> list[tuple[int, BlockedTask]]:
        """Follow who is left from one to the next that is in his way."""
        links: list[tuple[int, BlockedTask]] = []
        seen: set[BlockedTask] = set()
        while task in self._tasks and task not in seen and len(links) <= LINKS_MAX:
            seen.add(task)
            links.append(self._obstacle(task))
            task = links[-1][1]
        return links

    def _obstacle(self, task: BlockedTask) -> tuple[int, BlockedTask]:
        """Return where a task waits in vain, and one who is in the way there."""
        resource_id, request = next(place for place in task.waits if place in self._tasks[task])
        others, mine = self._claims[resource_id], (task.session, request)
        first = list(others)[:LINKS_MAX]
        asked = (one for one in first if one != mine and self._affords(0))
        alone = (one for one in asked if self._ask(resource_id, [mine], [one]))
        return resource_id, others[next(alone, first[0])]


def deadlock(
    task: BlockedTask,
    links: Sequence[tuple[int, BlockedTask]],
    name_of: Callable[[int], str],
    client_name: Callable[[int], str],
) -> Deadlock:
    """Say who waits for whom, as `circle` has found it. `name_of` is empty for a secret."""
    text = "this task would wait for ever"
    for position, (resource_id, other) in enumerate(links[:LINKS_MAX]):
        if not name_of(resource_id):
            return Deadlock(f"{text}, who waits for something that this client may not read")
        text += f"{', who waits for' if position else ': for'} {name_of(resource_id)!r}, "
        who = f"{client_name(other.session)} (session {other.session})"
        text += "which this task holds" if other is task else f"held by {who}"
    return Deadlock(text + (", and so on" if len(links) > LINKS_MAX else ""))

"""Deadlock detection among the tasks of all clients.

Pure: no I/O, no clock, no randomness.

A *blocked task* waits for a grant while it holds others, or waits for several at once. Only the
client knows which task holds which grant, so it reports such tasks (`Directory.blocked`). A task
that holds nothing and waits for one grant cannot cause a deadlock, and is not reported.

1. Task S holds lock a, and task T holds lock b.
2. S waits for b, and reports that it holds a. T is not waiting, so there is no deadlock.
3. T waits for a, and reports that it holds b. This closes a cycle, so T gets `Deadlock`.

A new task can be in a cycle only if some task waits for it. Usually none does, and the search ends
there. Otherwise the search collects all tasks that the new one may wait for, directly or
indirectly. It then repeatedly eliminates tasks whose requests would be granted even if the
remaining tasks never released anything (`Machine.held_up`). The tasks that remain are deadlocked.
This is exact even for semaphores, where any one of several holders can unblock a waiter.

Every search is bounded. It may miss a cycle among very many tasks, but never rejects a task that
could proceed.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Iterator, Sequence
from typing import Protocol

from folkmoot.core import lazy_attrs
from folkmoot.core.errors import BadCommand, Deadlock

NAMED_MAX = 100
"""The most awaited claims, and the most held claims, that one task may report."""
SESSION_MAX = 20_000
"""The most claims that the tasks of one session may report."""
ALL_MAX = 500_000
"""The most claims that all sessions together may report, about 100 MB."""
REACHED_MAX = 1000
"""The most tasks that one search examines."""
LINKS_MAX = 10
"""The most links of a cycle that an error message lists."""

Claim = tuple[int, int]
"""A claim within a resource: (session ID, request number)."""
Place = tuple[int, int]
"""A claim within a session: (resource ID, request number)."""
Pairs = Sequence[Sequence[int]]
IsBefore = Callable[[int, Claim, list[Claim]], bool]
"""Calls `Machine.is_before` on the resource with the given ID."""
HeldUp = Callable[[int, list[Claim], list[Claim]], Collection[Claim]]
"""Calls `Machine.held_up` on the resource with the given ID."""
Affords = Callable[[int], bool]
"""Charges for visiting a number of claims, and returns whether the search may continue."""


@lazy_attrs.frozen(eq=False)
class BlockedTask:
    """A waiting task whose claims may block other tasks."""

    session: int
    number: int
    """The task's ID within its session, chosen by the client."""
    waits: tuple[Place, ...]
    holds: tuple[Place, ...]

    @property
    def blocking_claims(self) -> tuple[Place, ...]:
        """The claims that can block other tasks until this task proceeds.

        These are the grants that the task holds, plus its waiting requests if it has several, since
        one may be granted while it still waits for another. A single waiting request is excluded,
        because the task proceeds as soon as that request is granted.
        """
        return self.holds + self.waits if len(self.waits) > 1 else self.holds

    @property
    def size(self) -> int:
        """The number of claims that the task awaits or holds."""
        return len(self.waits) + len(self.holds)

    def as_data(self) -> list[object]:
        """Return the task as plain data, for `of`."""
        return [self.number, [*map(list, self.waits)], [*map(list, self.holds)]]

    @classmethod
    def of(cls, session: int, number: int, waits: Pairs, holds: Pairs) -> BlockedTask:
        """Build a task from plain data. Raises BadCommand for a malformed claim."""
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
    """All blocked tasks, indexed by their waiting claims and by their blocking claims.

    - `size` is the total number of claims of all tasks.
    - No two tasks share a blocking claim, or share a waiting claim.
    """

    def __init__(self) -> None:
        self.size = 0
        self._sizes: Counter[int] = Counter()
        """The number of claims, by session ID."""
        self._claims: dict[int, dict[Claim, BlockedTask]] = {}
        self._waiting: dict[int, dict[Claim, BlockedTask]] = {}

    def has_room(self, task: BlockedTask) -> bool:
        """Return whether the task fits within the per-session and total limits."""
        mine = self._sizes[task.session] + task.size
        return mine <= SESSION_MAX and self.size + task.size <= ALL_MAX

    def add(self, session: TaskOwner, task: BlockedTask) -> None:
        """Add a task. An earlier report with the same number or a shared claim is replaced."""
        claims = [(self._claims.get(where, {}), request) for where, request in task.blocking_claims]
        claims += [(self._waiting.get(where, {}), request) for where, request in task.waits]
        same = (found.get((session.id, request)) for found, request in claims)
        for old in [session.blocked.get(task.number), *same]:
            if old is not None:
                self.remove(session, old.number)
        session.blocked[task.number] = task
        self._enter(task)

    def remove(self, session: TaskOwner, number: int) -> None:
        """Remove a session's task, if it exists."""
        task = session.blocked.pop(number, None)
        if task is not None:
            self._leave(task)

    def add_all(self, session: TaskOwner) -> None:
        """Index the tasks of a restored session."""
        for task in session.blocked.values():
            self._enter(task)

    def remove_all(self, session: TaskOwner) -> None:
        """Remove the tasks of an ending session from the indexes."""
        for task in session.blocked.values():
            self._leave(task)

    def _enter(self, task: BlockedTask) -> None:
        self.size += task.size
        self._sizes[task.session] += task.size
        for index, claims in (self._claims, task.blocking_claims), (self._waiting, task.waits):
            for resource_id, request in claims:
                index.setdefault(resource_id, {})[task.session, request] = task

    def _leave(self, task: BlockedTask) -> None:
        self.size -= task.size
        self._sizes[task.session] -= task.size
        if not self._sizes[task.session]:
            del self._sizes[task.session]
        for index, claims in (self._claims, task.blocking_claims), (self._waiting, task.waits):
            for resource_id, request in claims:
                found = index[resource_id]
                if found.get((task.session, request)) is task:
                    del found[task.session, request]
                if not found:
                    del index[resource_id]

    def find_cycle(
        self, task: BlockedTask, is_before: IsBefore, held_up: HeldUp, affords: Affords
    ) -> list[tuple[int, BlockedTask]]:
        """Return the chain of waits that deadlocks a newly added task, or [] if none is found.

        Each link is a resource ID and the task that blocks the previous task there, starting from
        `task`. The chain ends when it returns to an earlier task, or exceeds `LINKS_MAX`.
        """
        if not any(
            is_before(resource_id, (task.session, request), list(self._waiting[resource_id]))
            for resource_id, request in task.blocking_claims
            if resource_id in self._waiting and affords(0)
        ):
            return []  # no task waits for this one
        graph = _WaitGraph(self._reached_from(task, affords), held_up, affords)
        graph.reduce()
        return graph.links_from(task)

    def _reached_from(self, task: BlockedTask, affords: Affords) -> list[BlockedTask]:
        """Return a task and all that it may transitively wait for, or [] if there are too many."""
        reached, seen = {task: None}, set[int]()
        for one in _growing(reached):
            if not affords(one.size):
                return []
            for resource_id in [where for where, _ in one.waits if where not in seen]:
                seen.add(resource_id)
                blockers = self._claims.get(resource_id, {})
                if len(reached) + len(blockers) > REACHED_MAX:
                    return []
                # Sort, because insertion order can differ between servers.
                reached |= dict.fromkeys(blockers[claim] for claim in sorted(blockers))
        return list(reached)


def _growing(found: dict[BlockedTask, None]) -> Iterator[BlockedTask]:
    """Iterate over the tasks, including those added during the iteration."""
    at = 0
    while at < len(found):
        batch = list(found)[at:]
        at += len(batch)
        yield from batch


class _WaitGraph:
    """A wait-for graph, which `reduce` shrinks to the tasks that are deadlocked."""

    def __init__(self, tasks: Sequence[BlockedTask], held_up: HeldUp, affords: Affords) -> None:
        self._tasks = {task: set(task.waits) for task in tasks}
        """The remaining tasks, each with its waits that are blocked or not yet examined."""
        self._ask = held_up
        self._affords = affords
        self._claims: dict[int, dict[Claim, BlockedTask]] = {}
        self._waiting: dict[int, dict[Claim, BlockedTask]] = {}
        for task in tasks:
            for resource_id, request in task.blocking_claims:
                self._claims.setdefault(resource_id, {})[task.session, request] = task
            for resource_id, request in task.waits:
                self._waiting.setdefault(resource_id, {})[task.session, request] = task

    def reduce(self) -> None:
        """Repeatedly remove the tasks that can proceed, leaving only the deadlocked ones.

        If the work budget runs out, all tasks are removed, so that no false deadlock is reported.
        """
        to_examine = dict.fromkeys(self._waiting)
        while to_examine:
            resource_id, _ = to_examine.popitem()
            waiting, claims = self._waiting[resource_id], self._claims.get(resource_id, {})
            if not self._affords(len(waiting)):
                self._tasks.clear()
                return
            found = self._ask(resource_id, list(waiting), list(claims)) if claims else ()
            for claim, task in waiting.items():
                if claim not in found and task in self._tasks:
                    self._tasks[task].discard((resource_id, claim[1]))
                    if not self._tasks[task]:
                        to_examine |= dict.fromkeys(self._eliminate(task))

    def _eliminate(self, task: BlockedTask) -> list[int]:
        """Remove a task that can proceed. Return the resources whose waiters it may unblock."""
        del self._tasks[task]
        for where, request in task.blocking_claims:
            del self._claims[where][task.session, request]
        return [where for where, _ in task.blocking_claims if where in self._waiting]

    def links_from(self, task: BlockedTask) -> list[tuple[int, BlockedTask]]:
        """Follow the remaining tasks from `task`, from each one to a task that blocks it."""
        links: list[tuple[int, BlockedTask]] = []
        seen: set[BlockedTask] = set()
        while task in self._tasks and task not in seen and len(links) <= LINKS_MAX:
            seen.add(task)
            links.append(self._blocker(task))
            task = links[-1][1]
        return links

    def _blocker(self, task: BlockedTask) -> tuple[int, BlockedTask]:
        """Return the ID of a resource at which a task is blocked, and a task that blocks it."""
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
    """Return the error that describes a result of `find_cycle`.

    `name_of` returns "" for a resource that the client may not read.
    """
    text = "this task would wait for ever"
    for position, (resource_id, other) in enumerate(links[:LINKS_MAX]):
        if not name_of(resource_id):
            return Deadlock(f"{text}, who waits for something that this client may not read")
        text += f"{', who waits for' if position else ': for'} {name_of(resource_id)!r}, "
        who = f"{client_name(other.session)} (session {other.session})"
        text += "which this task holds" if other is task else f"held by {who}"
    return Deadlock(text + (", and so on" if len(links) > LINKS_MAX else ""))

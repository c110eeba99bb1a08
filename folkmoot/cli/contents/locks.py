"""`locks`: list holders and waiters, or draw the wait-for graph."""

from __future__ import annotations

from collections.abc import Container, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any

import attrs
import click

from folkmoot.cli.common.argument_types import NAME
from folkmoot.cli.common.exits import ExitCode
from folkmoot.cli.common.options import CliCommand, Options
from folkmoot.core.diagnostics.printable import printable, shell_word
from folkmoot.server.reports.holders import KINDS, Computation, Lock, computation_of, lock_of
from folkmoot.server.reports.units import duration

if TYPE_CHECKING:
    from folkmoot.api.cluster import Cluster, ResourceInfo

DEPTH_MAX = 100
"""The deepest nesting of locks in the drawn graph. A deeper lock starts a new tree."""
QUEUES_NAMED = 5
AT_ONCE = 100
"""The maximum number of concurrent `describe` queries."""


@attrs.frozen
class Task:
    """A client task that holds resources while it waits. `waits` and `holds` are resource names."""

    session: int
    client: str
    waits: list[str]
    holds: list[str]


@click.command(cls=CliCommand)
@click.argument("prefix", default="", type=NAME)
@click.option("--graph", is_flag=True, help="Show the wait-for graph of contended resources.")
@click.pass_obj
def locks(options: Options, prefix: str, graph: bool) -> int:
    """List held locks, semaphores and elections whose names start with PREFIX.

    Shows the type, holder, seconds held, and the numbers of holders and waiters. A running
    get_or_compute() is listed as MAP['KEY'], and deleting that key ends it. Queues that have
    running jobs are named on stderr.
    """
    from folkmoot.cli.common.connect import with_cluster

    async def use(cluster: Cluster) -> int:
        found = await gather_locks(cluster, prefix, options.timeout)
        if graph:
            tasks = await gather_tasks(cluster, options.timeout)
            if options.json:
                locks, rows = [*map(attrs.asdict, found)], [*map(attrs.asdict, tasks)]
                options.out.show({"locks": locks, "tasks": rows})
                return ExitCode.OK
            for line in draw(found, tasks):
                options.out.line(line)
            if options.out.is_terminal and not any(one.waiting for one in found):
                options.out.line("Nobody waits.")
            return ExitCode.OK
        busy = [] if options.json else await _busy_queues(cluster, prefix, options.timeout)
        options.out.table(
            [_row(one, for_people=options.out.is_terminal) for one in found],
            {
                "name": "name",
                "type": "type",
                "holder": "held by",
                "seconds": "for",
                "holding": "holders",
                "waiting": "waiting",
            },
            right=["seconds", "holding", "waiting"],
            empty="No lock is held." if busy else "Nothing is held.",
        )
        computations = [one for one in found if isinstance(one, Computation)]
        if computations and not options.json:
            first = computations[0]
            options.notice(
                "if a computation hangs, end it by deleting its key, as in "
                f"`folkmoot del {shell_word(first.map)} {shell_word(first.key)}`"
            )
        if busy:
            more = f" and {len(busy) - QUEUES_NAMED} more" if len(busy) > QUEUES_NAMED else ""
            options.notice(
                f"workers hold jobs of {', '.join(map(repr, busy[:QUEUES_NAMED]))}{more}: "
                "`folkmoot queue running NAME` lists them"
            )
        return ExitCode.OK

    return with_cluster(options, use, is_bulk=True)


def _row(lock: Lock, *, for_people: bool) -> dict[str, object]:
    first = lock.holders[0] if lock.holders else None
    seconds = None if first is None else first.seconds
    return {
        **attrs.asdict(lock),
        "holder": None if first is None else first.client,
        "seconds": duration(seconds) if for_people else seconds,
        "holding": len(lock.holders),
    }


def draw(locks: Sequence[Lock], tasks: Sequence[Task]) -> Iterator[str]:
    """Yield the lines of the wait-for graph, drawn as trees.

    A lock's children are its waiters. A waiter's children are the contended locks that it holds.
    """
    waited_for = {one.name: one for one in locks if one.waiting}
    below = {name for task in tasks for name in task.holds if waited_for.keys() & task.waits}
    drawn: set[str] = set()
    tasks = list(tasks)
    for name in [
        *(one for one in waited_for if one not in below),
        *waited_for,
    ]:  # the second pass draws locks that no root reached, such as those in a cycle
        if name not in drawn:
            yield from _lines(*_branch(waited_for[name], waited_for, tasks, drawn))


Branch = tuple[str, "list[Branch]"]
"""A node of the drawn tree: its text and its children."""


def _branch(
    lock: Lock, locks: Mapping[str, Lock], tasks: list[Task], drawn: set[str], depth: int = 0
) -> Branch:
    drawn.add(lock.name)
    waiters: list[Branch] = []
    for waiter in lock.waiters:
        mine = (one for one in tasks if one.session == waiter.session and lock.name in one.waits)
        # A session's tasks are listed in the same order as its waiters, so take the first match.
        task = next(mine, None)
        if task is not None:
            tasks.remove(task)
        held = [
            _branch(locks[name], locks, tasks, drawn, depth + 1)
            for name in dict.fromkeys(task.holds if task is not None and depth < DEPTH_MAX else ())
            if name in locks and name not in drawn
        ]
        waiters.append((f"{waiter} waits, for {duration(waiter.seconds)}", held))
    if lock.waiting > len(waiters):
        waiters.append((f"and {lock.waiting - len(waiters)} more", []))
    holders = [f"{one}, for {duration(one.seconds)}" for one in lock.holders]
    return f"{lock.name}  held by {', '.join(holders) or 'nobody'}", waiters


def _lines(text: str, branches: Sequence[Branch]) -> Iterator[str]:
    yield printable(text)
    for position, branch in enumerate(branches, 1):
        is_last = position == len(branches)
        first, *rest = _lines(*branch)
        yield f"{'└─' if is_last else '├─'} {first}"
        for line in rest:
            yield f"{'  ' if is_last else '│ '} {line}"


async def gather_locks(cluster: Cluster, prefix: str, timeout_s: float) -> list[Lock]:
    """Describe the computations, and the held or awaited lock-like resources, under `prefix`."""
    from folkmoot.primitives.maps.history_machine import HISTORY_TYPES

    answers = await _describe_open(cluster, prefix, KINDS, timeout_s)
    found = (lock_of(info.name, info.type_name, answer) for info, answer in answers)
    locks = [lock for lock in found if lock.holders or lock.waiting]
    maps = await _describe_open(
        cluster, prefix, HISTORY_TYPES, timeout_s, ("folkmoot_computations", None)
    )
    return locks + [computation_of(info.name, one) for info, states in maps for one in states]


async def _busy_queues(cluster: Cluster, prefix: str, timeout_s: float) -> list[str]:
    answers = await _describe_open(cluster, prefix, {"queue"}, timeout_s)
    # A store of 0.1.0 can have a custom machine with this type name.
    return [
        info.name for info, answer in answers if type(answer) is dict and answer.get("delivered")
    ]


async def _describe_open(
    cluster: Cluster,
    prefix: str,
    kinds: Container[str],
    timeout_s: float,
    query: tuple[Any, ...] = ("describe",),
) -> list[tuple[ResourceInfo, Any]]:
    """Describe the resources of these types that some session has open, in order of name."""
    import anyio

    resources = await cluster.resources(prefix=prefix, timeout=timeout_s)
    wanted = [
        one for one in resources if one.type_name in kinds and one.sessions and not one.broken
    ]
    found: dict[str, tuple[ResourceInfo, Any]] = {}

    async def ask(info: ResourceInfo) -> None:
        from folkmoot.core.errors import BadCommand, ResourceDeleted

        resource = cluster.client.resource(
            info.name, info.type_name, info.type_version, info.config
        )
        try:
            answer, _ = await resource.query(*query, timeout=timeout_s)
        except (ResourceDeleted, BadCommand):
            return  # deleted meanwhile, or a custom machine or older server without that query
        found[info.name] = info, answer

    for start in range(0, len(wanted), AT_ONCE):
        async with anyio.create_task_group() as group:
            for info in wanted[start : start + AT_ONCE]:
                group.start_soon(ask, info)
    return [found[name] for name in sorted(found)]


async def gather_tasks(cluster: Cluster, timeout_s: float) -> list[Task]:
    """Fetch the client tasks that hold one resource while they wait for another."""
    from folkmoot.core.state.resources.directory import Directory

    rows, _ = await cluster.client.directory.query(Directory.blocked_tasks, timeout=timeout_s)
    return [Task(session, client, waits, holds) for session, client, waits, holds in rows]

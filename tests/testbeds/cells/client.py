"""A client process of a cell. It works until its input closes, and watches until it is killed."""

from __future__ import annotations

import logging
import sys
from contextlib import AbstractContextManager, nullcontext
from pathlib import Path
from random import Random

import anyio

import folkmoot
from tests.testbeds.cells.notes import Notes
from tests.testbeds.cells.plan import Plan
from tests.testbeds.cells.workloads import WORKLOADS, User, drain, proxy_of, workloads_of

FINAL_READER = "final-reader"
WATCHED = "probe", "map"
FAST_PACE_S, SHARED_PACE_S = 0.05, 0.7
"""Mean time between steps: of the probe or a single primitive, and of each among all primitives."""
EXPECTED_ERRORS = (
    folkmoot.Fenced,
    folkmoot.GrantLost,
    folkmoot.OutcomeUnknown,
    folkmoot.SessionExpired,
    folkmoot.StorageFull,
    folkmoot.Unavailable,
    TimeoutError,
)
"""What a fault may cause. Any other error ends the process, which fails the cell."""


async def repeat(user: User, name: str, pace_s: float, stop: anyio.Event) -> None:
    proxy = proxy_of(user.cluster, name)
    while not stop.is_set():
        next_at = anyio.current_time() + user.random.uniform(0, 2 * pace_s)
        try:
            await WORKLOADS[name].step(user, proxy)
            user.notes.add("success", of=name)
        except EXPECTED_ERRORS as error:
            user.notes.add("error", of=name, error=type(error).__name__)
        await anyio.sleep_until(next_at)


async def watch(user: User, name: str) -> None:
    """Note each event of a map, or of a counter as if it were a map with one key."""
    async with proxy_of(user.cluster, name).watch(initial=True) as events:
        async for event in events:
            if isinstance(event, folkmoot.Resync):
                fields = {
                    "state": as_map(event.snapshot),
                    "session": user.cluster.client.session_id,
                }
            else:
                key, value = getattr(event, "key", ""), getattr(event, "value", None)
                fields = {"key": key, "old": event.old, "value": value}
            user.notes.add("event", of=name, revision=event.revision, **fields)


def as_map(state: int | dict[str, object] | list[tuple[str, object]]) -> dict[str, object]:
    return {"": state} if isinstance(state, int) else dict(state)


async def subscribe(user: User, last_revision: int | None = None) -> None:
    async with proxy_of(user.cluster, "topic").subscribe(since=0) as messages:
        async for message in messages:
            assert isinstance(message, folkmoot.Message), f"all is retained, yet: {message}"
            user.notes.add("message", value=message.value, revision=message.revision)
            if message.revision == last_revision:
                return


async def note_lost_sessions(user: User) -> None:
    async with user.cluster.states() as changes:
        async for change in changes:
            if change.state is folkmoot.ConnectionState.EXPIRED:
                user.notes.add("session lost", session=change.session_id, cause=change.cause)


async def work(user: User, primitive: str) -> None:
    for name in workloads_of(primitive):
        proxy_of(user.cluster, name)  # imports its module, which is part of starting
    user.notes.add("started")
    stop = anyio.Event()
    async with anyio.create_task_group() as watchers:
        watchers.start_soon(note_lost_sessions, user)
        async with anyio.create_task_group() as workers:
            for name in workloads_of(primitive):
                pace_s = FAST_PACE_S if name in (primitive, "probe") else SHARED_PACE_S
                workers.start_soon(repeat, user, name, pace_s, stop)
                if name in WATCHED:
                    watchers.start_soon(watch, user, name)
                if name == "topic":
                    watchers.start_soon(subscribe, user)
            await anyio.wait_readable(sys.stdin.fileno())
            stop.set()
        user.notes.add("finished")


async def read_finally(user: User, primitive: str, addresses: list[str]) -> None:
    """Empty the queue, read the whole topic, and read every resource from every server."""
    names = workloads_of(primitive)
    if "queue" in names:
        await drain(user, proxy_of(user.cluster, "queue"))
    if "topic" in names:
        await subscribe(user, await proxy_of(user.cluster, "topic").publish("the end"))
    config = folkmoot.ClientConfig(prefer_leader=False)
    for address in addresses:
        async with folkmoot.open(f"folkmoot://{address}", config=config) as cluster:
            for name in names:
                state = await getattr(proxy_of(cluster, name), WORKLOADS[name].final_read)()
                if name in WATCHED:
                    user.notes.add("final", of=name, state=as_map(state))


async def main(directory: Path, name: str, addresses: list[str]) -> None:
    plan, notes = Plan.load(directory), Notes(directory, name)
    async with folkmoot.open("folkmoot://" + ",".join(addresses), name=name) as cluster:
        random = Random(f"{plan.seed} {name}")
        # Lease reads promise nothing once clocks differ by more than raft.clock_drift.
        user = User(cluster, name, notes, random, leases=not plan.has_clocks)
        if name == FINAL_READER:
            await read_finally(user, plan.primitive, addresses)
        else:
            await work(user, plan.primitive)


def with_bug(name: str) -> AbstractContextManager[None]:
    if not name:
        return nullcontext()
    from tests.search.planted import planted

    return planted(name)


if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(message)s")
    with with_bug(Plan.load(Path(sys.argv[1])).client_bug):
        anyio.run(main, Path(sys.argv[1]), sys.argv[2], sys.argv[4:], backend=sys.argv[3])

"""Elect one scheduler among many workers, and run its code only while it is the leader.

    python examples/scheduler.py                             three workers in memory, for a moment
    FOLKMOOT_URL=folkmoot://a,b,c python examples/scheduler.py        the same against a cluster

With FOLKMOOT_URL set, you can also run one worker per terminal, and stop or kill the leader:

    python examples/scheduler.py NAME

`run` campaigns until it is cancelled. It calls the function whenever this worker is elected. If the
leadership is lost, it cancels the call and campaigns again, so the function need not check that it
still leads. The function passes `fence=term` with each write, so the cluster rejects the write once
the term has ended, even if this process has not noticed yet.

A program that has other work, such as a web server, should use `campaign()` instead.
"""

import os
import sys
from contextlib import suppress

import anyio

import folkmoot
from folkmoot import Elected, Term


async def worker(cluster: folkmoot.Cluster, name: str) -> None:
    ticks = cluster.counter("ticks")

    async def scheduler(term: Term[str]) -> None:
        print(f"{name} schedules now; fencing token {term.token}")
        try:
            while True:
                number = await ticks.add(1, fence=term)
                print(f"  tick {number} by {name}")
                await anyio.sleep(0.1)
        finally:
            print(f"{name} has stopped")  # a transfer waits for this cleanup

    await cluster.election("scheduler", str).run(scheduler, value=name)


async def three_workers() -> None:
    """Run three workers, and transfer the leadership twice."""
    url = os.environ.get("FOLKMOOT_URL", "memory://")
    async with folkmoot.open(url) as cluster, anyio.create_task_group() as tasks:
        election = cluster.election("scheduler", str)
        async with election.watch() as changes:
            for name in ("worker-1", "worker-2", "worker-3"):
                tasks.start_soon(worker, cluster, name)
            terms = 0
            async for change in changes:
                if not isinstance(change, Elected):
                    continue
                terms += 1
                if terms == 3:
                    break
                await anyio.sleep(0.25)
                waiting = await election.candidates()
                await election.transfer_to(waiting[0])
        await anyio.sleep(0.25)
        tasks.cancel_scope.cancel()


async def one_worker(name: str) -> None:
    async with folkmoot.open(name=name) as cluster:
        await worker(cluster, name)


if __name__ == "__main__":
    if len(sys.argv) > 1:
        with suppress(KeyboardInterrupt):
            anyio.run(one_worker, sys.argv[1])
    else:
        anyio.run(three_workers)

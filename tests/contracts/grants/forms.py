"""Every public way to acquire, grouped into forms that behave alike.

A way takes a `Holder` (`application.py`), and calls its `work(grant)` while it holds. It may
return a function instead, which continues in another thread.
"""

import pickle  # noqa: TID251 - what a process pool does
import threading
from collections.abc import Callable
from typing import NamedTuple

from tests.contracts.grants.runtimes import result

SLOT_SUFFIX = "/slots/s"
"""With this ending, a cell's lock is that of a pool's slot."""
SHARD_SUFFIX = "/shards/s"
"""With this ending, a cell's election is that of a group's shard."""


class Way(NamedTuple):
    methods: str
    """The public methods that it exercises."""
    kind: str
    """The type of its resource."""
    hold: Callable


def block(make):
    return lambda h: h.runtime.within(make(h), h.work)


def bare(acquire):
    async def hold(h):
        grant = await result(acquire(h))
        grant = grant[h.name] if isinstance(grant, dict) else grant
        grant = grant[1] if isinstance(grant, tuple) else grant
        await _until_release(h, grant, grant)

    return hold


async def _until_release(h, grant, releaser):
    try:
        await h.work(grant)
    finally:
        if not h.is_child:
            await result(releaser.release())


async def entered_later(h):
    await h.runtime.within(await result(h.resource.acquire()), h.work)


async def several(h):
    await h.runtime.within(h.cluster.locks(h.name, f"{h.name}+"), lambda held: h.work(held[h.name]))


def two_slots(h):
    """The cell's slot comes first, because a fence that was saved earlier covers only that one."""
    return h.cluster.pool(h.name.removesuffix(SLOT_SUFFIX), ["s", "other"]).hold(2)


async def discarded(h):
    await h.work(None, fence=(await result(h.resource.acquire())).fence)


async def decorated(h):
    @h.cluster.exclusive(h.name)
    @h.runtime.function
    async def function():
        lock = h.resource
        token = (await result(lock.describe())).holder.token
        (info,) = [one for one in await result(h.cluster.resources()) if one.name == h.name]
        await h.work(None, fence=(info.id, token), probe=lock.describe)

    await result(function())


def acquired_mutex(*, reentrant):
    async def hold(h):
        mutex = h.cluster.mutex(h.name, reentrant)
        assert mutex.acquire(timeout=20)
        await _until_release(h, mutex.grant, mutex)

    return hold


async def passed_mutex(h):
    mutex, acquirer = h.cluster.mutex(h.name), threading.current_thread()
    assert mutex.acquire(timeout=20)

    async def work(h):
        acquirer.join()
        await _until_release(h, mutex.grant, mutex)

    return work


def lease_block(*, is_found):
    async def hold(h):
        async def body(lease):
            grant = await result(h.resource.acquire(lease=lease))
            await h.work(lease, fence=grant.fence)

        lease = await h.new_lease()
        if is_found:
            lease = await result(h.cluster.find_lease(lease.id))
        await h.runtime.within(lease, body)

    return hold


async def leased_block(h):
    await h.runtime.within(h.resource.hold(lease=await h.new_lease()), h.work)


async def campaign(h):
    """The term's work is split between the two functions, so both must run to their end."""

    async def on_elected(term):
        if "holding" not in h.journal:
            # An ending that overtakes wait_elected() would rightly make it raise ClosedError.
            await h.runtime.until(lambda: "elected" in h.journal)
            await h.wait(term)

    async def on_lost(term):
        if "write" not in h.journal:
            await h.clean_up(term.fence)

    async def serve(candidate):
        await result(candidate.wait_elected())
        h.journal.note("elected")
        await h.runtime.until(lambda: "write" in h.journal or h.is_finished())

    functions = map(h.runtime.function, (on_elected, on_lost))
    options = dict(zip(("on_elected", "on_lost"), functions, strict=True))
    await h.runtime.within(h.resource.campaign(**options), serve)


async def run(h):
    async def function(term):
        if "holding" not in h.journal:
            await h.work(term)

    await result(h.resource.run(h.runtime.function(function)))


async def background_worker(h):
    async def function(task):
        if "holding" not in h.journal:
            await h.work(task)

    async def serve(_):
        await h.runtime.until(
            h.is_finished if h.cell.ending == "interrupt" else lambda: "write" in h.journal
        )

    await h.runtime.within(h.resource.worker(h.runtime.function(function), grace=0.2), serve)


async def shard_owner(h):
    async def function(_, term):
        if "holding" not in h.journal:
            await h.work(term)

    async def serve(_):
        await h.runtime.until(
            h.is_finished if h.cell.ending == "interrupt" else lambda: "write" in h.journal
        )

    async def as_member(me):
        await h.runtime.within(me.own(["s"], h.runtime.function(function)), serve)

    await h.runtime.within(h.cluster.group(h.name.removesuffix(SHARD_SUFFIX)).join(None), as_member)


async def copied(h):
    pickled = pickle.dumps(h.resource)
    lock, sibling = pickle.loads(pickled), pickle.loads(pickled)
    await result(sibling.cluster.start())  # so that closing the copy does not end their session
    h.use(await result(lock.cluster.start()))
    await h.runtime.within(lock, h.work)


async def obtained_job(h):
    await h.runtime.within(await result(h.resource.obtain()), h.work)


FORMS = {
    "block": [
        Way("Lock.__enter__", "lock", block(lambda h: h.resource)),
        Way("Lock.hold Guarded.__enter__", "lock", block(lambda h: h.resource.hold())),
        Way("Lock.acquire", "lock", entered_later),
        Way("Cluster.locks Locks.__enter__", "lock", several),
        Way("Semaphore.__enter__", "semaphore", block(lambda h: h.resource)),
        Way("Semaphore.hold", "semaphore", block(lambda h: h.resource.hold())),
        Way("ReadWriteLock.read", "read_write_lock", block(lambda h: h.resource.read())),
        Way("ReadWriteLock.write", "read_write_lock", block(lambda h: h.resource.write())),
        Way("Election.lead", "election", block(lambda h: h.resource.lead())),
    ],
    "acquire": [
        Way("Lock.acquire", "lock", bare(lambda h: h.resource.acquire())),
        Way("Lock.acquire_nowait", "lock", bare(lambda h: h.resource.acquire_nowait())),
        Way("Guarded.obtain", "lock", bare(lambda h: h.resource.hold().obtain())),
        Way("Locks.obtain", "lock", bare(lambda h: h.cluster.locks(h.name).obtain())),
        Way("Cluster.wait_any", "lock", bare(lambda h: h.cluster.wait_any(h.resource))),
        Way("Semaphore.acquire", "semaphore", bare(lambda h: h.resource.acquire())),
        Way("Semaphore.acquire_nowait", "semaphore", bare(lambda h: h.resource.acquire_nowait())),
        Way("Semaphore.drain", "semaphore", bare(lambda h: h.resource.drain())),
        Way(
            "ReadWriteLock.acquire_read",
            "read_write_lock",
            bare(lambda h: h.resource.acquire_read()),
        ),
        Way(
            "ReadWriteLock.acquire_write",
            "read_write_lock",
            bare(lambda h: h.resource.acquire_write()),
        ),
        Way("Election.acquire", "election", bare(lambda h: h.resource.acquire())),
    ],
    "slots": [Way("Pool.hold", "lock", block(two_slots))],
    "discarded": [Way("Lock.acquire", "lock", discarded)],
    "decorator": [Way("Cluster.exclusive", "lock", decorated)],
    "mutex": [
        Way("Cluster.mutex Mutex.__enter__", "lock", block(lambda h: h.cluster.mutex(h.name))),
        Way("Mutex.__enter__", "lock", block(lambda h: h.cluster.mutex(h.name, reentrant=True))),
    ],
    "mutex.acquire": [
        Way("Mutex.acquire", "lock", acquired_mutex(reentrant=False)),
        Way("Mutex.acquire", "lock", acquired_mutex(reentrant=True)),
    ],
    "mutex.passed": [Way("Mutex.acquire", "lock", passed_mutex)],
    "lease": [
        Way("Cluster.lease", "lock", lease_block(is_found=False)),
        Way("Cluster.find_lease", "lock", lease_block(is_found=True)),
    ],
    "leased": [Way("Lock.hold", "lock", leased_block)],
    "campaign": [Way("Election.campaign Campaign.wait_elected", "election", campaign)],
    "run": [Way("Election.run", "election", run)],
    "job": [
        Way("Queue.take", "queue", block(lambda h: h.resource.take())),
        Way("Queue.obtain", "queue", obtained_job),
    ],
    "worker": [Way("Queue.run", "queue", run), Way("Schedule.run", "schedule", run)],
    "pool": [
        Way("Queue.worker", "queue", background_worker),
        Way("Schedule.worker", "schedule", background_worker),
    ],
    "shard": [Way("Membership.own", "election", shard_owner)],
    "copy": [Way("Lock.__enter__", "lock", copied)],
}

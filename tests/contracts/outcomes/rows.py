"""The calls that acquire, release, wait or take several steps. `w` is the `World`."""

import asyncio
import io

import folkmoot
from folkmoot.cli.contents.transfer.importing import Import
from folkmoot.cli.contents.transfer.readers.source import Source
from folkmoot.cli.contents.transfer.spool import open_spool
from folkmoot.primitives.locking.permit_ledger import GRANTED
from tests.contracts.outcomes import data_rows
from tests.contracts.outcomes.cell import Row

ROWS = [*data_rows.ROWS]
BOTH, LEASED = (False, True), (True,)


def row(name, *functions, leases=(False,), **fields):
    ROWS.extend(Row(name + " [lease]" * one, *functions, is_leased=one, **fields) for one in leases)


def read(query, judge=int):
    async def seen(w):
        return judge(await query(w.other))

    return seen


def steps(*functions):
    async def all_of_them(w):
        return [await function(w) for function in functions][-1]

    return all_of_them


async def commit(w, *operations):
    async with w.mine.transaction(**w.timed) as t:
        for operation in operations:
            t.do(*operation)


async def block(w, manager):
    async with manager as held:
        w.track(held)
        await asyncio.sleep(0.05)


count = read(lambda o: o.counter("n").get())
row(
    "Transaction.do",
    lambda w: commit(w, (w.mine.counter("n").add, 1), (w.mine.map("m").set, "a", 1)),
    count,
)
row(
    "Cluster.delete",
    lambda w: w.mine.delete("n", **w.timed),
    read(lambda o: o.exists("n"), lambda found: not found),
    lambda w: w.other.counter("n").add(),
)


async def contended_modify(w):
    def add(n):
        if not w.tasks:
            w.tasks.append(
                asyncio.ensure_future(w.other.map("r").set("a", 1, if_version=w.subject))
            )
        return n + 1

    w.simulation.slow("caller", 10, 0.3)
    await w.mine.map("r").modify("a", add, **w.timed)


async def blocks_reserved(w):
    w.probes = getattr(w, "probes", 0) + 1
    return ((await w.other.id_generator("r").block(1))[0] - w.subject[0] - w.probes) / 10


row(
    "Map.modify, with a conflict",
    contended_modify,
    read(lambda o: o.map("r").get("a"), lambda n: n - 1),
    lambda w: w.other.map("r").set("a", 1),
)
row(
    "IdGenerator.next",
    lambda w: w.mine.id_generator("r", block=10).next(**w.timed),
    blocks_reserved,
    lambda w: w.other.id_generator("r").block(1),
)

row(
    "IdGenerator.block",
    lambda w: w.mine.id_generator("r").block(10, **w.timed),
    blocks_reserved,
    lambda w: w.other.id_generator("r").block(1),
)
row(
    "ResourceHandle.command",
    lambda w: w.mine.counter("n")._resource.command("add", 1, **w.timed),
    count,
)
row(
    "Cluster.set_codec",
    lambda w: w.mine.set_codec("r", "json", **w.timed),
    read(lambda o: o.codec_of("r"), lambda found: found == "json"),
    lambda w: w.other.map("r").set("a", 1),
)

row(
    "Map.get_or_compute",
    lambda w: w.mine.map("r").get_or_compute("a", lambda: 1, **w.timed),
    read(lambda c: c.map("r").get("a", 0)),
)

# Rate limiter: one permit an hour, so the wait for a full burst shows how many were used.


def limiter(c):
    return c.rate_limiter("r", rate=1, per=3600, burst=5)


async def permits_used(w):
    try:
        await limiter(w.other).acquire_nowait(5)
    except folkmoot.WouldBlock as error:
        return round(error.retry_after / 3600) - 1


row(
    "RateLimiter.acquire",
    lambda w: limiter(w.mine).acquire(**w.timed),
    permits_used,
    lambda w: limiter(w.other).acquire(),
)
row(
    "RateLimiter.acquire_nowait",
    lambda w: limiter(w.mine).acquire_nowait(),
    permits_used,
    lambda w: limiter(w.other).acquire(),
)


async def reserve(w):
    return await limiter(w.other).acquire(2)


async def permits_refunded(w):
    return 1 - await permits_used(w)


row(
    "RateLimiter.refund",
    lambda w: limiter(w.mine).refund(w.subject, 1, **w.timed),
    permits_refunded,
    reserve,
)


def quick_limiter(cluster):
    return cluster.rate_limiter("r", rate=1, per=0.45, burst=1)


async def count_grants(w):
    """Use the only permit, and count the grants to waiters. Accrual would soon hide them."""
    w.granted = set()
    carry_on = w.observe

    def observe(lane, data):
        if lane.hosts[1] == "caller" and isinstance(data, bytes) and GRANTED.encode() in data:
            w.granted.add(w.mine.client.session_id)
        carry_on(lane, data)

    w.observe = observe
    await quick_limiter(w.other).acquire()


async def denies_no_grant(w, said):
    is_control = not (w.struck.is_set() or w.mine.client.sessions_lost)
    assert w.granted or not is_control, "the call was not queued"
    # A grant that arrives too late, but in its own session, is refunded.
    return "false no" if said == "no" and w.granted - {w.mine.client.session_id} else ""


async def nothing(w):
    return 0


row(
    "RateLimiter.acquire, after a wait",
    lambda w: quick_limiter(w.mine).acquire(**w.timed),
    nothing,
    count_grants,
    kind="other",
    check=denies_no_grant,
)

# Grants


def permits(c):
    return c.semaphore("r", permits=3)


def claims(found):
    return found.waiting + (
        found.holding if hasattr(found, "holding") else found.holder is not None
    )


locked = read(lambda o: o.lock("r").describe(), claims)
permitted = read(lambda o: permits(o).describe(), claims)
leads = read(lambda o: o.election("r").leader(), lambda one: one is not None)
reads_or_writes = read(lambda o: o.read_write_lock("r").describe(), claims)


def lock(cluster, **options):
    return cluster.lock("r").acquire(**options)


def elect(cluster, **options):
    return cluster.election("r").acquire(**options)


def keyed_permits(cluster, **options):
    return permits(cluster).acquire(2, **options, request_key="k" if options.get("lease") else None)


def grant_rows(name, acquire, seen, leases=BOTH, *, is_shared=True):
    async def rival(w):
        w.soon((await acquire(w.other)).release)

    async def freed(w):
        return 1 - await seen(w)

    def take(w):
        return acquire(w.mine, **w.options)

    def own(w):
        return acquire(w.mine, **w.leased)

    def in_transaction(w):
        return commit(w, (w.subject.release,), (w.mine.counter("n").add, 1))

    fields = {"leases": leases, "next_user": acquire if is_shared else None}
    row(name, take, seen, kind="acquire", **fields)
    row(f"{name}, after a wait", take, seen, rival, kind="acquire", **fields)
    row(f"Grant.release after {name}", lambda w: w.subject.release(), freed, own, **fields)
    row(f"Grant.release in a transaction after {name}", in_transaction, count, own, **fields)


grant_rows("Lock.acquire", lock, locked)
grant_rows("Election.acquire", elect, leads)
grant_rows(
    "Semaphore.acquire", lambda c, **k: permits(c).acquire(2, **k), permitted, is_shared=False
)
grant_rows("Semaphore.acquire(request_key=)", keyed_permits, permitted, LEASED)
grant_rows(
    "ReadWriteLock.acquire_write",
    lambda c, **k: c.read_write_lock("r").acquire_write(**k),
    reads_or_writes,
)


def own_lock(w):
    return w.mine.lock("r").acquire(**w.leased)


async def try_thrice(w):
    errors = []
    for _ in range(3):
        try:
            return await lock(w.mine, **w.options)
        except folkmoot.OperationTimeout as error:
            errors.append(error)
    raise max(errors, key=lambda error: error.applied == "maybe")  # each speaks of its own call


async def part_agrees(w, said):
    return (
        "held wrongly"
        if w.subject.held and w.subject.part > (await permits(w.other).describe()).held
        else ""
    )


ACQUIRES = {"kind": "acquire", "leases": BOTH}
row(
    "Lock.acquire_nowait", lambda w: w.mine.lock("r").acquire_nowait(**w.leased), locked, **ACQUIRES
)
row("Lock.acquire, three tries", try_thrice, locked, **ACQUIRES)
row(
    "Lock.release, then acquire",
    steps(lambda w: w.subject.release(), own_lock),
    locked,
    own_lock,
    **ACQUIRES,
)
row(
    "Lock.hold",
    lambda w: block(w, w.mine.lock("r").hold(**w.options)),
    locked,
    kind="block",
    leases=BOTH,
    next_user=lock,
)
row(
    "Held.extend",
    lambda w: w.mine.lock("r").extend(w.subject, 100, add=True, **w.timed),
    nothing,
    lambda w: w.mine.lock("r").acquire(ttl=100),
    kind="other",
)
row(
    "Lock.break_lock",
    lambda w: w.mine.lock("r").break_lock(**w.timed),
    read(lambda o: o.lock("r").describe(), lambda d: 1 - claims(d)),
    steps(lambda w: lock(w.other), nothing),
)
row("Locks.obtain", lambda w: w.mine.locks("r", "s", **w.options).obtain(), locked, **ACQUIRES)
row(
    "Locks.obtain(ttl=)",
    lambda w: w.mine.locks("r", "s", ttl=100, **w.timed).obtain(),
    locked,
    kind="acquire",
)
row("Semaphore.drain", lambda w: permits(w.mine).drain(**w.leased), permitted, **ACQUIRES)
row(
    "Semaphore.keep",
    lambda w: permits(w.mine).keep(w.subject, 1, **w.timed),
    read(lambda o: permits(o).describe(), lambda d: d.held < 3),
    lambda w: permits(w.mine).acquire(3, **w.leased),
    leases=BOTH,
    check=part_agrees,
)
row(
    "ReadWriteLock.downgrade",
    lambda w: w.mine.read_write_lock("r").downgrade(w.subject, **w.timed),
    read(lambda o: o.read_write_lock("r").describe(), lambda d: d.held < 2),
    lambda w: w.mine.read_write_lock("r").acquire_write(**w.leased),
    leases=BOTH,
)
row(
    "Term.proclaim",
    lambda w: w.subject.proclaim(2, **w.timed),
    read(lambda o: o.election("r").leader(), lambda one: bool(one and one.value == 2)),
    lambda w: w.mine.election("r").acquire(value=1, **w.leased),
    leases=BOTH,
)
row(
    "Election.campaign",
    lambda w: block(w, w.mine.election("r").campaign(**w.leased)),
    leads,
    kind="block",
    leases=BOTH,
)
row(
    "Cluster.wait_any(locks)",
    lambda w: w.mine.wait_any(w.mine.lock("r"), w.mine.lock("s"), **w.timed),
    locked,
    kind="acquire",
)


async def released_soon(w):
    w.soon((await lock(w.other)).release)


async def poll_continues(w, said):
    """Whatever a call with `keep_place` was told, the next one gets the lock."""
    if said == "no" and "keeps its place" not in str(w.result) and await locked(w):
        return "false no"
    await lock(w.mine, **w.leased, keep_place=True, timeout=1)
    return ""


async def either_locked(w):
    return max(await locked(w), claims(await w.other.lock("s").describe()))


def undone(seen):
    async def is_undone(w):
        return not await seen(w)

    return is_undone


async def candidates(w):
    """Give the election a leader and two candidates, and return the last."""
    await elect(w.other)
    w.tasks += [asyncio.create_task(elect(w.other, value=n)) for n in (1, 2)]
    await asyncio.sleep(0.1)
    return (await w.other.election("r").candidates())[-1]


async def rival_token(w):
    return (await permits(w.other).acquire()).token


def own_term(w):
    return elect(w.mine, **w.leased)


leads_with_2 = read(lambda o: o.election("r").leader(), lambda one: bool(one and one.value == 2))
row(
    "Lock.acquire(keep_place=), after a wait",
    lambda w: lock(w.mine, keep_place=True, **w.options),
    nothing,
    released_soon,
    kind="other",
    leases=LEASED,
    check=poll_continues,
    next_user=lock,
)
row(
    "Lock.acquire(keep_place=)",
    lambda w: lock(w.mine, keep_place=True, **w.options),
    locked,
    leases=LEASED,
    check=poll_continues,
)
row(
    "Locks.obtain, after a wait",
    lambda w: w.mine.locks("r", "s", **w.options).obtain(),
    either_locked,
    released_soon,
    **ACQUIRES,
    next_user=lock,
)
row("Held.release", lambda w: w.mine.lock("r").release(w.subject), undone(locked), own_lock)
row("Grant.put_back", lambda w: w.subject.put_back(), undone(locked), own_lock)
row(
    "Semaphore.acquire_nowait",
    lambda w: permits(w.mine).acquire_nowait(**w.leased),
    permitted,
    **ACQUIRES,
)
row(
    "ReadWriteLock.acquire_read",
    lambda w: w.mine.read_write_lock("r").acquire_read(**w.options),
    reads_or_writes,
    **ACQUIRES,
)
row(
    "Shared.evict",
    lambda w: permits(w.mine).evict(w.subject, **w.timed),
    undone(permitted),
    rival_token,
)
row("Term.resign", lambda w: w.subject.resign(), undone(leads), own_term)
row("Election.resign", lambda w: w.mine.election("r").resign(**w.timed), undone(leads), own_term)
row(
    "Election.proclaim",
    lambda w: w.mine.election("r").proclaim(2, **w.timed),
    leads_with_2,
    own_term,
)
row(
    "Election.run",
    lambda w: w.mine.election("r").run(nothing, **w.leased),
    leads,
    kind="block",
    leases=BOTH,
)
row(
    "Election.transfer_to",
    lambda w: w.mine.election("r").transfer_to(w.subject, **w.timed),
    leads_with_2,
    candidates,
)
row(
    "Election.evict",
    lambda w: w.mine.election("r").evict(w.subject, **w.timed),
    read(lambda o: o.election("r").candidates(), lambda found: len(found) == 1),
    candidates,
)
row(
    "Election.promote",
    lambda w: w.mine.election("r").promote(w.subject, **w.timed),
    read(lambda o: o.election("r").candidates(), lambda found: found[0].value == 2),
    candidates,
)

# Queue: one attempt, so that a used attempt shows as a dead letter.


def jobs(c):
    return c.queue("r", attempts=1)


def keyed_job(cluster, **options):
    return jobs(cluster).obtain(request_key="k", **options)


def put(w):
    return jobs(w.other).put("job")


async def put_soon(w):
    w.soon(lambda: put(w))


async def finished(w):
    queue = jobs(w.other)
    return not (await queue.running() or await queue.size() or await queue.dead())


async def not_buried(w, said):
    return "work dropped" if said != "ok" and await jobs(w.other).dead() else ""


async def failed_with_reason(w):
    return "my reason" in repr(await jobs(w.other).dead())


running, own_job = (
    read(lambda o: jobs(o).running(), len),
    steps(put, lambda w: jobs(w.mine).obtain(**w.leased)),
)
for suffix, setup in (("", put), (", after a wait", put_soon)):
    row(
        f"Queue.obtain{suffix}",
        lambda w: jobs(w.mine).obtain(**w.options),
        running,
        setup,
        **ACQUIRES,
        check=not_buried,
    )
    row(
        f"Queue.obtain(request_key=){suffix}",
        lambda w: jobs(w.mine).obtain(request_key="k", **w.options),
        running,
        setup,
        kind="acquire",
        leases=LEASED,
        check=not_buried,
        next_user=keyed_job,
    )
row(
    "Cluster.wait_any(queue)",
    lambda w: w.mine.wait_any(jobs(w.mine), w.mine.latch("s", count=1), **w.timed),
    running,
    put_soon,
    kind="acquire",
    check=not_buried,
)
row("Queue.get", lambda w: jobs(w.mine).get(**w.timed), finished, put, check=not_buried)
row("Task.release", lambda w: w.subject.release(), finished, own_job, leases=BOTH)
row(
    "Task.fail",
    lambda w: w.subject.fail(is_hopeless=True, reason="my reason"),
    failed_with_reason,
    own_job,
    leases=BOTH,
)
row(
    "Task.put_back",
    lambda w: w.subject.put_back(),
    read(lambda o: jobs(o).next(), len),
    own_job,
    leases=BOTH,
)
row(
    "Task.release in a transaction",
    lambda w: commit(w, (w.subject.release,), (w.mine.counter("n").add, 1)),
    count,
    own_job,
    leases=BOTH,
)


async def rival_job(w):
    await put(w)
    return (await jobs(w.other).obtain()).id


async def dead_letter(w):
    await put(w)
    task = await jobs(w.other).obtain()
    await task.fail()
    return task.id


async def put_large_soon(w):
    w.soon(lambda: jobs(w.other).put(bytes(3000)))  # its value is fetched separately


async def work_once(w):
    async with jobs(w.mine).worker(nothing):
        await asyncio.sleep(0.1)


ready = read(lambda o: jobs(o).next(), len)
row(
    "Task.put_back(request_key=)",
    lambda w: w.subject.put_back(),
    ready,
    steps(put, lambda w: keyed_job(w.mine, **w.leased)),
    leases=LEASED,
    next_user=keyed_job,
)
row(
    "Task.release(request_key=)",
    lambda w: w.subject.release(),
    finished,
    steps(put, lambda w: keyed_job(w.mine, **w.leased)),
    leases=LEASED,
)
row(
    "Queue.obtain of a large job",
    lambda w: jobs(w.mine).obtain(**w.options),
    running,
    put_large_soon,
    kind="acquire",
    leases=LEASED,
)
row("Queue.worker", work_once, running, put, kind="block")
row("Queue.discard", lambda w: jobs(w.mine).discard(w.subject, **w.timed), finished, put)
row("Queue.retry", lambda w: jobs(w.mine).retry(w.subject, **w.timed), ready, dead_letter)
row(
    "QueueOperator.revoke",
    lambda w: jobs(w.mine).revoke(w.subject, **w.timed),
    undone(running),
    rival_job,
)
row("Queue.put(unique=)", lambda w: jobs(w.mine).put(1, unique="u", expires=9999, **w.timed), ready)
row("Queue.put(keep_result=)", lambda w: jobs(w.mine).put(1, keep_result=9999, **w.timed), ready)


async def own_job_with_result(w):
    w.job = await jobs(w.other).put("job", keep_result=9999)
    task = await jobs(w.mine).obtain(**w.leased)
    task.set_result("done")
    return task


async def has_result(w):
    if not await finished(w):
        return False
    assert await jobs(w.other).result(w.job, timeout=0) == "done"
    return True


row(
    "Task.release with a result",
    lambda w: w.subject.release(),
    has_result,
    own_job_with_result,
    leases=BOTH,
)


def pause_rows(owner, proxy_of, state_of):
    is_paused = read(lambda o: state_of(proxy_of(o)), lambda found: found.paused)
    row(f"{owner}.pause", lambda w: proxy_of(w.mine).pause(**w.timed), is_paused)
    row(
        f"{owner}.resume",
        lambda w: proxy_of(w.mine).resume(**w.timed),
        undone(is_paused),
        lambda w: proxy_of(w.other).pause(),
    )


pause_rows("QueueOperator", jobs, folkmoot.Queue.status)

# Schedule and cursor


async def one_occurrence(w):
    ran = asyncio.Event()

    async def job(firing):
        w.ran.append(firing.due)
        ran.set()

    async with w.mine.schedule("r", every=20).worker(job):
        await ran.wait()


async def watch_schedule(w):
    w.ran, w.fired = [], set()

    async def poll():
        while True:
            w.fired.add((await w.other.schedule("r").describe()).fired)
            await asyncio.sleep(2)

    w.soon(poll)


async def ran_or_logged(w, said):
    if len(w.ran) > len(set(w.ran)):
        return "applied twice"
    return (
        "work dropped"
        if w.fired - {0, *w.ran} and not any("due at" in line for line in w.logged)
        else ""
    )


async def consume(w):
    async with w.mine.topic("r", count=9).cursor("c", since=0, auto_ack=False) as messages:
        message = await anext(messages)
        await commit(w, (message.ack,), (w.mine.counter("n").add, 1))


async def acknowledge(w):
    async with w.mine.topic("r", count=9).cursor("c", since=0, auto_ack=False) as messages:
        await (await anext(messages)).ack()


async def position(w):
    async with (
        asyncio.timeout(10),
        w.other.topic("r", count=9).cursor("c", since=0, auto_ack=False) as messages,
    ):
        return (await anext(messages)).value


async def position_agrees(w, said):
    return "" if await position(w) == await count(w) else "applied twice"


publish = steps(*(lambda w, n=n: w.other.topic("r", count=9).publish(n) for n in range(3)))
row(
    "Schedule.worker",
    one_occurrence,
    read(lambda o: o.schedule("r").describe(), lambda d: d.worker is not None),
    watch_schedule,
    kind="block",
    check=ran_or_logged,
)
row("Delivery.ack", acknowledge, position, publish)
row("Delivery.ack in a transaction", consume, count, publish, check=position_agrees)


async def fire_once(w):
    async with w.other.schedule("r", every=1).worker(nothing):
        await asyncio.sleep(1.5)


async def acknowledge_by_cursor(w):
    async with w.mine.topic("r", count=9).cursor("c", since=0, auto_ack=False) as messages:
        await messages.acknowledge((await anext(messages)).revision)


row("Consumer.acknowledge", acknowledge_by_cursor, position, publish)
row(
    "Schedule.forget",
    lambda w: w.mine.schedule("r").forget(**w.timed),
    read(lambda o: o.schedule("r").describe(), lambda found: not found.fired),
    fire_once,
)
pause_rows("Schedule", lambda cluster: cluster.schedule("r"), folkmoot.Schedule.describe)
row(
    "Schedule.run_now",
    lambda w: w.mine.schedule("r").run_now(**w.timed),
    read(lambda o: o.schedule("r").describe(), lambda found: found.requested),
)
row(
    "Topic.delete_cursor",
    lambda w: w.mine.topic("r", count=9).delete_cursor("c", **w.timed),
    read(lambda o: o.topic("r", count=9).describe(), lambda found: not found.cursors),
    steps(publish, position),
)

# Barriers: the effect is that the other party passes.


def barrier_rows(name, wait):
    async def arrives_first(w):
        w.tasks.append(asyncio.create_task(wait(w.other)))

    async def arrives_last(w):
        w.soon(lambda: wait(w.other))

    async def has_passed(w):
        return w.tasks[0].done()

    row(f"{name}, last", lambda w: wait(w.mine, **w.timed), has_passed, arrives_first)
    row(f"{name}, first", lambda w: wait(w.mine, **w.timed), has_passed, arrives_last)


barrier_rows("Barrier.wait", lambda c, **k: c.barrier("r", parties=2).wait(**k))
barrier_rows("DoubleBarrier.enter", lambda c, **k: c.double_barrier("r", parties=2).enter(**k))
row(
    "DoubleBarrier.leave",
    lambda w: w.mine.double_barrier("r", parties=1).leave(**w.timed),
    read(lambda o: o.double_barrier("r", parties=1).describe(), lambda d: 1 - d.inside),
    lambda w: w.mine.double_barrier("r", parties=1).enter(),
)

# Groups and registries


def entry_rows(name, update, entry, listing, change, is_changed):
    def obtain(cluster, lease):
        return entry(cluster, lease=lease).obtain()

    listed, own = read(listing, len), lambda w: entry(w.mine, **w.leased).obtain()
    # An interrupted `obtain()` for a lease may keep its entry, as its docstring says.
    row(
        f"EphemeralEntry.obtain in a {name}",
        lambda w: entry(w.mine, **w.options).obtain(),
        listed,
        kind="acquire",
    )
    row(
        f"EphemeralEntry.obtain in a {name}",
        lambda w: entry(w.mine, **w.options).obtain(),
        listed,
        leases=LEASED,
    )
    row(
        f"EphemeralEntry block in a {name}",
        lambda w: block(w, entry(w.mine, **w.options)),
        listed,
        kind="block",
        leases=BOTH,
        next_user=obtain,
    )
    row(update, change, read(listing, is_changed), own, leases=BOTH)
    row(
        f"EphemeralEntry.leave in a {name}",
        lambda w: w.subject.leave(**w.timed),
        read(listing, lambda found: not found),
        own,
        leases=BOTH,
        next_user=obtain,
    )


entry_rows(
    "group",
    "EphemeralEntry.update",
    lambda c, **k: c.group("r").join(1, **k),
    lambda o: o.group("r").members(),
    lambda w: w.subject.update(2, **w.timed),
    lambda found: 2 in found.values(),
)
entry_rows(
    "registry",
    "Registration.set_healthy",
    lambda c, **k: c.registry("r").register("s", "a:1", **k),
    lambda o: o.registry("r").instances("s", unhealthy=True),
    lambda w: w.subject.set_healthy(False, **w.timed),
    lambda found: any(not one.is_healthy for one in found),
)


async def listen(w):
    w.received = []

    async def receive():
        async with w.other.group("r").join(0, name="other") as me, me.messages() as inbox:
            async for message in inbox:
                w.received.append(message)

    w.tasks.append(asyncio.create_task(receive()))
    return await w.mine.group("r").join(1).obtain()


async def received(w):
    return len(w.received)


row("Group.send", lambda w: w.mine.group("r").send(1, "other", **w.timed), received, listen)
row("Membership.send", lambda w: w.subject.send(1, "other", **w.timed), received, listen)
row(
    "Registration.set_metadata",
    lambda w: w.subject.set_metadata({"zone": 1}, **w.timed),
    read(
        lambda o: o.registry("r").instances("s"), lambda found: any(one.metadata for one in found)
    ),
    lambda w: w.mine.registry("r").register("s", "a:1").obtain(),
)

# Leases and hand-over


async def hand_over(w):
    async with w.mine.hand_over(within=100) as w.offer:
        pass


async def inherited(w):
    w.names = getattr(w, "names", []) or (
        await w.other.take_over(w.offer) if hasattr(w, "offer") else []
    )
    return len(w.names)


async def make_offer(w):
    async with folkmoot.open(w.simulation.url) as old:
        await old.lock("r").acquire()
        async with old.hand_over(within=100) as w.offer:
            pass


async def offer_used(w):
    return 1 - await inherited(w)


async def revoke_while_renewing(w):
    w.simulation._network.delay(
        "caller", f"node-{w.simulation.leader}", 0.05
    )  # two separate replies
    w.tasks.append(asyncio.create_task(w.lease.renew()))
    await asyncio.sleep(0.03)
    await w.lease.revoke(**w.timed)


async def untracked_lock(w):
    await own_lock(w)


revoked = read(lambda o: o.leases(), lambda found: not found)
row("Cluster.lease", lambda w: w.mine.lease(600, **w.timed), read(lambda o: o.leases(), len))
row(
    "Cluster.revoke_lease",
    lambda w: w.mine.revoke_lease(w.subject.number, **w.timed),
    revoked,
    lambda w: w.other.lease(600),
)
row(
    "Lease.renew",
    lambda w: w.lease.renew(6000, **w.timed),
    read(lambda o: o.leases(), lambda found: found[0].remaining > 700),
    own_lock,
    leases=LEASED,
)
row("Lease.revoke", lambda w: w.lease.revoke(**w.timed), revoked, own_lock, leases=LEASED)
row("Lease.revoke, during a renewal", revoke_while_renewing, revoked, leases=LEASED)
row("Lease block", lambda w: block(w, w.lease), revoked, own_lock, leases=LEASED)
row("Cluster.hand_over", hand_over, inherited, untracked_lock)
row("Cluster.take_over", lambda w: w.mine.take_over(w.offer, **w.timed), offer_used, make_offer)

# Import, as the command runs it. Running it again must finish it, and duplicate nothing.

EXPORT = b"""{"folkmoot_export": 1}
{"resource": "m", "type": "map", "codec": "json"}
{"key": "a", "value": 1}
{"resource": "l", "type": "list", "codec": "json"}
{"value": 1}
{"end": true}
"""


async def load(cluster, timeout=None):
    with open_spool() as spool:
        job = Import(spool, print, replaces=True)
        job.read_export(Source(io.BytesIO(EXPORT), int))
        try:
            await job.write(cluster, timeout or 60, int)
        except folkmoot.FolkmootError as error:
            error.applied = "maybe" if job.has_written else error.applied
            raise


async def imported(w):
    return (await w.other.map("m").size() + await w.other.list("l").size()) / 2


async def repeats_cleanly(w, said):
    await load(w.other)
    return "" if await imported(w) == 1 else "applied twice"


row("import", lambda w: load(w.mine, **w.timed), imported, check=repeats_cleanly)

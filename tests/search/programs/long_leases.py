"""A step whose lease outlasts any outage, so that its expiry cannot hide a mistake.

Afterwards the operator inspects the lease, sometimes becomes its next user, and only then revokes
it.
"""

import asyncio
from contextlib import suppress
from functools import partial

import anyio

import folkmoot
from tests.search.programs.plan import OUTAGES, SESSION_S
from tests.search.programs.world import LOSSES, OPTIONS, WHOLE

TTL_S = 30 * SESSION_S
WAYS = (
    ("lock", "a", "acquire", {}, WHOLE),
    ("read_write_lock", "", "acquire_write", {}, WHOLE),
    ("semaphore", "", "acquire", {"request_key": "k"}, 1),
    ("semaphore", "", "acquire", {}, 1),
)


async def long_lease(turn):
    kind, suffix, method, options, part = turn.random.choice(WAYS)
    proxy, is_denied = turn.proxy(kind, suffix), False
    lease = await turn.cluster.lease(TTL_S, label="long")
    sessions = turn.cluster.client.session_id, turn.cluster.client.sessions_lost
    is_over = asyncio.Event()

    async def inspect():
        while not (is_over.is_set() or turn.user.process.is_killed):
            with anyio.move_on_after(1):
                await is_over.wait()
        theirs = getattr(turn.world.operator.cluster, kind)(kind + suffix, **OPTIONS.get(kind, {}))
        acquire = partial(getattr(theirs, method), **options)
        await _inspect(turn, lease, theirs, acquire, sessions, is_denied)

    turn.world.follow_up(inspect)
    try:
        timeout = turn.timeout()
        if timeout and turn.plan.has(OUTAGES) and turn.chance():
            timeout, turn.due = timeout + 1.2 * SESSION_S, turn.due + 1.2 * SESSION_S
        try:
            grant = await getattr(proxy, method)(lease=lease, timeout=timeout, **options)
        except folkmoot.FolkmootError as error:
            is_denied = error.applied == "no"
            raise
        async with grant:
            await _use(turn, proxy.name, grant, part)
    finally:
        is_over.set()


async def _use(turn, name, grant, part):
    world = turn.world
    with world.holding(turn.user, name, grant, part):
        await turn.work()
    if turn.chance():
        return
    turn.excused += LOSSES
    mark = f"{name} {grant.token}"
    with suppress(folkmoot.FolkmootError):
        async with turn.cluster.transaction(timeout=turn.timeout()) as transaction:
            transaction.do(grant.release)
            marks = turn.cluster.map("released")
            condition = turn.random.choice(({}, {}, {"if_version": 1}))
            transaction.do(marks.set, mark, 1, **condition)
    if grant.held:
        world.follow_up(partial(_demand_no_commit, turn, mark))
        await turn.work()


async def _demand_no_commit(turn, mark):
    is_committed = await turn.world.operator.cluster.map("released").contains(mark)
    turn.demand(not is_committed, f"{mark} counted as held after a transaction had released it")


async def _inspect(turn, lease, proxy, acquire, sessions, is_denied):
    operator, client, later = turn.world.operator.cluster, turn.cluster.client, None
    if is_denied:
        turn.demand(not await _has_claim(proxy, lease), f'{lease} has {proxy} after a "no"')
    with suppress(folkmoot.FolkmootError):
        if not client.session_id and client.sessions_lost == sessions[1] + 1 and turn.chance():
            # Until its session has ended, the original release can still arrive.
            await operator.client.directory.command("end_session", sessions[0])
            same = await operator.find_lease(lease.id)
            later = False  # a failed attempt can leave a shared grant, too
            later = await acquire(lease=same, timeout=0)
    while not turn.user.is_ending and not await _has_caught_up(client):  # noqa: ASYNC110
        await asyncio.sleep(0.1)
    if later and not turn.plan.has("delete", "evict"):
        turn.world.counts["next users of a lease"] += 1
        turn.demand(await _has_claim(proxy, lease), f"a late release has ended {later}")
    elif later is None and not turn.user.is_ending:
        turn.demand(not await _has_claim(proxy, lease), f"{lease} is left with {proxy}")
    await _revoke(operator, lease.number)


async def _has_caught_up(client):
    """Whether all commands that the client has issued so far are answered within a moment."""
    pipeline, lost = client.core.pipeline, client.sessions_lost
    pending = [*pipeline.in_flight, *pipeline.outbox.values()]
    with anyio.move_on_after(0.5):
        while not all(one.answered for one in pending):  # noqa: ASYNC110
            await asyncio.sleep(0.005)
        return client.sessions_lost == lost
    return False


async def _has_claim(proxy, lease):
    with suppress(folkmoot.ResourceDeleted):
        found = await proxy.describe()
        holders = found.holders if hasattr(found, "holders") else [found.holder]
        return any(one and one.session == lease.number for one in (*holders, *found.waiters))
    return False


async def _revoke(cluster, number):
    while True:
        with suppress(folkmoot.OutcomeUnknown, folkmoot.SessionExpired):
            return await cluster.revoke_lease(number)


async def revoke_long_leases(cluster):
    """Revoke the leases whose creation was not answered."""
    for lease in await cluster.leases():
        if lease.label == "long":
            await _revoke(cluster, lease.number)

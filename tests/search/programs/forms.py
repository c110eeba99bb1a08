"""A step that nests random forms of holding, whose cleanup a close or hand-over must await.

Each level has its own resources, and nests take the levels in order, so they cannot deadlock.
"""

import asyncio
from contextlib import contextmanager, suppress
from functools import partial

import anyio

import folkmoot
from tests.search.programs.world import LOSSES, WHOLE

LEVELS = "123"


async def section(turn, name, grant, inner):
    with turn.world.holding(turn.user, name, grant, WHOLE) as holder:
        turn.nest.append(holder)
        await with_cleanup(turn, grant, inner)


async def with_cleanup(turn, grant, inner):
    turn.user.sections += 1
    try:
        try:
            await inner()
        finally:
            if turn.user.is_ending and turn.plan.is_orderly and not turn.user.process.is_killed:
                with anyio.CancelScope(shield=True):
                    await final_write(turn, grant)
    finally:
        turn.user.sections -= 1


async def final_write(turn, grant):
    await asyncio.sleep(turn.moment())
    try:
        await turn.proxy("value").set(0, fence=grant)
    except folkmoot.FolkmootError as error:
        turn.demand(False, f"the final write under {grant} raised {error!r}")
    turn.world.counts["final writes"] += 1


@contextmanager
def unwinding_on_error(turn):
    """Surround a wait inside a block. If it fails, the sections around it only leave blocks."""
    around = list(turn.nest)
    try:
        yield
    except BaseException:
        for holder in around:
            holder.is_unwinding = True
        raise


async def block(turn, level, inner, **options):
    lock = turn.proxy("lock", level)
    async with lock.hold(**options) as grant:
        await section(turn, lock.name, grant, inner)


async def bare(turn, level, inner):
    grant = await turn.proxy("lock", level).acquire()
    try:
        await inner()
    finally:
        with suppress(folkmoot.NotHeld):  # it would replace a cancellation
            await grant.release()


async def decorator(turn, level, inner):
    await turn.cluster.exclusive(f"lock{level}")(with_cleanup)(turn, None, inner)


async def lease(turn, level, inner):
    async with await turn.cluster.lease(1) as owner:
        with unwinding_on_error(turn):
            await with_cleanup(turn, None, partial(block, turn, level, inner, lease=owner))


async def run(turn, level, inner):
    election = turn.proxy("election", level)
    await election.run(lambda term: section(turn, election.name, term, inner))


async def campaign(turn, level, inner):
    election, done, errors = turn.proxy("election", level), asyncio.Event(), []

    async def on_elected(term):
        try:
            await section(turn, election.name, term, inner)
        except folkmoot.FolkmootError as error:
            errors.append(error)
        finally:
            done.set()

    async def on_lost(term):
        await with_cleanup(turn, term, done.wait)

    async with election.campaign(on_elected=on_elected, on_lost=on_lost) as candidate:
        with unwinding_on_error(turn):
            await candidate.wait_elected()
        await done.wait()
    if errors:
        raise errors[0]


async def job(turn, level, inner):
    queue = turn.proxy("queue", level)
    await queue.put(turn.world.number())
    if turn.plan.has("delete"):
        turn.excused.append(folkmoot.TaskTimeout)
    async with queue.take(timeout=1 if turn.plan.has("delete") else None) as task:
        await section(turn, f"job {task.value}", task, inner)


FORMS = block, bare, decorator, lease, run, campaign, job


async def last_statement(turn, inner):
    try:
        await inner()
    finally:
        for holder in turn.nest:
            holder.is_unwinding = True


async def nested_forms(turn):
    inner = turn.work
    for level in sorted(turn.random.sample(LEVELS, turn.random.randint(1, 3)), reverse=True):
        form = turn.random.choice(FORMS)
        if form is campaign and (turn.plan.low_limits or turn.plan.has("delete")):
            form = run  # a campaign retries at a limit forever, and logs a deletion as an error
        turn.world.tell(f"{turn.user.process.name} plans {form.__name__} at level {level}")
        if form is lease and not turn.plan.is_orderly:  # renewals may be refused
            turn.excused += LOSSES
        inner = partial(form, turn, level, partial(last_statement, turn, inner))
    await inner()

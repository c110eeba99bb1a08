"""Random async bodies: how they are made, shrunk and printed.

A body is a tuple of statements. A statement's path is `(index, part, index, part, ..., index)`.
"""

from random import Random
from textwrap import indent
from typing import NamedTuple

TICK = 1 / 16  # exact in binary, so that timers coincide
LONG = 112  # ticks; more than the five seconds of cleanup

LEAVES = {
    "sleep": "await asyncio.sleep({s})",
    "call": "await counter.add(1)",
    "anyio_lock": "await anyio.Lock().acquire()",
    "polling": "for _ in range(8):\n"
    "    await anyio.lowlevel.checkpoint_if_cancelled()\n"
    "    with anyio.CancelScope(shield=True):\n"
    "        await asyncio.sleep(TICK / 2)",
    "failed_group": "async with ignoring(ExceptionGroup), asyncio.TaskGroup() as {g}:\n"
    "    {g}.create_task(fail())",
    "wait_any": "with suppress(folkmoot.OperationTimeout):\n"
    "    await cluster.wait_any(empty_queue, timeout={s})",
    "thread": "await in_thread({s})",
    "checking_thread": "await in_thread({s}, then=anyio.from_thread.check_cancelled)",
}
THREADS = ("thread", "checking_thread")
_DEF = "async def {f}(_=None):\n{0}\n"
_GROUP = _DEF + "async with anyio.create_task_group() as {g}:\n    {g}.start_soon({f})\n{1}"
BLOCKS = {
    "finally": "try:\n{0}\nfinally:\n{1}",
    "anyio_group": _GROUP,
    "anyio_race": _GROUP + "\n    {g}.cancel_scope.cancel()",
    "scope": "with anyio.CancelScope():\n{0}",
    "shield": "with anyio.CancelScope(shield=True):\n{0}",
    "move_on": "with anyio.move_on_after({s}):\n{0}",
    "fail_after": "with suppress(TimeoutError), anyio.fail_after({s}):\n{0}",
    "asyncio_group": _DEF + "async with asyncio.TaskGroup() as {g}:\n"
    "    {g}.create_task({f}())\n{1}",
    "timeout": "async with ignoring(TimeoutError), asyncio.timeout({s}):\n{0}",
    "wait_for": _DEF + "with suppress(TimeoutError):\n    await asyncio.wait_for({f}(), {s})",
    "gather": _DEF + "async def {g}():\n{1}\nawait asyncio.gather({f}(), {g}())",
    "asyncio_shield": _DEF + "await asyncio.shield({f}())",
    "lock": "async with new_lock():\n{0}",
    "lock_ttl": "async with ignoring(folkmoot.LockLost), new_lock().hold(ttl={s}):\n{0}",
    "on_change": _DEF + "async with one_key.on_change({f}, initial=True):\n{1}",
    "worker": _DEF + "async with (await new_queue()).worker({f}, grace=0):\n{1}",
    "campaign": _DEF + "async with new_election().campaign(on_elected={f}):\n{1}",
    "take": "async with (await new_queue({path})).take():\n{0}",
    "swallow": "with suppress(asyncio.CancelledError):\n{0}",
}
TIMERS = {"move_on", "fail_after", "timeout", "wait_for", "lock_ttl"}
_LEAVES = [*LEAVES, *["sleep"] * 8]
_BLOCKS = [*BLOCKS, *["finally"] * 4, *["anyio_group"] * 2, "shield", "shield", "move_on"]
_BLOCKS.remove("swallow")  # only in a child's job, because a block that swallows its stop goes on
_BLOCKS += ["on_change", "on_change", "long_cleanup", "slow_callback", "slow_callback"]
_BLOCKS += ["child_job", "child_job"]


class Statement(NamedTuple):
    kind: str
    ticks: int = 0
    parts: tuple = ()


def block(kind: str, *parts: tuple) -> tuple:
    """Return a body of one block."""
    return (Statement(kind, 0, parts),)


def make(random: Random, depth: int, blocks: list | None = None) -> tuple:
    """Return a body. Each uses only a few kinds of block, so that they often meet."""
    blocks = blocks or random.sample(_BLOCKS, random.choice((2, 3, 4, 6)))

    def long_wait(*kinds):
        return (Statement(random.choice(kinds), random.choice((LONG // 4, LONG // 2, LONG))),)

    def other_part():
        return make(random, random.randrange(depth), blocks)

    def statement():
        if depth == 0 or random.random() < 0.25:
            ticks = LONG if random.random() < 0.02 else random.choice((0, 1, 2, 2, 3, 4, 4))
            return Statement(random.choice(_LEAVES), ticks)
        kind = random.choice(blocks)
        parts = [make(random, depth - 1, blocks)]
        if kind == "long_cleanup":
            cleanup = random.choice((block("shield", long_wait("sleep")), long_wait("sleep")))
            return Statement("finally", 0, (*parts, cleanup))
        if kind == "slow_callback":
            call = block("finally", *parts, long_wait("sleep", "sleep", "thread"))
            return Statement("on_change", 0, (call, other_part()))
        if kind == "child_job":
            job = block("take", random.choice((block("swallow", *parts), *parts)))
            parent = random.choice(("asyncio_group", "asyncio_group", "gather"))
            return Statement(parent, 0, (job, other_part()))
        if "{1}" in BLOCKS[kind]:
            parts.append(other_part())
        return Statement(kind, random.randint(1, 4) * (kind in TIMERS), tuple(parts))

    return tuple(statement() for _ in range(random.choice((1, 1, 1, 2))))


def smaller(body: tuple):
    """Yield the bodies that are one step simpler."""
    for index, one in enumerate(body):
        options = [(), *one.parts]
        if one.kind != "sleep":
            options.append((Statement("sleep", 4),))
        if one.ticks > 1:
            options.append((one._replace(ticks=min(one.ticks - 1, 4)),))
        for at, part in enumerate(one.parts):
            parts = ((*one.parts[:at], less, *one.parts[at + 1 :]) for less in smaller(part))
            options += [(one._replace(parts=fewer),) for fewer in parts]
        for option in options:
            yield body[:index] + option + body[index + 1 :]


def source(body: tuple, *, probes: bool, path: tuple = ()) -> str:
    """Return the indented Python text of a body."""
    lines = []
    for index, one in enumerate(body):
        here = (*path, index)
        name = "".join(map(str, here))
        parts = [source(part, probes=probes, path=(*here, at)) for at, part in enumerate(one.parts)]
        form = (LEAVES | BLOCKS)[one.kind]
        text = form.format(*parts, s=one.ticks * TICK, f=f"f{name}", g=f"g{name}", path=here)
        lines.append(f"with probe({here}):\n{indent(text, '    ')}" if probes else text)
    return indent("\n".join(lines) or "pass", "    ")


def lineage(body: tuple, path: tuple) -> list:
    """Return `(path, statement, part)` for the blocks around a statement, and then for itself."""
    found = []
    for at in range(0, len(path), 2):
        one, part = body[path[at]], path[at + 1] if at + 1 < len(path) else None
        found.append((path[: at + 1], one, part))
        body = () if part is None else one.parts[part]
    return found

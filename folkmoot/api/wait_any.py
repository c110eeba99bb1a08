"""`Cluster.wait_any`, which waits for the first of several alternatives.

Each alternative runs its proxy's ordinary waiting method in its own task. Their requests are marked
as one *choice*, of which the cluster fulfils at most one (`core/protocol/choice.py`). A lock that
does not win is therefore not held even briefly. Once one task has a result, the others are
cancelled, which withdraws their requests.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from inspect import signature
from typing import TYPE_CHECKING, Any

import anyio
import attrs

from folkmoot.client.deadline import Deadline
from folkmoot.client.resource import Undo
from folkmoot.core import lazy_attrs
from folkmoot.core.errors import (
    GrantLost,
    LimitExceeded,
    NotHeld,
    OperationTimeout,
    UsageError,
    WouldBlock,
)
from folkmoot.core.protocol.choice import CHOICE, CHOICES_MAX, NUMBER_BITS
from folkmoot.core.types import Duration
from folkmoot.primitives.base.proxy import Proxy
from folkmoot.primitives.grants.confirmation import WaitDropped
from folkmoot.primitives.grants.guarded_grant import Grant
from folkmoot.runtime.backend import ON_BEHALF_OF, caller

if TYPE_CHECKING:
    from anyio.abc import TaskGroup

    from folkmoot.client.client import Client

Wait = Callable[..., Any]
"""A proxy's waiting method, with every argument bound except `timeout`."""


@lazy_attrs.frozen
class _Alternative:
    """One alternative of `wait_any`: a proxy and the method with which to wait on it."""

    proxy: Proxy
    wait: Wait
    end: Callable[[Any], Awaitable[Any]] | None = None
    """A final step that runs only for the winner, such as the acknowledgement in `Queue.get`."""

    @classmethod
    def to(cls, what: Proxy | Wait, client: Client) -> _Alternative:
        """Resolve an argument of `wait_any`. Raises UsageError if it cannot be waited for."""
        function: Any = what.func if isinstance(what, partial) else what
        proxy = what if isinstance(what, Proxy) else getattr(function, "__self__", None)
        if not isinstance(proxy, Proxy):
            raise UsageError(
                f"wait_any({what!r}): pass primitives or their methods: wait_any(lock, latch.wait)"
            )
        if proxy._client is not client:  # noqa: SLF001  # every proxy has this member
            raise UsageError(f"wait_any({what!r}): this belongs to another cluster object")
        names, more = proxy._waits_by, proxy._ends_with  # noqa: SLF001  # every proxy has these
        name = next(iter(names), "") if isinstance(what, Proxy) else function.__name__
        if name not in names:
            known = (
                ", ".join(f"{type(proxy).__name__}.{one}" for one in names) or "other primitives"
            )
            raise UsageError(f"wait_any({what!r}): only {known} can be waited for")
        if isinstance(what, partial) and "timeout" in what.keywords:
            raise UsageError(f"wait_any({what!r}): pass one timeout for all to wait_any")
        wait: Wait = getattr(proxy, name) if isinstance(what, Proxy) else what
        try:
            signature(wait).bind(timeout=None)
        except TypeError as error:
            raise UsageError(
                f"wait_any({what!r}): {error}: pass it with functools.partial"
            ) from None
        if name in more:
            begin, end = more[name]
            return cls(proxy, getattr(proxy, begin), getattr(proxy, end))
        return cls(proxy, wait)


def _check_distinct(ways: Sequence[_Alternative]) -> None:
    """Raise UsageError if two alternatives claim one resource, since one could block the other."""
    claimed = [way.proxy for way in ways if hasattr(way.proxy, "_words")]
    counts = Counter((type(proxy), proxy.name) for proxy in claimed)
    for proxy in claimed:
        if counts[type(proxy), proxy.name] > 1:
            raise UsageError(f"wait_any(): {proxy!r} twice: one claim would wait for the other")


@lazy_attrs.define
class _Race:
    """Runs the alternatives of one `wait_any` call concurrently, and records the outcome.

    - At most one result becomes `first`. A grant that arrives after it is put back.
    """

    waits: Sequence[Wait]
    timeout: Duration | None
    tasks: TaskGroup = attrs.field(init=False)
    first: tuple[int, Any] | None = None
    error: Exception | None = None
    left: int = 0
    """The number of alternatives that have not timed out."""
    scopes: list[anyio.CancelScope] = attrs.field(factory=list)
    """A cancel scope for each alternative, so that its task returns normally when it loses.

    A task that ended as cancelled would keep its proxy alive in a reference cycle.
    """

    def begin(self, position: int = 0) -> None:
        """Start the alternative at `position`. Each one starts the next, to keep their order."""
        if position < len(self.waits):
            self.tasks.start_soon(self._run, position)

    async def _run(self, position: int) -> None:
        with self.scopes[position]:
            await self._wait(position)

    async def _wait(self, position: int) -> None:
        self.begin(position + 1)  # the next task runs only after this one has issued its request
        try:
            found = await self.waits[position](timeout=self.timeout)
        except (OperationTimeout, WouldBlock):
            self.left -= 1
            if self.left:
                return
        except Exception as error:  # noqa: BLE001  # `_choose` raises it
            self.error = self.error or error
        else:
            if self.first is not None:
                await _put_back(found)
                return
            self.first = position, found
        for scope in self.scopes:
            scope.cancel()


async def wait_any(
    client: Client, what: Sequence[Proxy | Wait], timeout: Duration | None
) -> tuple[int, Any]:
    """Wait for the first alternative in `what`, and return its position and result."""
    ways = [_Alternative.to(one, client) for one in what]
    if not ways:
        raise UsageError("wait_any(): there is nothing to wait for")
    _check_distinct(ways)
    left, wait = Deadline(timeout), timeout
    while True:
        try:
            found = await _choose(client, ways, wait)
        # The cluster took back the winning grant before this client received it, so wait again.
        except WaitDropped:
            wait = left.seconds()
            continue
        if found is None:
            raise OperationTimeout(f"wait_any(): none of {len(ways)} was ready within {timeout=}")
        return found


async def _choose(
    client: Client, ways: Sequence[_Alternative], timeout: Duration | None
) -> tuple[int, Any] | None:
    """Race the alternatives once. Return the winner's position and result, or None on timeout."""
    if len(client.open_choices) >= CHOICES_MAX:
        raise LimitExceeded(
            f"wait_any(): {CHOICES_MAX} calls of this cluster object are waiting already, the "
            "limit: let fewer tasks wait at a time, or open another one"
        )
    choice = next(number for number in client.numbers if number not in client.open_choices)
    client.open_choices.add(choice)
    who, chosen = ON_BEHALF_OF.set(caller()), CHOICE.set(choice << NUMBER_BITS)
    scopes = [anyio.CancelScope() for _ in ways]
    race = _Race([way.wait for way in ways], timeout, left=len(ways), scopes=scopes)
    try:
        async with anyio.create_task_group() as race.tasks:
            race.begin()
    except BaseException:
        if race.first is not None:
            await _put_back(race.first[1])
        raise
    finally:
        CHOICE.reset(chosen)
        ON_BEHALF_OF.reset(who)
        client.open_choices.remove(choice)
        # Let the cluster forget which alternative has won. A session's commands are applied in
        # order, so the losing requests are withdrawn before that, and cannot be granted.
        Undo(client.directory, "choice_over", (choice,), None).issue()
    if race.error is not None:
        if race.first is not None:
            await _put_back(race.first[1])
        raise race.error
    if race.first is not None:
        position, found = race.first
        end = ways[position].end
        return position, found if end is None else await end(found)
    return None


async def _put_back(found: object) -> None:
    """If a result that the caller will not receive is a grant, release it or requeue its job."""
    if isinstance(found, Grant):
        with suppress(GrantLost, NotHeld):
            await found.put_back()

"""A pool of named slots, built on locks. `_slot_request.py` has the protocol.

Guarantees:

* A slot has at most one holder, whatever lists the clients pass, because each slot is a lock.
* A request gets all of its slots or, on an error, keeps none.
* Requests that list the same slot get it in order of arrival, and so with increasing tokens.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from contextlib import AsyncExitStack
from functools import partial
from itertools import islice
from types import TracebackType
from typing import TYPE_CHECKING, Any, Generic, Self, TypeVar, Unpack, cast

import anyio

from folkmoot.client.session.resources import check_name
from folkmoot.core import lazy_attrs
from folkmoot.core.diagnostics.usage_hints import refuses_with
from folkmoot.core.errors import LimitExceeded, PermissionDenied, ResourceDeleted, UsageError
from folkmoot.core.protocol.joint_fence import GRANTS_MAX, JOINT_FENCE_LEVEL, JointFence
from folkmoot.core.public_names import publish
from folkmoot.core.types import Duration, integer, plain_scalar
from folkmoot.primitives.base.grant_proxy import Party
from folkmoot.primitives.base.options import ReadOptions, time_to_live
from folkmoot.primitives.base.proxy import Proxy
from folkmoot.primitives.grants.claim import Claim
from folkmoot.primitives.grants.guarded_grant import Grant, Guarded
from folkmoot.primitives.locking._slot_request import PoolLock, SlotRequest
from folkmoot.primitives.locking.lock import LockDescription

if TYPE_CHECKING:
    from folkmoot.client.client import Client, ResourceHandle

V = TypeVar("V")

SLOTS_MAX = 10_000
TURN_SUFFIX = "/turn"


@lazy_attrs.frozen
class PoolDescription(Generic[V]):
    """The holders of a pool's slots."""

    holders: Mapping[V, Party]
    """The holder of each slot that is taken, which may be a request that still waits for more."""
    free: tuple[V, ...]
    waiting: int
    """The length of the longest queue for a slot."""


class SlotGrant(Grant, Generic[V]):
    """The grant for one or more slots of a pool. It is lost if any of them is lost."""

    def __init__(self, claims: Mapping[V, Claim], token: int) -> None:
        self._parts = {slot: Grant(claim) for slot, claim in claims.items()}
        # The inherited methods act on the first slot.
        first, *self._others = self._parts.values()
        super().__init__(first._claim)  # noqa: SLF001
        self._token = token
        self._blocks = AsyncExitStack()

    @property
    def slots(self) -> tuple[V, ...]:
        """The slots, in the order of the pool's list."""
        return tuple(self._parts)

    @property
    def slot(self) -> V:
        """The only slot. Raises `UsageError` if there are several."""
        if self._others:
            raise UsageError(f"this grant has the slots {self.slots!r}: use `slots`, not `slot`")
        return self.slots[0]

    @property
    def token(self) -> int:
        """The fencing token. It is greater than that of every earlier grant of these slots."""
        return self._token

    @property
    def part(self) -> int:
        """The number of slots."""
        return len(self._parts)

    @property
    def fence(self) -> tuple[int, int]:
        """The value used for `fence=grant`: the resource ID and token of every slot's lock."""
        if self._others and self._claim.client.core.feature_level < JOINT_FENCE_LEVEL:
            raise UsageError(
                f"fencing by the slots {self.slots!r} needs feature level {JOINT_FENCE_LEVEL}: "
                "finish the upgrade, or write in a transaction with transaction.require(held)"
            )
        return JointFence.of(self.fences.values(), self._token)

    @property
    def fences(self) -> dict[V, tuple[int, int]]:
        """The value of `fence=` for each slot."""
        return {slot: one.fence for slot, one in self._parts.items()}

    @property
    def held(self) -> bool:
        """Whether every slot is still held. The non-raising form of `check()`."""
        return all(one.held for one in self._parts.values())

    def check(self) -> None:
        """Verify that every slot is still held. Does no I/O and is safe in any thread.

        Raises:
            LockLost: A slot was lost.
            NotHeld: The grant was released.
        """
        for one in self._parts.values():
            one.check()

    async def release(self) -> None:
        """Release all slots, even if the caller is cancelled. Idempotent.

        Raises:
            NotHeld: A slot was already lost. The others are released.
        """
        async with AsyncExitStack() as releases:
            for one in self._parts.values():
                releases.push_async_callback(one.release)

    async def __aenter__(self) -> Self:
        async with AsyncExitStack() as blocks:
            try:
                for one in self._parts.values():
                    await blocks.enter_async_context(one)
            except BaseException:
                for one in self._parts.values():
                    if not one._claim.guards:  # noqa: SLF001
                        one._claim.release_nowait()  # noqa: SLF001
                raise
            self._blocks = blocks.pop_all()
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> bool | None:
        return await self._blocks.__aexit__(kind, error, trace)

    @property
    def _subject(self) -> str:
        return ", ".join(one._subject for one in self._parts.values())  # noqa: SLF001


@refuses_with("async with pool.hold() as held:", and_async=True)
class Pool(Proxy, Generic[V]):
    """A pool of named slots, such as GPUs, ports or worker IDs, each with one holder at a time.

    Create one with `cluster.pool(name, slots)` and use `async with pool.hold() as held`. Requests
    that list the same slots are served in FIFO order. Tasks can share one object.

    The pool consists of the lock `NAME/turn`, and a lock `NAME/slots/SLOT` for each slot.
    """

    def __init__(self, turns: ResourceHandle, slots: tuple[V, ...]) -> None:
        super().__init__(turns)
        self._turns = PoolLock(turns)
        self._slots: tuple[Any, ...] = slots
        self._by_name = dict(zip(map(slot_name, slots), slots, strict=True))
        self._locks: dict[object, PoolLock] = {}
        longest = max(self._by_name, key=lambda text: len(text.encode()))
        check_name(self._name_of(longest), self._client.limits.name_bytes_max)

    @property
    def name(self) -> str:
        """The pool's name."""
        return self._resource.name.removesuffix(TURN_SUFFIX)

    @property
    def slots(self) -> tuple[V, ...]:
        """The slots that this object chooses from."""
        return self._slots

    def hold(
        self,
        count: int = 1,
        *,
        timeout: Duration | None = None,
        ttl: Duration | None = None,
        label: str = "",
    ) -> Guarded[SlotGrant[V]]:
        """Hold slots for the duration of an `async with` block.

        Entering waits until `count` slots are granted, and keeps none after an error. Leaving
        releases them. If any of them is lost, the block is cancelled.

        Args:
            count: Number of slots.
            timeout: Seconds to wait. `None` means no limit; 0 does not wait for other holders.
            ttl: Seconds after which the block is told to stop, unless `extend()` is called. The
                slots are released when the block ends, but within ten seconds. `None` is no limit.
            label: Text shown with this request in `describe()`.

        Returns:
            An async context manager that yields the grant, whose `slots` names the slots.

        Raises:
            LockTimeout: The timeout expired. The request is withdrawn.
            LockLost: A slot was lost before the block ended.
            LimitExceeded: `count` exceeds the number of slots, or 100.
            UsageError: The blocks around the call hold so many slots that too few remain.
            Deadlock: The call is inside a block of this pool, and would wait behind a request that
                waits for that block's slot.
        """
        request = partial(self._acquire, count, timeout, ttl, label)
        return Guarded(request, f"{self!r}.hold()")

    async def extend(
        self, grant: SlotGrant[V], ttl: Duration, *, timeout: Duration | None = None
    ) -> None:
        """Replace the TTL of a grant's slots.

        Args:
            grant: The grant.
            ttl: Seconds from now until the grant is revoked.
            timeout: Seconds to wait for each response. `None` uses `client.operation_timeout_s`.

        Raises:
            NotHeld: The grant is no longer held.
            LockLost: The client already knows that a slot was lost.
            UsageError: `ttl` is not positive, or the grant belongs to another pool.
        """
        given: object = grant  # callers may pass anything, despite the annotation
        if not isinstance(given, SlotGrant):
            raise UsageError(f"{grant!r} is not a grant of {self!r}: pass one that it returned")
        for slot, one in grant._parts.items():  # noqa: SLF001
            await self._lock_of(slot).extend(one, ttl, timeout=timeout)

    async def describe(self, **options: Unpack[ReadOptions]) -> PoolDescription[V]:
        """Return the holder of each listed slot. The slots are not read at a single instant."""
        self._client.check_alone(f"describing {self!r}")
        found: dict[object, LockDescription] = {}

        async def read(slot: object) -> None:
            found[slot] = await self._lock_of(slot).describe(**options)

        try:
            async with anyio.create_task_group() as tasks:
                for slot in self._slots:
                    tasks.start_soon(read, slot)
        except ExceptionGroup as errors:
            raise self._for_whole_pool(errors.exceptions[0]) from None
        locks = {slot: found[slot] for slot in self._slots}
        return PoolDescription(
            holders={slot: lock.holder for slot, lock in locks.items() if lock.holder},
            free=tuple(slot for slot, lock in locks.items() if not lock.holder),
            waiting=max(lock.waiting for lock in locks.values()),
        )

    async def _acquire(
        self, count: int, timeout: Duration | None, ttl: Duration | None, label: str
    ) -> SlotGrant[V]:
        count, most = integer(count, "count", 1), min(len(self._slots), GRANTS_MAX)
        if count > most:
            raise LimitExceeded(f"{self!r}.hold({count}): request at most {most} slots")
        enclosing = self._enclosing_slots()
        request = SlotRequest(
            title=f"the pool {self.name!r}",
            turns=self._turns,
            lock_of=self._lock_of,
            slots=[one for one in self._slots if one not in enclosing]
            if enclosing
            else self._slots,
            enclosing=enclosing,
            count=count,
            timeout=timeout,
            ttl_ms=time_to_live(ttl),
            label=label,
        )
        try:
            granted, token = await request.obtain()
        except (PermissionDenied, ResourceDeleted) as error:
            raise self._for_whole_pool(error) from None
        return SlotGrant(cast("Mapping[V, Claim]", granted), token)

    def _enclosing_slots(self) -> list[Any]:
        """Return the listed slots that the blocks around the caller hold."""
        claims = [one for one in self._client.enclosing_grants() if isinstance(one, Claim)]
        locks, prefix = sorted({claim.resource.name for claim in claims}), self._name_of("")
        names = [name.removeprefix(prefix) for name in locks if name.startswith(prefix)]
        return [self._by_name[name] for name in names if name in self._by_name]

    def _for_whole_pool(self, error: Exception) -> Exception:
        """Replace a remedy for one of the pool's locks with the remedy for the pool."""
        if isinstance(error, ResourceDeleted):
            text = f"a lock of the pool {self.name!r} was deleted: call cluster.pool() again"
            return ResourceDeleted(f"{text} for a new pool object", error.data)
        found = re.fullmatch(r"(.*`folkmoot access allow \S+) .+ (\w+`)", str(error))
        if not isinstance(error, PermissionDenied) or not found:
            return error
        return PermissionDenied(f"{found[1]} {self.name!r} {found[2]}", error.data)

    def _lock_of(self, slot: object) -> PoolLock:
        if slot not in self._locks:
            resource = cast("Client", self._client).resource(self._name_of(slot), "lock")
            self._locks[slot] = PoolLock(resource)
        return self._locks[slot]

    def _name_of(self, slot: object) -> str:
        return f"{self.name}/slots/{slot_name(slot)}"


def checked_slots(name: str, slots: Iterable[V]) -> tuple[V, ...]:
    """Return the `slots` argument of `Cluster.pool` as a tuple, or raise if it is invalid."""
    given: object = slots  # callers may pass anything, despite the annotation
    if isinstance(given, str | bytes) or not isinstance(given, Iterable):
        raise UsageError(
            f"pool({name!r}, {slots!r}): pass a collection of slots, such as ['a', 'b'] or range(4)"
        )
    found = tuple(islice(slots, SLOTS_MAX + 1))
    if not found:
        raise UsageError(f"pool({name!r}) has no slots: pass at least one")
    if len(found) > SLOTS_MAX:
        raise LimitExceeded(f"pool({name!r}) has more than {SLOTS_MAX} slots: pass fewer")
    names = set()
    for slot in found:
        if type(plain := plain_scalar(slot)) not in (str, int) or plain == "":
            raise UsageError(f"pool({name!r}): slot {slot!r} is not a non-empty string or integer")
        if (key := slot_name(slot)) in names:
            raise UsageError(f"pool({name!r}) lists slot {slot!r} twice: give each its own name")
        names.add(key)
    return found


def slot_name(slot: object) -> str:
    """Return the text that identifies a slot in every process."""
    return str(plain_scalar(slot))


publish(globals())

"""The methods of `Map` that write the result of a function: `modify` and `get_or_compute`."""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable
from enum import Enum
from typing import Generic, TypeVar

from folkmoot.client.deadline import LAST_ANSWER_S, Deadline, call_clock
from folkmoot.client.first_call import (
    checks_sizes,
)
from folkmoot.core.errors import (
    ConditionFailed,
    UsageError,
)
from folkmoot.core.types import Duration, integer
from folkmoot.primitives.base.options import (
    OMITTED,
    Fence,
    Timestamp,
    WriteOptions,
    time_to_live,
)
from folkmoot.primitives.maps._computing import Computation
from folkmoot.primitives.maps._modify_turns import back_off, turn
from folkmoot.primitives.maps.computing_machine import ComputingMachine
from folkmoot.primitives.maps.history_machine import HISTORY_TYPES
from folkmoot.primitives.maps.map_access import MapAccess
from folkmoot.primitives.maps.map_machine import (
    KEEP,
    VALUE_TOUCH_LEVEL,
    MapMachine,
)
from folkmoot.runtime.object_paths import ObjectEdit, objects_in

V = TypeVar("V")

MODIFY_ATTEMPTS = 100
"""The default number of attempts that `modify` makes while other clients keep changing the key."""


class Deletion(Enum):
    """The type of `DELETE`."""

    __module__ = "folkmoot.primitives.maps.map"  # where 0.10.0 looks for it in a pickle

    DELETE = 0


DELETE = Deletion.DELETE
"""Return this from the function passed to `modify()` to delete the key."""


class MapUpdates(MapAccess[V], Generic[V]):
    """The methods that `Map` inherits for updating a key with a function."""

    async def modify(
        self,
        key: str,
        function: Callable[[V | None], V | Deletion],
        *,
        ttl: Duration | None = None,
        expires_at: Timestamp | None = None,
        attempts: int = MODIFY_ATTEMPTS,
        fence: Fence | None = None,
        timeout: Duration | None = None,
        keep_unknown: bool = OMITTED,
    ) -> V | None:
        """Update a key with a function, retrying if another client writes it first.

        Calls from one client for the same key run one at a time. If the function raises, nothing is
        written. Each retry follows a short random delay.

        If the encoded value is unchanged, or the key is absent and the function returns `None`, the
        key keeps its version and watchers see nothing. `fence` is still checked, and an existing
        key still gets the new expiry.

        Stored fields that your class lacks are kept at any depth, unless the codec is a custom one.
        A list's elements keep theirs when they are edited in place or moved. Putting a new object,
        such as an edited copy, in the place of one that has such fields raises `UsageError`.

        Args:
            key: The key.
            function: Takes the current value or `None`, and returns the new value or `DELETE`. It
                can be called more than once.
            ttl: Seconds from this write until the key expires. `None` keeps the current expiry.
            expires_at: Expire at this Unix time or aware datetime instead. Downtime counts.
            attempts: Maximum number of attempts.
            fence: A grant that must still be held when the write is applied.
            timeout: Seconds allowed for all attempts. `None` means no limit.
            keep_unknown: `False` drops the stored fields that the value's class does not declare.

        Returns:
            The new value, or `None` if the key was deleted.

        Raises:
            ConditionFailed: Every attempt conflicted with another writer.
            UsageError: The function returned a coroutine, or returned `None` for a mutable value
                such as a list, or `modify()` was called in a transaction.
        """

        async def compute(value: V | None) -> V | Deletion:
            return function(value)

        return await self._modify(
            key, compute, attempts, fence, keep_unknown, ttl, expires_at, timeout=timeout
        )

    @checks_sizes
    async def _modify(
        self,
        key: str,
        compute: Callable[[V | None], Awaitable[V | Deletion]],
        attempts: int,
        fence: Fence | None,
        keep_unknown: bool,
        ttl: Duration | None,
        expires_at: Timestamp | None,
        *,
        timeout: Duration | None,
    ) -> V | None:
        """Implement `modify` with an async `compute` function.

        The blocking API uses `compute` to run the user's function in the caller's thread.
        """
        left = Deadline(timeout)
        attempts = integer(attempts, "attempts", 1)
        if keep_unknown is OMITTED:
            keep_unknown = self._values._codecs.is_built_in  # noqa: SLF001 - not public
        may_have_unknown = keep_unknown and self._values._codecs.is_typed  # noqa: SLF001
        key, ttl_ms = self._key(key), time_to_live(ttl, expires_at) or KEEP
        async with turn(self._resource, key, left):
            for failures in range(1, attempts + 1):
                begun = call_clock()()
                found, _ = await self._read(MapMachine.entry, key, timeout=left.seconds())
                stored, version = (None, 0) if found is None else found[:2]
                old = None if stored is None else self._values.decode(key, stored)
                before = objects_in(old) if may_have_unknown else []
                value = await compute(old)
                if value is None and _is_mutable(old):
                    what = "the function returned None: return the value, even if modified in place"
                    raise UsageError(f"{self!r}, key {key!r}: {what}")
                if inspect.iscoroutine(value):
                    value.close()
                    what = "the function is async: modify() needs a regular function"
                    raise UsageError(f"{self!r}, key {key!r}: {what}")
                rest = WriteOptions(fence=fence, timeout=left.seconds())
                try:
                    if isinstance(value, Deletion):
                        await self._change(MapMachine.delete, key, version, **rest)
                        return None
                    data = None
                    if stored is not None or value is not None:
                        data = self._values.encode(key, value)
                    if keep_unknown and stored is not None and data is not None:
                        edit = ObjectEdit(before, value)
                        data = self._values._keep_unknown(key, stored, data, edit)  # noqa: SLF001
                    await self._store(key, stored, version, data, ttl_ms, rest)
                except ConditionFailed:
                    await back_off(self._resource, failures, begun, left)
                else:
                    return value
        raise ConditionFailed(
            f"{self!r}, key {key!r}: other clients changed it on {attempts} attempts; "
            "hold a lock around the change"
        )

    async def _store(
        self,
        key: str,
        stored: bytes | None,
        version: int,
        data: bytes | None,
        ttl_ms: int,
        options: WriteOptions,
    ) -> None:
        """Send the least that turns `stored` into `data`. Both are None if the key stays absent.

        If that is nothing, `modify` has taken effect at its read, which is linearizable.
        """
        if data is not None and (data != stored or (ttl_ms != KEEP and not self._can_touch())):
            await self._change(MapMachine.set, key, data, ttl_ms, version, **options)
        elif data is not None and ttl_ms != KEEP:
            await self._change(MapMachine.folkmoot_touch_if, key, ttl_ms, version, None, **options)
        elif options["fence"] is not None:
            await self._write(MapMachine.check, key, version, **options)

    def _can_touch(self) -> bool:
        is_value = self._resource.type_name == "value"
        return not is_value or self._client.core.feature_level >= VALUE_TOUCH_LEVEL

    async def get_or_compute(
        self,
        key: str,
        function: Callable[[], Awaitable[V] | V],
        *,
        ttl: Duration | None = None,
        timeout: Duration | None = None,
    ) -> V:
        """Return a key's value. If the key is absent, compute the value once, and store it.

        Of all callers in all processes, one runs its function, and the others wait for the value.
        If the function raises, only its own caller gets the exception, and a waiter takes over. The
        same happens if that caller gives up or its process dies, but never because it is slow.

        If the key is written or deleted while the function runs, the result is returned to its own
        caller, but not stored. A caller that has waited for two computations without getting a
        value runs its own function, and that result is not stored either.

        Args:
            key: The key.
            function: Takes no arguments, and returns the value.
            ttl: Seconds from the write until the key expires. `None` means never.
            timeout: Seconds to wait for another caller's value. `None` means no limit. It does not
                interrupt this caller's function.

        Raises:
            OperationTimeout: The timeout expired. The message names the client that is computing.
        """

        async def compute() -> V:
            value = function()
            return await value if inspect.isawaitable(value) else value

        return await self._get_or_compute(key, function, compute, ttl, timeout=timeout)

    @checks_sizes
    async def _get_or_compute(
        self,
        key: str,
        function: object,
        compute: Callable[[], Awaitable[V]],
        ttl: Duration | None,
        *,
        timeout: Duration | None,
    ) -> V:
        """Implement `get_or_compute`. The blocking API runs `function` in the caller's thread."""
        if not callable(function):
            if inspect.iscoroutine(function):
                function.close()
            raise UsageError(
                f"{self!r}, key {key!r}: get_or_compute() takes a function, not a "
                f"{type(function).__name__}: write `lambda:` before the call"
            )
        if self._resource.type_name not in HISTORY_TYPES:
            raise UsageError(f"{self!r} has no get_or_compute(): use a map or a sorted map")
        self._client.check_alone(f"computing a value of {self!r}")
        key, ttl_ms, left = self._key(key), time_to_live(ttl, None), Deadline(timeout)

        async def encoded() -> bytes:
            return self._values.encode(key, await compute())

        async def store(request: int, data: bytes) -> None:
            with self._client.transactions.allowing_writes():
                await self._change(ComputingMachine.folkmoot_store, request, key, data, ttl_ms)

        computation = Computation(self._resource, key, left)
        while True:
            left_s = left.seconds()
            read_s = left_s if left_s is None else max(left_s, LAST_ANSWER_S)
            data, _ = await self._read(MapMachine.get, key, timeout=read_s)
            if data is None and await computation.take_turn():
                data = await computation.run(encoded, store)
            if data is not None:
                return self._values.decode(key, data)


def _is_mutable(value: object) -> bool:
    """Return whether a value can change in place: it is unhashable, or hashed by identity."""
    try:
        frozenset([value])  # also fails for a tuple or a frozen record that holds a list
    except TypeError:
        return True
    return value is not None and type(value).__hash__ is object.__hash__

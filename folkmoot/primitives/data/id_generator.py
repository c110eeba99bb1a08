"""IdGenerator: integer IDs that are unique across all clients.

A proxy reserves a block of IDs with one atomic addition, and returns them in increasing order. IDs
can have gaps, and are not ordered between proxies that cache blocks.

The state machine is in `id_generator_machine.py`.
"""

from __future__ import annotations

from functools import cached_property
from typing import TYPE_CHECKING, Any, Self, Unpack

import anyio

from folkmoot.client.deadline import Deadline
from folkmoot.core.errors import UsageError
from folkmoot.core.protocol.client_frames import REQUIRE
from folkmoot.core.public_names import publish
from folkmoot.core.types import integer
from folkmoot.primitives.base.direct_marks import direct
from folkmoot.primitives.base.options import ReadOptions, WriteOptions
from folkmoot.primitives.base.proxy import Proxy
from folkmoot.primitives.data.counter import Counter
from folkmoot.primitives.data.id_generator_machine import BLOCK_MAX

if TYPE_CHECKING:
    from folkmoot.client.client import ResourceHandle


class IdGenerator(Proxy):
    """A generator of integer IDs that are unique across all clients.

    Create one with `cluster.id_generator(name)` and keep the object: it caches a block of IDs and
    returns them in increasing order. Unused blocks, failed requests and restores from backup leave
    gaps.
    """

    def __init__(self, resource: ResourceHandle, *, block: int = 1) -> None:
        super().__init__(resource)
        self._counter = Counter(resource)
        self._block = integer(block, "block", 1)
        self._left = range(0)

    def __copy__(self) -> Self:
        copied = super().__copy__()
        copied._left = range(0)  # noqa: SLF001 - the reserved IDs stay with the original
        return copied

    @cached_property  # anyio binds a lock to the library that runs in the creating thread
    def _fetching(self) -> anyio.Lock:
        return anyio.Lock()

    async def next(self, **options: Unpack[WriteOptions]) -> int:
        """Return the next ID, reserving a new block if necessary.

        With `fence`, an ID from the cached block costs a round trip too.

        Raises:
            UsageError: It was called in a transaction.
        """
        self._client.check_alone(f"next() of {self!r}")
        is_checked = not self._left and await self._fetch(options)
        first, self._left = self._left[0], self._left[1:]
        if not is_checked and options.get("fence") is not None:
            with self._client.transactions.allowing_writes():
                await self._client.directory.command(REQUIRE, **options)
        return first

    async def _fetch(self, options: WriteOptions) -> bool:
        """Reserve a new block and return True, unless another task has done so in the meantime.

        Only one task fetches at a time. Otherwise IDs from a later block could be returned first.
        """
        budget = Deadline(options.get("timeout"))
        with budget.limit(f"{self!r}: timed out while another call reserved IDs", self._client):
            await self._fetching.acquire()
        try:
            if self._left:
                return False
            rest: WriteOptions = {**options, "timeout": budget.seconds()}
            self._left = await self.block(self._block, **rest)
            return True
        finally:
            self._fetching.release()

    @direct
    async def block(self, size: int, **options: Unpack[WriteOptions]) -> range:
        """Reserve consecutive IDs.

        Args:
            size: Number of IDs.
            **options: Write options: `fence` and `timeout`.

        Returns:
            The range of reserved IDs.

        Raises:
            UsageError: `size` is below 1 or above the maximum block size.
        """
        size = integer(size, "size", 1)
        if size > BLOCK_MAX:
            raise UsageError(f"block({size}): the maximum block size is {BLOCK_MAX}")
        with self._client.transactions.allowing_writes():  # an unused ID does no harm
            last = await self._counter.add(size, **options)
        return range(last - size + 1, last + 1)

    @direct
    async def describe(self, **options: Unpack[ReadOptions]) -> Any:
        """Return a `CounterDescription` whose `value` is the last reserved ID."""
        return await self._counter.describe(**options)


publish(globals())

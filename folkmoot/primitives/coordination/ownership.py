"""The handle of `Membership.own()`. `_sharding.py` has its loop.

Guarantees:

* A shard is an election, so it has at most one owner, whose term is a fence.
* While a member that lists a shard is running and connected, that shard gets an owner.
* If all members of the group list the same shards, each comes to own its share of `assign()`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from typing import Any, Self

import anyio

from folkmoot.core.diagnostics.usage_hints import refuses_with
from folkmoot.core.errors import UsageError
from folkmoot.core.public_names import publish
from folkmoot.core.types import Duration, seconds
from folkmoot.primitives.coordination._candidacy import warn_unstarted
from folkmoot.primitives.coordination._ephemeral_entry import EphemeralEntry
from folkmoot.primitives.coordination._sharding import (
    Sharding,
    ShardSet,
    campaign_in_task,
    check_arguments,
)
from folkmoot.primitives.coordination.election import Term
from folkmoot.primitives.grants.enclosing import EnclosingGrants
from folkmoot.runtime import real_time


@refuses_with("async with me.own(shards, function) as ownership:")
class Ownership:
    """Runs a function for each shard of a member's share. Returned by `Membership.own()`.

    `async with ownership` starts it and closes it. Leaving the group or closing the cluster closes
    it too.

    Errors that can pass, such as an outage or a missing right, are logged and retried. Others, such
    as the deletion of the group, end the ownership, and are logged and stored in `error`.
    """

    def __init__(
        self,
        member: EphemeralEntry[Any],
        shards: Iterable[str],
        function: Callable[[str, Term[str]], object],
    ) -> None:
        check_arguments(member, function)
        self._group = member._resource  # noqa: SLF001
        self._sharding = Sharding(member, ShardSet.of(shards, self._group))
        self._function = function
        self._finished: anyio.Event | None = None
        """Set once all functions have returned. None until the ownership is started."""

    @property
    def owned(self) -> list[str]:
        """The shards that this member owns now, in order. Does no I/O, and is safe in any thread.

        It raises `UsageError` if the ownership has been neither started nor closed.
        """
        if self._is_unused:
            raise UsageError(f"{self!r} is not started: use `async with`, or await start()")
        return self._sharding.owned

    @property
    def error(self) -> Exception | None:
        """The error that ended the ownership, such as `ResourceDeleted`."""
        return self._sharding.error

    async def start(self) -> Self:
        """Begin to own shards, without waiting for the cluster. Idempotent.

        Returns:
            This ownership.
        """
        if self._is_unused:
            try:
                self._group.client.start_task(self._run)
            except BaseException:
                self._sharding.stop()
                raise
            self._finished = anyio.Event()
        return self

    async def replace(self, shards: Iterable[str]) -> None:
        """Replace the set of shards, without waiting for any to move.

        The functions of the shards that stay with this member keep running.

        Args:
            shards: The names of all shards, as for `own()`.
        """
        self._sharding.shards = ShardSet.of(shards, self._group)
        self._sharding.review()

    async def wait(self, *, timeout: Duration | None = None) -> bool:
        """Start the ownership if necessary, and wait until it has ended. Raises `error`, if any.

        Args:
            timeout: Seconds to wait. `None` means no limit.

        Returns:
            Whether it has ended.
        """
        timeout_s = None if timeout is None else seconds(timeout)
        await self.start()
        with real_time.move_on_after(timeout_s):
            await self._join()
        if self.error is not None:
            raise self.error
        return self._finished is None or self._finished.is_set()

    async def close(self) -> None:
        """Stop the functions, and pass the shards to the other members. Idempotent.

        Waits for the functions to return, unless it is called from one of them. If the caller is
        cancelled, the ownership still closes in the background.
        """
        self._sharding.stop()
        await self._join()

    async def __aenter__(self) -> Self:
        return await self.start()

    async def __aexit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        grants = EnclosingGrants()
        with grants.when(grants.is_lost, self._sharding.stop_without_cleanup):
            await self.close()

    async def _run(self) -> None:
        try:
            await self._sharding.run(partial(campaign_in_task, self._function))
        finally:
            assert self._finished is not None, f"{self!r} runs without having been started"
            self._finished.set()

    async def _join(self) -> None:
        with self._sharding.calls.waiting() as can_wait:
            if can_wait and self._finished is not None:
                await self._finished.wait()

    @property
    def _is_unused(self) -> bool:
        return self._finished is None and not self._sharding.is_closed

    def __del__(self) -> None:
        if hasattr(self, "_finished") and self._is_unused:
            warn_unstarted(self._sharding.title)

    def __repr__(self) -> str:
        state = "not started" if self._is_unused else self._sharding.state
        return f"<Ownership in group {self._group.name!r}, {state}>"


publish(globals())

"""The read-write lock's state machine: a `SharedMachine` with a capacity of `ALL` units.

Pure: no I/O, no clock, no randomness. `read_write_lock.py` is the client side.

    state      the holders, the queue of waiters, and the last fencing token
    commands   acquire(request, timeout_ms, writes, ttl_ms, label) -> token, or 0 if not granted yet
               downgrade(token)
               inherited: release, withdraw, extend, evict and others (`base/grant_machine.py`)
    queries    describe()
    events     see `base/grant_machine.py`

Invariant: a reader holds one unit and a writer holds all, so a writer is always the only holder.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from folkmoot.core.state.contract.signature import Milliseconds, Request
from folkmoot.core.state.machine import Context, command, frees
from folkmoot.primitives.base.grant_machine import Label, SharedMachine

ALL = 1 << 31


class ReadWriteLockMachine(SharedMachine):
    """The replicated state of one read-write lock."""

    type_name = "read_write_lock"
    can_be_tried = True

    def __init__(self, config: Mapping[str, Any]) -> None:
        super().__init__(config, ALL)

    @command
    def acquire(
        self,
        context: Context,
        request: Request,
        timeout_ms: Milliseconds | None,
        writes: bool = False,
        ttl_ms: Milliseconds = 0,
        label: Label = "",
    ) -> int:
        """Grant a read or write lock and return the token, or queue the request and return 0.

        If `timeout_ms` is 0, a request that cannot be granted returns 0 without being queued.
        """
        return self.claim(context, request, timeout_ms, ALL if writes else 1, ttl_ms, label)

    @command
    @frees
    def downgrade(self, context: Context, token: int) -> None:
        """Turn a write grant into a read grant, and admit the readers at the head of the queue."""
        self.reduce(context, token, 1)

"""The replicated half of a lock for readers and writers: a reader holds 1, a writer all.

Pure: no I/O, no clock, no randomness. `read_write_lock.py` is the other half.

    commands   acquire(request, timeout_ms, writes, ttl_ms, label) -> token, or 0 where it waits
               downgrade(token)
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from folkmoot.core.state.contract.signature import Milliseconds, Request
from folkmoot.core.state.machine import Context, command, frees
from folkmoot.primitives.base.grant_machine import Label, SharedMachine

ALL = 1 << 31


class ReadWriteLockMachine(SharedMachine):
    """Many readers, or one writer."""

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
        """Read or write (returns the token), or wait for it (returns 0; a timeout of 0: do not)."""
        return self.claim(context, request, timeout_ms, ALL if writes else 1, ttl_ms, label)

    @command
    @frees
    def downgrade(self, context: Context, token: int) -> None:
        """Let a writer go on as a reader, beside those who are next."""
        self.reduce(context, token, 1)

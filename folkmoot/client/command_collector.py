"""Collects the commands of a transaction, which `core/state/applying/transactions.py` applies."""

from __future__ import annotations

from collections.abc import Coroutine
from types import TracebackType
from typing import TYPE_CHECKING, Any

from folkmoot.client.resource import Call
from folkmoot.core.errors import UsageError
from folkmoot.core.protocol.client_frames import TOGETHER_MAX
from folkmoot.core.types import Duration
from folkmoot.runtime.wakeup import Waiter

if TYPE_CHECKING:
    from folkmoot.client.driver import SessionDriver
    from folkmoot.client.resource import ResourceHandle


class CommandCollector:
    """A context manager that sends the commands issued in its block as one transaction.

    The block must not await. The commands are sent when it ends. Each has its own result, which is
    `NotDone` if another command was rejected.
    """

    __slots__ = ("_client", "_marker", "_waiter_type", "calls")

    def __init__(
        self, client: SessionDriver[ResourceHandle], waiter_type: type[Waiter[Any]] = Waiter
    ) -> None:
        """Create a collector whose commands deliver their results through `waiter_type`."""
        self.calls: list[Call[Any]] = []
        self._client = client
        self._waiter_type = waiter_type
        self._marker: Call[int | None] | None = None

    def __enter__(self) -> CommandCollector:
        self._client.collect(self._take, self._waiter_type)
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._client.collect(None)
        if error is not None:
            return
        count = len(self.calls)
        if not 1 <= count <= TOGETHER_MAX:
            raise UsageError(f"a transaction needs 1 to {TOGETHER_MAX} commands, not {count}")
        marker = self._marker = Call(self._client.directory, "together", (count,), None)
        self._client.issue_together([marker, *self.calls])

    def _take(self, call: Call[Any]) -> None:
        if not call.is_plain:
            raise UsageError(
                f"{call.target!r}: this cannot be part of a transaction: call it separately"
            )
        self.calls.append(call)

    def refused(self, timeout: Duration | None = None) -> Coroutine[Any, Any, int | None]:
        """Wait for the transaction. Return the position of the rejected command, or None.

        Raises the errors of `Call.wait`, or TooLarge if the commands do not fit into one frame.
        """
        assert self._marker is not None, "the block has not ended successfully"
        return self._marker.wait(timeout)

"""Value comparisons in a transaction: `if_value=` conditions and `List.remove`.

Servers compare bytes, but equal values can have different encodings. When a comparison rejects a
transaction, the client looks for an equal value among those stored and those that the transaction
itself writes, and resends the transaction with those bytes. The servers still check the condition
atomically, so a stale or wrong candidate costs only another attempt.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any

import attrs

from folkmoot.core import lazy_attrs
from folkmoot.core.errors import NotDone, PermissionDenied
from folkmoot.core.protocol.codec import unpack
from folkmoot.primitives.values.encoding import Encoded, Values

if TYPE_CHECKING:
    from folkmoot.client.deadline import Deadline
    from folkmoot.client.resource import Call

ReadStored = Callable[..., Awaitable[list[bytes]]]
"""Returns the stored values that a condition could match. Called with `timeout=`."""

_COLLECTING: ContextVar[Comparisons | None] = ContextVar("comparisons", default=None)


def expected_bytes(values: Values[Any], data: bytes, read: ReadStored) -> bytes:
    """Return the bytes that the next command should compare with the stored value.

    This is `data`, unless a transaction is being retried with another encoding of the same value.
    """
    comparisons = _COLLECTING.get()
    return data if comparisons is None else comparisons.register(values, data, read)


@lazy_attrs.define
class _Comparison:
    values: Values[Any]
    encoded: Encoded
    read: ReadStored
    rejected: set[bytes] = attrs.field(factory=set)

    @property
    def data(self) -> bytes:
        return self.encoded.current()


class Comparisons:
    """Remembers the bytes that each of a transaction's value conditions expects, across retries.

    Use it as a context manager around the code that builds each attempt's commands.
    """

    def __init__(self) -> None:
        self.position = 0
        """The position, within the transaction, of the operation that is being collected."""
        self._by_position: dict[int, _Comparison] = {}

    def __enter__(self) -> None:
        self._token = _COLLECTING.set(self)

    def __exit__(self, *error: object) -> None:
        _COLLECTING.reset(self._token)

    def register(self, values: Values[Any], data: bytes, read: ReadStored) -> bytes:
        """Record the current operation's comparison, and return the bytes for this attempt."""
        first = _Comparison(values, Encoded(values, data), read)
        return self._by_position.setdefault(self.position, first).data

    async def revise(self, calls: Sequence[Call[Any]], position: int, deadline: Deadline) -> bool:
        """Look for another encoding of the value that the rejected command at `position` expects.

        Returns True if one was found, and the transaction should be resent with it. Returns False
        otherwise, or if the rejection was not caused by a value comparison.
        """
        comparison, call = self._by_position.get(position), calls[position]
        if comparison is None or not isinstance(call.error, NotDone):
            return False
        values = comparison.values
        if not values.has_other_forms(comparison.data):
            return False
        try:
            candidates = await comparison.read(timeout=deadline.seconds())
        except PermissionDenied:  # a write-only client still gets NotDone
            candidates = []
        for earlier in calls[:position]:
            if earlier.target is call.target:
                candidates += _bytes_in(unpack(earlier.body))
                # The earlier command may overwrite or remove the stored candidate. Never retry the
                # same bytes, or the transaction would be rejected and resent forever.
                comparison.rejected.add(comparison.data)
        wanted = values.essence(comparison.data)
        for candidate in candidates:
            if candidate not in comparison.rejected and values.essence(candidate) == wanted:
                comparison.encoded = Encoded(values, candidate)
                return True
        return False


def _bytes_in(data: object) -> Iterator[bytes]:
    """Yield the encoded values in a command."""
    if isinstance(data, bytes):
        yield data
    elif isinstance(data, list | dict):
        for part in data.values() if isinstance(data, dict) else data:
            yield from _bytes_in(part)

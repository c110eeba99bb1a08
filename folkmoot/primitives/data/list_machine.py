"""The list's replicated half: values in the order that clients give them.

Pure: no I/O, no clock, no randomness. `list.py` is the other half.

    commands   insert(at, values) -> length     set(at, value)     pop(at) -> value     clear()
               remove(value) -> bool
    queries    slice(start, stop) -> [values, length]     index(value) -> position or nil
    events     inserted [at, values]    set [at, value, old]    removed [at, old]    cleared nil

All of it is one record of a compaction, and one answer to a read, so it is bounded in bytes.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Annotated, Any, Self

from folkmoot.core.errors import LimitExceeded, OutOfBounds
from folkmoot.core.state.contract.signature import INDEX_MAX, Between, Count, Value
from folkmoot.core.state.machine import ITEM_BYTES, Context, QueryContext, command, frees, query
from folkmoot.primitives.watching.subscription_table import WatchedMachine

BYTES_MAX = 1 << 20
"""What all values of a list may have."""
LENGTH_MAX = 10_000
COMPARED = 50
"""So many values are compared in the time that one thing takes otherwise."""
Position = Annotated[int, Between(-INDEX_MAX, INDEX_MAX)]
"""From 0 on, or from the end: -1 is the last."""


class ListMachine(WatchedMachine):
    """Values in order.

    - `_size_bytes` is that of all values.
    """

    type_name = "list"
    can_be_tried = True

    def __init__(self, config: Mapping[str, Any]) -> None:
        super().__init__(config)
        self._values: list[bytes] = []
        self._size_bytes = 0

    @command
    def insert(
        self, context: Context, at: Position | None, values: Annotated[list[Value], Count(1000)]
    ) -> int:
        """Insert values before a position; None: at the end. Returns the length."""
        size_bytes = sum(map(len, values))
        self._check_room(len(values), size_bytes)
        context.accept()  # also for none: it has no condition, so it refuses no transaction
        if values:
            length = len(self._values)
            where = length if at is None else min(max(0, at if at >= 0 else length + at), length)
            self._values[where:where] = values
            self._size_bytes += size_bytes
            self.tell(context, "inserted", [where, values])
        return len(self._values)

    @command
    def set(self, context: Context, at: Position, value: Value) -> None:
        """Set the value at a position."""
        where = self._find(at)
        old = self._values[where]
        self._check_room(0, len(value) - len(old))
        context.accept()
        self._values[where] = value
        self._size_bytes += len(value) - len(old)
        self.tell(context, "set", [where, value, old])

    @command
    @frees
    def pop(self, context: Context, at: Position) -> bytes:
        """Remove the value at a position, and return it."""
        return self._remove(context, self._find(at))

    @command
    @frees
    def remove(self, context: Context, value: bytes) -> bool:
        """Remove the first value that is this one; say whether there was one."""
        context.worked(len(self._values) // COMPARED)
        if value not in self._values:
            return False
        self._remove(context, self._values.index(value))
        return True

    @command
    @frees
    def clear(self, context: Context) -> None:
        """Remove all values."""
        context.accept()
        if self._values:
            context.folkmoot_note_deletion("clear", len(self._values))
            self._values, self._size_bytes = [], 0
            self.tell(context, "cleared")

    @query
    def slice(self, context: QueryContext, start: int, stop: int) -> tuple[list[bytes], int]:
        """Return (values from `start` to `stop`, the length)."""
        return self._values[max(0, start) : max(0, stop)], len(self._values)

    @query
    def index(self, context: QueryContext, value: bytes) -> int | None:
        """Return where a value is first; None: nowhere."""
        return self._values.index(value) if value in self._values else None

    @property
    def folkmoot_count(self) -> int:
        """The number of values, which is recorded if the resource is deleted."""
        return len(self._values)

    @property
    def stored_bytes(self) -> int:
        """What its values take."""
        return self._size_bytes + ITEM_BYTES * len(self._values)

    def draft(self, empty: Self, commands: Sequence[tuple[str, list[Any]]]) -> bool:
        """Copy the values."""
        empty._values, empty._size_bytes = self._values.copy(), self._size_bytes
        return all(name in ("insert", "set", "pop", "remove", "clear") for name, _ in commands)

    def is_empty(self) -> bool:
        """Say whether there is no value."""
        return not self._values

    def state(self) -> Any:
        """Return the values."""
        return self._values

    def load(self, data: Any) -> None:
        """Take what `state` gave."""
        self._values = data
        self._size_bytes = sum(map(len, data))

    def _find(self, at: int) -> int:
        length = len(self._values)
        if not -length <= at < length:
            raise OutOfBounds(f"there is no position {at} in a list of {length}", length)
        return at % length

    def _remove(self, context: Context, at: int) -> bytes:
        context.accept()
        value = self._values.pop(at)
        self._size_bytes -= len(value)
        self.tell(context, "removed", [at, value])
        return value

    def _check_room(self, count: int, size_bytes: int) -> None:
        if len(self._values) + count > LENGTH_MAX or self._size_bytes + size_bytes > BYTES_MAX:
            raise LimitExceeded(
                f"a list has at most {LENGTH_MAX} values and {BYTES_MAX} bytes: use a map, a queue "
                "or a topic for more"
            )

"""List: values in the order that clients give them.

WHAT IT PROMISES. All clients see the same changes in the same order. Positions are those of the
moment at which a change is applied: where several clients change a list, name values rather than
positions.

For small lists: 10,000 values, 1 MiB. The machine behind it is in `list_machine.py`.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any, Generic, TypeVar, Unpack

import attrs

from folkmoot.core.types import integer
from folkmoot.core.usage_hints import instead
from folkmoot.primitives._options import Budget, ReadOptions, WriteOptions
from folkmoot.primitives._proxy import Proxy
from folkmoot.primitives._values import Codec, CodecName, Values
from folkmoot.primitives._watch import BUFFER_EVENTS, Resync, Watch
from folkmoot.primitives.list_machine import ListMachine

if TYPE_CHECKING:
    from folkmoot.core.client.client import ResourceHandle

V = TypeVar("V")


@attrs.frozen
class Inserted(Generic[V]):
    """Values were inserted."""

    at: int
    values: list[V]
    revision: int


@attrs.frozen
class Replaced(Generic[V]):
    """A value was replaced by another."""

    at: int
    old: V
    value: V
    revision: int


@attrs.frozen
class Removed(Generic[V]):
    """A value was removed; those behind it have moved up."""

    at: int
    old: V
    revision: int


@attrs.frozen
class ListDescription:
    """A list, for operators."""

    size: int


ListChange = Inserted[V] | Replaced[V] | Removed[V] | Resync[list[V]]


@instead(
    {
        "x[key]": "await items.get(position)",
        "x[key] =": "await items.set(position, value)",
        "del x[key]": "await items.pop(position)",
        "in": "await items.index(value)",
        "for": "for item in await items.all():",
        "async for": "async with items.watch() as changes:",
        "len": "await items.size()",
    }
)
class List(Proxy, Generic[V]):
    """A list, in all processes that use its name.

    Making one does no I/O. Any operation may raise ResourceDeleted, ResourceTypeError and
    ClosedError (not applied), and, when the session is lost, SessionExpired (not applied) or
    OutcomeUnknown (perhaps applied).
    """

    def __init__(
        self,
        resource: ResourceHandle,
        type: type[V] | object = None,
        *,
        codec: CodecName | Codec[V] = "msgpack",
    ) -> None:
        super().__init__(resource)
        self._values: Values[V] = Values(
            type,
            codec,
            bytes_max=lambda: resource.client.limits.value_bytes_max,
            where=f"list {resource.name!r}",
        )

    async def append(self, value: V, **options: Unpack[WriteOptions]) -> int:
        """Add a value at the end; return the length."""
        return await self.extend([value], **options)

    async def extend(self, values: Iterable[V], **options: Unpack[WriteOptions]) -> int:
        """Add values at the end, all or none; return the length."""
        data = [self._values.encode("", value) for value in values]
        return await self._write(ListMachine.insert, None, data, **options)

    async def insert(self, at: int, value: V, **options: Unpack[WriteOptions]) -> int:
        """Insert a value before a position; return the length."""
        data = [self._values.encode("", value)]
        return await self._write(ListMachine.insert, integer(at, "at"), data, **options)

    async def set(self, at: int, value: V, **options: Unpack[WriteOptions]) -> None:
        """Set the value at a position. Raises OutOfBounds (not applied)."""
        data = self._values.encode("", value)
        await self._write(ListMachine.set, integer(at, "at"), data, **options)

    async def pop(self, at: int = -1, **options: Unpack[WriteOptions]) -> V:
        """Remove the value at a position, the last by default; return it. Raises OutOfBounds."""
        data = await self._write(ListMachine.pop, integer(at, "at"), **options)
        return self._values.decode("", data)

    async def remove(self, value: V, **options: Unpack[WriteOptions]) -> bool:
        """Remove the value that `index` finds; say whether there was one.

        In a transaction only one that is stored as the same bytes is found.
        """
        data, left = self._values.encode("", value), Budget(options.get("timeout"))
        while not await self._write(ListMachine.remove, data, **options):
            found = await self._find_other_form(data, timeout=left.seconds())
            if found is None:
                return False
            data, options["timeout"] = found[1], left.seconds()
        return True

    async def clear(self, **options: Unpack[WriteOptions]) -> None:
        """Remove all values."""
        await self._write(ListMachine.clear, **options)

    async def get(self, at: int, **options: Unpack[ReadOptions]) -> V | None:
        """Return the value at a position; None where there is none."""
        if integer(at, "at") < 0:
            found = await self.all(**options)
            return found[at] if -at <= len(found) else None
        (values, _), _ = await self._read(ListMachine.slice, at, at + 1, **options)
        return self._values.decode("", values[0]) if values else None

    async def all(self, **options: Unpack[ReadOptions]) -> list[V]:
        """Return all values, at one revision."""
        (found, _), _ = await self._read(ListMachine.slice, 0, sys.maxsize, **options)
        return [self._values.decode_among("", data) for data in found]

    async def index(self, value: V, **options: Unpack[ReadOptions]) -> int | None:
        """Return the first position of a value, or None where it is not there.

        A dict or a class may be stored in another form: with its keys in another order, or by
        another version. Where the same form is not there, all values are read to look for those.
        """
        data, left = self._values.encode("", value), Budget(options.get("timeout"))
        position, _ = await self._read(ListMachine.index, data, **options)
        if position is not None:
            return position
        options["timeout"] = left.seconds()
        found = await self._find_other_form(data, **options)
        return None if found is None else found[0]

    async def _find_other_form(
        self, data: bytes, **options: Unpack[ReadOptions]
    ) -> tuple[int, bytes] | None:
        """Return the position and the bytes of the first value that is equal to that of `data`."""
        if not self._values.has_other_forms(data):
            return None
        (stored, _), _ = await self._read(ListMachine.slice, 0, sys.maxsize, **options)
        essence, wanted = self._values.essence, self._values.essence(data)
        return next(((at, one) for at, one in enumerate(stored) if essence(one) == wanted), None)

    async def describe(self, **options: Unpack[ReadOptions]) -> ListDescription:
        """Return what an operator wants to know."""
        return ListDescription(await self.size(**options))

    async def size(self, **options: Unpack[ReadOptions]) -> int:
        """Return the number of values."""
        (_, length), _ = await self._read(ListMachine.slice, 0, 0, **options)
        return length

    def watch(self, *, initial: bool = False, buffer: int = BUFFER_EVENTS) -> Watch[ListChange[V]]:
        """Return a watch of the list, to be entered with `async with`.

        It yields Inserted, Replaced, Removed and, after `clear` and where changes were missed,
        Resync with all values. With `initial`, a Resync comes first.
        """
        read = self._values.decode_among
        changes: dict[str, Callable[[Any, int], ListChange[V]]] = {
            "inserted": lambda payload, index: Inserted(
                payload[0], [read("", one) for one in payload[1]], index
            ),
            "set": lambda payload, index: Replaced(
                payload[0], read("", payload[2]), read("", payload[1]), index
            ),
            "removed": lambda payload, index: Removed(payload[0], read("", payload[1]), index),
            "cleared": lambda _, index: Resync([], index),
        }

        def everything(answer: Any) -> list[V]:
            return [read("", one) for one in answer[0]]

        source = ListMachine.slice, changes, everything, 0, sys.maxsize
        return self._watch(*source, initial=initial, buffer=buffer)
